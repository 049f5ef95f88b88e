package proxy

import (
	"cmp"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// failoverStateInObserveMode returns the failover section of `lsnproxy status` for a single proxy with
// failover.mode observe, which runs no failovers itself. It lists problems with the servers and
// names the follower to promote if the leader fails.
func failoverStateInObserveMode(v *topology.View, patroni bool) *admin.FailoverState {
	f := &admin.FailoverState{Coordinates: true, Phase: string(failover.Steady)}
	next := mostAdvancedFollower(v)
	isNewer := func(n topology.Node) bool {
		return n.State != topology.Foreign && v.History.Timeline != 0 && v.TimelineNumber(n.Position.Timeline) > v.TimelineNumber(v.History.Timeline)
	}
	if v.Leader == topology.NoLeader {
		f.Phase, f.Blocked, f.Why = string(failover.Unled), true, "there is no leader, and this proxy does not promote because failover.mode is observe"
		f.Remedy = "start the leader"
		isUnusedPrimary := func(n topology.Node) bool { return n.State == topology.Superseded && v.History.Timeline == 0 }
		if i := slices.IndexFunc(v.Nodes, isNewer); i >= 0 {
			f.Remedy = v.Nodes[i].Address + servers.NewerTimelineAdvice
		} else if slices.ContainsFunc(v.Nodes, isUnusedPrimary) {
			f.Remedy = "a server runs as a primary; the list of nodes says why it is not used"
		} else if next != "" {
			f.Remedy += ", or promote " + next + ", which has received the most WAL (with Patroni or SELECT pg_promote())"
		}
		// A running server that fails its health check may be the leader, so nothing should be promoted.
		for i := range v.Nodes {
			if n := &v.Nodes[i]; n.State == topology.Down && servers.AdviceForHealthCheckError(n.Detail) != "" {
				f.Why, f.Remedy = "no leader is known, and "+n.Address+" cannot be checked", servers.AdviceForHealthCheckError(n.Detail)
				break
			}
		}
		return f
	}
	leader := v.Nodes[v.Leader].Address
	f.Forecast = &admin.Forecast{Leader: next, Why: "failover.mode is observe, so an operator or an external tool must promote it"}
	if next == "" {
		f.Forecast = &admin.Forecast{Blocked: true, Why: "no follower has the leader's WAL", Remedy: "start a follower, or make a server follow " + leader}
	}
	if i := slices.IndexFunc(v.Nodes, func(n topology.Node) bool { return n.State == topology.Superseded && isNewer(n) }); i >= 0 && !patroni {
		f.Forecast = &admin.Forecast{Leader: v.Nodes[i].Address, Why: servers.RivalWarning, Remedy: servers.RivalAdvice}
	}
	for i := range v.Nodes {
		n := &v.Nodes[i]
		rejoin := failover.RejoinCommand(n.Address, leader)
		start := "start the server; but if it has accepted writes, " + rejoin
		if patroni {
			rejoin, start = failover.PatroniRejoinAdvice, failover.PatroniRejoinAdvice
		}
		switch n.State {
		case topology.Down:
			f.Concerns = append(f.Concerns, admin.Concern{Node: n.Address, Why: n.Detail, Remedy: cmp.Or(servers.AdviceForHealthCheckError(n.Detail), start)})
		case topology.Ambiguous:
			f.Concerns = append(f.Concerns, admin.Concern{Node: n.Address, Why: n.Detail, Remedy: "list each server in nodes under its own address"})
		case topology.Diverged, topology.Superseded:
			f.Concerns = append(f.Concerns, admin.Concern{Node: n.Address, Why: n.Detail, Remedy: rejoin})
		}
	}
	return f
}

// addCommitProblem marks a result of failoverStateInObserveMode as stalled if the leader cannot commit.
func addCommitProblem(f *admin.FailoverState, commits *admin.CommitProblem) {
	if commits != nil && commits.Blocked && !f.Blocked {
		f.Phase = string(failover.Stalled)
		f.Why = commits.Node + " cannot commit: " + commits.Why + "; no failover starts, because failover.mode is observe"
	}
}

// observedLeaderChanges returns the leader changes that the watcher has seen since the proxy
// started. These include promotions by external tools, of which the proxy has no other record.
func (p *Proxy) observedLeaderChanges() []admin.Failover {
	instant, now := topology.Now(), time.Now()
	return leaderChanges(p.board.View(), func(at topology.Instant) time.Time { return now.Add(-instant.Since(at)) })
}

// leaderChanges returns the leader changes recorded in the cluster snapshot v. The wallTime
// function converts a monotonic timestamp to wall-clock time.
func leaderChanges(v *topology.View, wallTime func(topology.Instant) time.Time) (all []admin.Failover) {
	for i := range v.Reigns {
		former := &v.Reigns[i]
		f := admin.Failover{Old: v.Nodes[former.Node].Address, Trigger: string(failover.Observed), Unplaced: true}
		f.Began = wallTime(former.Marks[len(former.Marks)-1].At)
		f.PromotedAt = f.Began
		if i+1 < len(v.Reigns) {
			next := &v.Reigns[i+1]
			f.New, f.Timeline, f.PromotedAt = v.Nodes[next.Node].Address, v.TimelineNumber(next.Timeline), wallTime(next.Marks[0].At)
		} else if v.Leader != topology.NoLeader {
			f.New, f.Timeline = v.Nodes[v.Leader].Address, v.TimelineNumber(v.History.Timeline)
		}
		all = append(all, f)
	}
	return all
}

// mostAdvancedFollower returns the address of the follower that has received the most WAL, or "" if
// there is none.
func mostAdvancedFollower(v *topology.View) (address string) {
	most := lsn.LSN(0)
	for i := range v.Nodes {
		n := &v.Nodes[i]
		follows := n.Role == topology.RoleFollower && (n.State == topology.Usable || n.State == topology.Lagging)
		if follows && (address == "" || n.Received > most) {
			address, most = n.Address, n.Received
		}
	}
	return address
}
