package failover

import (
	"fmt"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
)

// planRepoint finds a follower that must be repointed: it is not configured to stream from the
// leader, and is not receiving the current timeline from elsewhere. A follower that stopped
// streaming within the grace period is skipped, unless the proxy stopped its WAL receiver.
func (in *Input) planRepoint(grace time.Duration) (Step, bool) {
	if in.Mode == Observe {
		return Step{}, false
	}
	leader := in.Decree.Leader
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if n.Address == leader || !n.isReachable() || !in.inCluster(n) || !n.Follower || n.Refused[RepointNode] != "" || n.Upstream == leader || in.needsRejoin(n) {
			continue
		}
		if n.Streaming && n.Timeline == in.Decree.Timeline && n.Sender != in.formerLeader() && n.CatchUpFrom == "" && !in.hasMissedLeaderChange(n) {
			continue // it streams from another follower, or from the leader under another address
		}
		if (n.Timeline > in.Decree.Timeline || in.findPromotedRival() != nil) && !in.hasLeaderAnsweredSince(0) {
			continue // it may be the standby of the only server that accepts writes
		}
		if n.hasRunningHook() || !n.Quieted && n.Alone != 0 && in.Now.Since(n.Alone) < grace {
			continue
		}
		return Step{Do: RepointNode, Phase: Repoint, Node: n.Address, To: leader, Why: "repointing a follower that is not streaming timeline " + fmt.Sprint(in.Decree.Timeline)}, true
	}
	return Step{}, false
}

// hasMissedLeaderChange reports whether a follower's upstream is a leader that was replaced after the
// follower had been pointed at it. Nobody has chosen that cascade.
func (in *Input) hasMissedLeaderChange(n *Node) bool {
	upstream := in.findUpstreamFollower(n)
	return upstream != nil && slices.ContainsFunc(in.History, func(f election.Failover) bool {
		return in.isServerAt(upstream, f.Old) && f.From >= n.upstreamSince
	})
}

// findLatestLeader returns the recorded leader, or the one that is being replaced, or nil.
func (in *Input) findLatestLeader() *Node {
	if c := in.Decree.Change; in.Decree.Leader == "" && c != nil {
		return in.nodeAt(c.Old)
	}
	return in.nodeAt(in.Decree.Leader)
}

func (in *Input) formerLeader() string {
	if c := in.Decree.Change; c != nil && c.Old != in.Decree.Leader {
		return c.Old
	}
	return ""
}

// needsRejoin reports whether a node must be rewound before it can follow: it is a leader on an
// older timeline, follows another timeline of the leader's number, or has replayed past the start
// of the current timeline. WAL that was only received does not count, because it may be a harmless
// partial record. A rival does not count either, because no leader change has given up its data.
func (in *Input) needsRejoin(n *Node) bool {
	if !n.isReachable() || !in.inCluster(n) || n.Address == in.Decree.Leader || n.Dead {
		return false
	}
	if !n.Follower {
		return n.Timeline < in.Decree.Timeline
	}
	if in.hasConflictingHistory(n) {
		return true
	}
	leader := in.nodeAt(in.Decree.Leader)
	return n.Timeline < in.Decree.Timeline && leader != nil && leader.Switched != 0 && n.Replayed > leader.Switched
}

// certainlyNeedsRejoin is needsRejoin for callers that act on a yes. A health check reads the timeline before the
// replay LSN, so the two may not belong together while a follower moves to the leader's timeline.
func (in *Input) certainlyNeedsRejoin(n *Node) bool {
	settled := !n.Follower || n.Seen > n.Calm || n.Streaming && n.Sender != in.Decree.Leader
	return settled && in.needsRejoin(n)
}
