package proxy

import (
	"context"
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// stopElection gives up the write lease and leaves the cluster of proxies.
func (p *Proxy) stopElection() {
	if p.election == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	close(p.lease.stop)
	p.lease.forwarder.Wait()
	p.election.Stop(ctx)
}

// Status returns the state that `lsnproxy status` shows. The HTTP port opens before the election
// starts, so the cluster and failover sections are empty during startup.
func (p *Proxy) Status() admin.Status {
	s := admin.Status{Version: p.version, Reads: p.readConsistencyStatus()}
	if why := p.checkWritable(); why != nil {
		s.ReadOnly = why.Error()
	}
	s.Commits = p.leaderCommitProblem()
	v := p.board.View()
	details := make(map[string]string)
	for _, n := range v.Nodes {
		details[n.Address] = n.Detail
	}
	for _, n := range p.metricsSnapshot().Nodes {
		server := admin.NodeStatus{
			Address: n.Address, Role: n.Role, State: n.State, Leader: n.Leader,
			Timeline: n.Timeline, Position: lsn.LSN(n.Position).String(), Detail: details[n.Address],
		}
		if n.Follows && n.LagKnown {
			server.Lag = n.Lag.Round(time.Millisecond).String()
		}
		s.Nodes = append(s.Nodes, server)
	}
	switch {
	case p.stage.Load() == stageStarting:
	case p.election != nil:
		s.Cluster = toAdminCluster(p.election.State(), time.Now())
		s.Failover = p.failoverState()
	case v.Servers() > 1:
		s.Failover = failoverStateInObserveMode(v, p.isManagedByPatroni())
		addCommitProblem(s.Failover, s.Commits)
	}
	if s.Failover != nil {
		s.Failover.Concerns = append(s.Failover.Concerns, p.timelineFile.concerns()...)
	}
	return s
}

// toAdminCluster converts the election state for package admin.
func toAdminCluster(s *election.State, now time.Time) *admin.Cluster {
	c := &admin.Cluster{
		Self: s.Self.ID, Coordinator: s.Coordinator, Term: s.Term, Quorum: s.Quorum, Trouble: s.Trouble,
		Decree: admin.Decree(s.Decree), Lease: admin.Lease{Epoch: s.Lease.Epoch, Retiring: s.Lease.Retiring},
	}
	if left := s.Lease.Until.Sub(now); left > 0 {
		c.Lease.Seconds = left.Seconds()
	}
	for _, m := range s.Members {
		c.Members = append(c.Members, admin.Member{
			ID: m.ID, Address: m.Address, Client: m.Client, HTTP: m.HTTP, Version: m.Version,
			Health: string(m.Health), Since: m.Since, Votes: m.Votes,
		})
	}
	for _, v := range s.Voters {
		c.Voters = append(c.Voters, v.ID)
	}
	for _, f := range s.Failovers {
		c.Failovers = append(c.Failovers, admin.Failover{
			Epoch: f.Epoch, Old: f.Old, New: f.New, Trigger: f.Trigger, Timeline: f.Timeline, Began: f.Began,
			PromotedAt: f.PromotedAt, LostAtMost: f.LostAtMost, From: f.From, Branch: f.Branch.String(), Unplaced: f.Unplaced,
			OldLeaderUnseen: f.OldLeaderUnseen,
		})
	}
	return c
}

// addOrRemoveVoter adds the proxy with the given ID to the voters that elect the coordinator, or removes
// it.
func (p *Proxy) addOrRemoveVoter(ctx context.Context, id string, add bool) error {
	if err := p.checkVotersCanChange(); err != nil {
		return err
	}
	change := p.election.RemoveVoter
	if add {
		change = p.election.AddVoter
	}
	err := change(ctx, id)
	if errors.Is(err, election.ErrNotCoordinator) {
		return p.notCoordinatorError()
	}
	return err
}

// notCoordinatorError returns the error for a command that only the elected coordinator can run.
// The error is an *admin.Elsewhere, which names that proxy.
func (p *Proxy) notCoordinatorError() error {
	s := p.election.State()
	e := &admin.Elsewhere{Coordinator: s.Coordinator}
	for _, m := range s.Members {
		if m.ID == s.Coordinator && m.ID != s.Self.ID {
			e.HTTP = m.HTTP
		}
	}
	return e
}
