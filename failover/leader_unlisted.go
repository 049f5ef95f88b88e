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
	forget := in.newLeaderRecordStep(Fence, "", d.Timeline, nil, "%s", why)
	isReaddressed := func(n Node) bool {
		return in.inCluster(&n) && !n.Follower && n.Timeline == d.Timeline && (n.Followed || n.Identity.isSameServer(in.storedIdentity(d.Leader)))
	}
	isNewer := func(n Node) bool { return in.inCluster(&n) && n.Timeline > d.Timeline }
	switch {
	case in.Mode != Promote:
		return forget
	case in.hasUncheckedNode():
		return Step{Phase: Choose, Why: reasonNotChecked}
	case slices.ContainsFunc(in.Nodes, isReaddressed) && !slices.ContainsFunc(in.Nodes, isNewer):
		return forget
	case in.hasAdoptableRival() && !in.hasStreamingFollowerOn(d.Timeline):
		return in.newLeaderRecordStep(Fence, "", d.Timeline, in.newLeaderChange(Failover, why), "%s", why)
	case in.Wish != nil:
		return Step{Do: Refuse, Phase: Choose, Why: "the leader " + why}
	}
	return in.newBlockedStep("the leader %s", why)
}

// adviseOnUnlistedLeader returns the ways in which an operator can end the wait of planUnlistedLeader.
func (in *Input) adviseOnUnlistedLeader() string {
	advice := fmt.Sprintf("add %s to nodes again; if it is permanently lost, run lsnproxy server dead %[1]s, which begins a failover", in.Decree.Leader)
	if rival := in.findPromotedRival(); rival != nil {
		advice += "; " + in.adviseOnUnadoptedRival(rival)
	}
	return advice
}
