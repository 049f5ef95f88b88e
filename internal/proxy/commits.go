package proxy

import (
	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/topology"
)

// startCommitMonitor starts checking that the leader can commit. A proxy that takes part in an
// election does not need it, because the failover runner makes the same check.
func (p *Proxy) startCommitMonitor(c config.Config) {
	o := failover.Options{
		Settings: failover.Settings{Timeout: c.Failover.Timeout},
		User:     c.Monitor.User, Password: c.Monitor.Password, Database: c.Monitor.Database, TLS: p.currentConfig().serverTLS,
		Observed: p.findObservedNode,
	}
	p.commitMonitor.Store(failover.StartCommitMonitor(o, p.currentLeaderAddress))
}

// currentLeaderAddress returns the leader's address, or "" if there is none.
func (p *Proxy) currentLeaderAddress() string {
	if v := p.board.View(); v.Leader != topology.NoLeader {
		return v.Nodes[v.Leader].Address
	}
	return ""
}

// leaderCommitProblem returns what keeps the leader from committing, or nil.
func (p *Proxy) leaderCommitProblem() *admin.CommitProblem {
	var problem failover.CommitProblem
	leader := p.currentLeaderAddress()
	if m := p.commitMonitor.Load(); m != nil {
		problem = m.CommitProblem(leader)
	} else if p.stage.Load() != stageStarting && p.failover != nil {
		problem = p.failover.CommitProblem(leader)
	}
	if problem.Cause == "" {
		return nil
	}
	return &admin.CommitProblem{
		Node: leader, Cause: string(problem.Cause), Blocked: problem.BlocksWrites(), Seconds: problem.For.Seconds(),
		Why: problem.Why, Remedy: problem.Remedy,
	}
}

// isManagedByPatroni reports whether Patroni has started the leader of a proxy without an election.
func (p *Proxy) isManagedByPatroni() bool {
	m := p.commitMonitor.Load()
	return m != nil && m.IsLeaderStartedByPatroni()
}
