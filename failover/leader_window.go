package failover

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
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
		return " is a follower, and may have been restored, because the WAL of some node is unknown: start any that is down, or end the maintenance window"
	}
	return " is a follower, but no server is promoted during the maintenance window"
}

// hasRestartedAsFollower reports whether an agent's standby.signal has made the leader a follower
// that still has all its WAL. It then needs a promotion even in a maintenance window. A server that
// has less WAL, or may have, is being restored.
func (in *Input) hasRestartedAsFollower(leader *Node) bool {
	usesAgents := in.hasLeaderHadAgent(leader) || slices.ContainsFunc(in.Nodes, func(n Node) bool { return n.Agent || n.AgentProblem != "" })
	required := in.findWALOfUnrestoredLeader(leader)
	return usesAgents && in.isNowFollower(leader) && !leader.demoted && !leader.HasTarget && required != 0 && in.hasEveryRecord(leader.Replayed, required)
}

// hasEveryRecord reports whether the leader's WAL, which ends at has, lacks no known record before flushed. A crash
// can leave a partial record, which is never replayed.
func (in *Input) hasEveryRecord(has, flushed lsn.LSN) bool {
	complete := in.findHighestReplayLSN()
	if acked := in.highestAckedCommitLSN(in.Decree.Timeline); acked <= flushed {
		complete = max(complete, acked)
	}
	return has >= flushed || has >= complete && in.mayLackOnlyPartialRecord(has, flushed)
}

// wouldHaveRemainedLeader reports whether n, which may be nil, is the former leader, and would lead again but for its
// agent's standby.signal. The settings that restrict the choice of a successor must not keep it from that.
func (in *Input) wouldHaveRemainedLeader(n *Node) bool {
	return in.isBackWithFlushedWAL(n) && in.hasRestartedAsFollower(n) && in.findFollowerWithLackingCommit() == nil
}

// isBackWithFlushedWAL reports whether n, which may be nil, is the former leader, and is a follower with all the WAL that it is known to have flushed.
func (in *Input) isBackWithFlushedWAL(n *Node) bool {
	c := in.Decree.Change
	return n != nil && n.Address == c.Old && c.Restored == "" && !in.hasRivalReplacedLeader() && !n.Dead && in.hasUsableWAL(n) &&
		in.hasEveryRecord(n.Received, in.oldLeaderFlushLSN())
}

// findFollowerWithLackingCommit returns an unreachable follower that may have an acknowledged position which the returned
// former leader lacks, or nil. That server's crash may have lost only unflushed WAL, but it may also come from a snapshot.
func (in *Input) findFollowerWithLackingCommit() *Node {
	old := in.nodeAt(in.Decree.Change.Old)
	if !in.isBackWithFlushedWAL(old) || old.untouched || in.oldLeaderEndLSN() <= max(old.Received, in.oldLeaderFlushLSN()) {
		return nil
	}
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if failedEarlier := n.Seen+topology.Instant(in.Timeout) < old.Led; !n.isReachable() && !n.Dead && !failedEarlier {
			return n
		}
	}
	return nil
}

// isExcludedByPriority reports whether n has the priority never, unless it is such a leader, and has no successor.
func (in *Input) isExcludedByPriority(n *Node) bool {
	return n.Priority == NeverPromote && (!in.wouldHaveRemainedLeader(n) || slices.ContainsFunc(in.Nodes, func(o Node) bool {
		return o.Priority != NeverPromote && in.isPromotable(&o) && !in.hasFailedToCatchUp(&o, in.findCatchUpSource())
	}))
}

// findWALOfUnrestoredLeader returns how much WAL the leader has replayed unless it was restored, or 0 if that is unknown.
func (in *Input) findWALOfUnrestoredLeader(leader *Node) lsn.LSN {
	switch {
	case leader.Wrote != 0: // otherwise this proxy has started since the server last led
		return leader.Wrote
	case !leader.untouched || leader.wouldResume != in.Decree.Timeline:
		return in.findRequiredWAL(leader)
	}
	// A snapshot of a running host includes its agent. Received WAL may end in a partial record, which is never replayed.
	return max(leader.Replayed, in.findHighestReplayLSN())
}

// findHighestReplayLSN returns how far the reachable followers have replayed the recorded leader's timeline.
func (in *Input) findHighestReplayLSN() (end lsn.LSN) {
	for i := range in.Nodes {
		if n := &in.Nodes[i]; n.isReachable() && in.inCluster(n) && !n.Dead && n.Follower && n.Timeline == in.Decree.Timeline {
			end = max(end, n.Replayed)
		}
	}
	return end
}
