package failover

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// explainWindowHold returns why a maintenance window keeps the failed leader from being replaced, or "". The
// text follows the leader's address.
func (in *Input) explainWindowHold(leader *Node) string {
	switch {
	case !in.Maintenance || in.hasRestartedAsFollower(leader) || in.hasAdoptableRival():
		return ""
	case !in.isNowFollower(leader):
		return " is unreachable, but is not replaced during the maintenance window"
	case in.findWALOfUnrestoredLeader(leader) == 0:
		return " is a follower, and only the other nodes can show that it was not restored: start them, or end the maintenance window"
	}
	return " is a follower, but no server is promoted during the maintenance window"
}

// hasRestartedAsFollower reports whether an agent's standby.signal has made the leader a follower
// that still has all its WAL. It then needs a promotion even in a maintenance window. A server that
// has less WAL, or may have, is being restored.
func (in *Input) hasRestartedAsFollower(leader *Node) bool {
	usesAgents := in.hasLeaderHadAgent(leader) || slices.ContainsFunc(in.Nodes, func(n Node) bool { return n.Agent || n.AgentProblem != "" })
	required := in.findWALOfUnrestoredLeader(leader)
	return usesAgents && in.isNowFollower(leader) && !leader.HasTarget && required != 0 && leader.Replayed >= required
}

// findWALOfUnrestoredLeader returns how much WAL the leader has unless it was restored, or 0 if that is unknown.
func (in *Input) findWALOfUnrestoredLeader(leader *Node) lsn.LSN {
	if leader.Wrote != 0 {
		return leader.Wrote
	}
	// This proxy has started since the server last led. If its agent finds the files of that leader, the followers
	// that answer suffice: a node may stay down for the whole window.
	if leader.wouldResume == in.Decree.Timeline {
		answering := *in
		answering.Nodes = slices.DeleteFunc(slices.Clone(in.Nodes), func(n Node) bool { return !n.isReachable() && n.Address != leader.Address })
		return answering.findRequiredWAL(answering.nodeAt(leader.Address))
	}
	return in.findRequiredWAL(leader)
}
