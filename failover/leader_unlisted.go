package failover

import (
	"fmt"
	"slices"
)

// planUnlistedLeader plans the next action while the recorded leader is not among the nodes. In mode Promote
// the record stays, because without it any promoted or restored server would become the leader. No failover
// begins by itself, because nothing checks whether the leader has failed, or how much it has written.
func (in *Input) planUnlistedLeader() Step {
	d := &in.Decree
	why := d.Leader + " is no longer a configured node"
	hasNewer := slices.ContainsFunc(in.Nodes, func(n Node) bool { return in.inCluster(&n) && n.Timeline > d.Timeline })
	switch {
	case in.Mode != Promote, in.hasLeaderNewAddress() && !hasNewer:
		return in.newLeaderRecordStep(Fence, "", d.Timeline, nil, "%s", why)
	case in.hasUncheckedNode():
		return Step{Phase: Choose, Why: reasonNotChecked}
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

func (in *Input) hasLeaderNewAddress() bool {
	return slices.ContainsFunc(in.Nodes, func(n Node) bool {
		return in.inCluster(&n) && in.isLeaderElsewhere(&n, in.Decree.Leader, in.Decree.Timeline)
	})
}

// mayHaveLeaderNewAddress reports whether an order to follow the recorded leader could reach that server itself.
func (in *Input) mayHaveLeaderNewAddress() bool {
	return in.isLeaderUnlisted() && (in.hasUncheckedNode() || in.hasLeaderNewAddress())
}

// isLeaderElsewhere reports whether n is the given leader under another address. It is if it has that server's
// identity, if a follower streams from it, or if it has taken the leader's place among the nodes.
func (in *Input) isLeaderElsewhere(n *Node, leader string, timeline uint32) bool {
	if n.Follower || n.Timeline != timeline || n.Address == leader {
		return false
	}
	wasOtherNode := in.Stored != nil && slices.ContainsFunc(in.Stored.Sync.Servers, func(s Standby) bool {
		return s.Address == n.Address || s.Identity.isSameServer(n.Identity)
	})
	return n.Identity.isSameServer(in.storedIdentity(leader)) || in.nodeAt(leader) == nil && !wasOtherNode ||
		slices.ContainsFunc(in.Nodes, func(o Node) bool { return o.isReachable() && o.Streaming && o.Sender == n.Address })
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
		advice += "; " + in.adviseOnUnadoptedRival(rival)
	}
	return advice
}
