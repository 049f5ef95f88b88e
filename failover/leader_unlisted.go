package failover

import (
	"fmt"
	"slices"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// planUnlistedLeader plans the next action while the recorded leader is not among the nodes. In mode Promote
// the record stays until the leader is found at another address, because without it any promoted or restored server would
// become the leader. A failover begins only to adopt a rival, because nothing checks whether the leader has failed.
func (in *Input) planUnlistedLeader() Step {
	d := &in.Decree
	why := d.Leader + " is no longer a configured node"
	if in.Mode != Promote {
		return in.newLeaderRecordStep(Fence, "", d.Timeline, nil, "%s", why)
	}
	// A follower of a newer timeline counts too, because some server has led that timeline.
	claimants := slices.DeleteFunc(slices.Clone(in.Nodes), func(n Node) bool {
		return !in.inCluster(&n) || n.Timeline < d.Timeline || n.Follower && n.Timeline == d.Timeline
	})
	for _, n := range claimants {
		if n.Timeline == d.Timeline && n.Identity.hasSameStartTime(in.storedIdentity(d.Leader)) {
			return in.newLeaderAddressStep(&n)
		}
	}
	switch {
	case in.awaitsFirstHealthCheck():
		return Step{Phase: Choose, Why: reasonNoHealthCheck}
	case len(claimants) == 1 && in.isLeaderElsewhere(&claimants[0], d.Leader, d.Timeline):
		// It may be another server, so all proxies stop writing before it is recorded.
		return in.newLeaderRecordStep(Fence, "", d.Timeline, nil, "%s", why)
	case in.hasAdoptableRival() && in.findFollowerOfUnlistedLeader() == nil:
		return in.newLeaderRecordStep(Fence, "", d.Timeline, in.newLeaderChange(Failover, why), "%s", why)
	case in.Wish != nil:
		return Step{Do: Refuse, Phase: Choose, Why: "the leader " + why}
	}
	return in.newBlockedStep("the leader %s", why)
}

func (in *Input) isLeaderUnlisted() bool {
	return in.Decree.Leader != "" && in.nodeAt(in.Decree.Leader) == nil
}

// mayBeUnlistedLeader reports whether n may turn out to be the recorded leader at a new address.
func (in *Input) mayBeUnlistedLeader(n *Node) bool {
	return in.isLeaderUnlisted() && (!in.wasOtherNode(n) || in.isLeaderElsewhere(n, in.Decree.Leader, in.Decree.Timeline))
}

// wasOtherNode reports whether n was seen as a node beside the stored leader.
func (in *Input) wasOtherNode(n *Node) bool {
	return in.Stored != nil && slices.ContainsFunc(in.Stored.Sync.Servers, func(s Standby) bool {
		return s.Address == n.Address && s.Identity != Identity{} || s.Identity.isSameServer(n.Identity)
	})
}

// isLeaderElsewhere reports whether n is the given leader under another address. It is if it has that server's
// identity, or if a follower streams from it. So is a new node in the leader's place that goes on
// where the leader shut down.
func (in *Input) isLeaderElsewhere(n *Node, leader string, timeline uint32) bool {
	if n.Follower || n.Timeline != timeline || n.Address == leader {
		return false
	}
	return n.Identity.isSameServer(in.storedIdentity(leader)) ||
		slices.ContainsFunc(in.Nodes, func(o Node) bool { return o.isReachable() && o.Streaming && o.Sender == n.Address }) ||
		in.nodeAt(leader) == nil && !in.wasOtherNode(n) && in.continuesFromShutdown(n)
}

// maxCheckpointRecord is more than the bytes of a checkpoint record, with a page header inside it.
const maxCheckpointRecord = 176

// continuesFromShutdown reports whether the followers' WAL ends with the latest checkpoint of n. A leader sends
// its shutdown checkpoint to its followers before it exits. In an idle cluster, a copy's checkpoint can lie there too.
func (in *Input) continuesFromShutdown(n *Node) bool {
	end := in.findEndOfFollowersWAL(n.Timeline)
	return n.Checkpoint != 0 && n.Checkpoint < end && end <= n.Checkpoint+maxCheckpointRecord &&
		in.highestAckedCommitLSN(n.Timeline) <= n.Checkpoint && !in.hasStreamingFollowerOn(n.Timeline)
}

func (in *Input) findEndOfFollowersWAL(timeline uint32) (end lsn.LSN) {
	for i := range in.Nodes {
		if n := &in.Nodes[i]; in.inCluster(n) && n.Follower && n.Timeline == timeline {
			end = max(end, n.Received)
		}
	}
	return end
}

// mayBeMovedLeader reports whether an operator may say that n is the recorded leader, which has left the nodes.
// A server that lacks WAL of its timeline is not.
func (in *Input) mayBeMovedLeader(n *Node) bool {
	return in.isLeaderUnlisted() && in.isRival(n) && n.Timeline == in.Decree.Timeline && !in.wasOtherNode(n) &&
		n.Received >= max(in.highestAckedCommitLSN(n.Timeline), in.findEndOfFollowersWAL(n.Timeline))
}

// findFollowerOfUnlistedLeader returns a follower that streams the recorded timeline from outside the nodes, or nil.
func (in *Input) findFollowerOfUnlistedLeader() *Node {
	for i := range in.Nodes {
		if n := &in.Nodes[i]; in.streamsTimeline(n, in.Decree.Timeline) && !n.streamsFromNonLeader(in.Decree.Leader, in.Nodes) {
			return n
		}
	}
	return nil
}

// adviseOnUnlistedLeader returns the ways in which an operator can end the wait of planUnlistedLeader.
func (in *Input) adviseOnUnlistedLeader() string {
	advice := fmt.Sprintf("add %s to nodes again; if it is permanently lost, run lsnproxy server dead %[1]s, which begins a failover", in.Decree.Leader)
	if rival := in.findPromotedRival(); rival != nil {
		return advice + "; " + in.adviseOnBlockingRival(rival)
	}
	for i := range in.Nodes {
		if n := &in.Nodes[i]; in.mayBeMovedLeader(n) {
			advice += adviseOnMovedLeader(n)
		}
	}
	return advice
}

func adviseOnMovedLeader(n *Node) string {
	return fmt.Sprintf("; if %s is the same server and not a copy, run lsnproxy server adopt %[1]s", n.Address)
}
