package failover

import (
	"cmp"
	"fmt"
	"time"
)

// beginSwitchover starts the requested switchover, or refuses it.
func (in *Input) beginSwitchover(leader *Node) Step {
	refuse := func(why string, args ...any) Step {
		return Step{Do: Refuse, Phase: Steady, Why: fmt.Sprintf(why, args...)}
	}
	// A new coordinator must wait until the write leases granted by its predecessor have expired.
	// Do that waiting now, while clients can still write.
	if !in.Fenced {
		return Step{Phase: Steady, Node: leader.Address, Why: "waiting for earlier write leases to expire"}
	}
	if s, ok := in.planWaitForHook(Steady); ok {
		return s
	}
	if !leader.isReachable() || leader.Follower {
		return refuse("the leader %s is unreachable: %s", leader.Address, leader.Failed)
	}
	c := in.newLeaderChange(Switchover, "asked for")
	c.Want = in.Wish.To
	trial := *in
	trial.Decree.Change = c
	to := trial.switchoverTarget()
	switch {
	case in.Wish.To == leader.Address:
		return refuse("%s is already the leader", leader.Address)
	case in.Wish.To != "" && in.nodeAt(in.Wish.To) == nil:
		return refuse("%s is not a configured node", in.Wish.To)
	case in.Wish.To != "" && in.nodeAt(in.Wish.To).Priority == NeverPromote:
		return refuse("%s has the priority never in failover.priorities", in.Wish.To)
	case in.Wish.To != "" && in.awaitsAgentsCheck(in.nodeAt(in.Wish.To)):
		return refuse("%s %s: %s", in.Wish.To, uncheckedProblem, adviseOnUncheckedServer(in.nodeAt(in.Wish.To)))
	case in.findPromotedRival() != nil:
		return refuse("%s: stop it first", in.describeRival(in.findPromotedRival()))
	case leader.ForeignWAL:
		return refuse("%s: repair the archive first", foreignWALDanger)
	case to == nil && in.Sync && in.Wish.To != "" && !containsFold(c.Sync.Now, in.nodeAt(in.Wish.To).Name):
		return refuse("durability is sync, and %s is not a synchronous standby now", in.Wish.To)
	case to == nil && in.Sync && len(c.Sync.Now) == 0:
		return refuse("durability is sync, and no follower is a synchronous standby now: %s", trial.explainUnpromotableNodes())
	case to == nil:
		return refuse("no follower streams timeline %d: %s", c.Timeline, trial.explainUnpromotableNodes())
	case bytesBehind(leader.Received, to.Replayed) > maxSwitchoverLag:
		return refuse("%s is %d bytes behind", to.Address, bytesBehind(leader.Received, to.Replayed))
	case len(in.listMissingSlots(leader, to)) > 0 && !in.Wish.AcceptSlotLoss:
		if min(leader.Seen, to.Seen) < in.wishedAt { // the operator may just have seen the slot synchronized, or dropped it
			return Step{Phase: Steady, Node: to.Address, Why: "waiting for a health check of the slots"}
		}
		return refuse("%s", in.describeSlotLoss(leader, to))
	}
	c.AcceptSlotLoss = in.Wish.AcceptSlotLoss
	if len(leader.LogicalSlots) > 0 {
		c.Want = to.Address // the slots were checked for this follower
	}
	return in.newLeaderRecordStep(Fence, "", in.Decree.Timeline, c, "switchover to %s", to.Address)
}

// maxSwitchoverLag is the largest replay lag in bytes at which a switchover may start. Writes are
// blocked while the target catches up.
const maxSwitchoverLag = 16 << 20

// switchoverReplayLimit is how long a switchover waits for its target. The rest of Drain is for reopening
// the leader, because by default waiting clients fail when Drain has passed.
func (in *Input) switchoverReplayLimit() time.Duration { return in.Drain * 4 / 5 }

// hasSwitchoverTimedOut reports whether clients have waited for switchoverReplayLimit. The wait for running transactions
// counts for at most half of that, so that a long write lease, or another proxy's clock, leaves time for the target.
func (in *Input) hasSwitchoverTimedOut() bool {
	limit, sinceFence := in.switchoverReplayLimit(), in.Now.Since(in.Since)
	return sinceFence > limit || sinceFence > limit/2 && time.Duration(in.Wall-in.Decree.Change.Began)*time.Millisecond > limit
}

// switchoverTarget returns the requested follower or, if none was requested, the best one by
// comparePreference, isReplayHeld and replay LSN. It returns nil unless that follower is streaming and, if Settings.Sync
// is set, is a synchronous standby.
func (in *Input) switchoverTarget() *Node {
	want := in.Decree.Change.Want
	var target *Node
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if !in.isPromotable(n) || !n.Streaming || want != "" && n.Address != want {
			continue
		}
		if in.Sync && !containsFold(in.Decree.Change.Sync.Now, n.Name) {
			continue
		}
		if target == nil || cmp.Or(in.comparePreference(n, target), trueFirst(!n.isReplayHeld(), !target.isReplayHeld()), cmp.Compare(target.Replayed, n.Replayed)) < 0 {
			target = n
		}
	}
	return target
}

// planSwitchover plans the part of a switchover between the fence (the proxies have stopped
// writing) and the choice of the follower to promote. It makes the former leader read-only, stops
// the other followers' WAL receivers, and waits until that follower has replayed all WAL. If this
// takes longer than switchoverReplayLimit, it restores the former leader. If the former leader is lost,
// the switchover becomes a failover. A former leader that has an agent is shut down last.
func (in *Input) planSwitchover() Step {
	if !in.Fenced {
		return in.newWaitForFenceStep()
	}
	c := in.Decree.Change
	old := in.nodeAt(c.Old)
	if c.ShutDownAt != 0 {
		return in.planAfterShutdownOrder(old)
	}
	if in.Sights[0].Leader == c.Old && in.Sights[0].Silent >= in.Timeout && 2*in.countVotersUnableToReachLeader(c.Old) > in.Voters || old != nil && in.isNowFollower(old) {
		return in.continueAsFailover(c.Old + " was lost during a switchover")
	}
	if old == nil || !old.isReachable() || old.Seen < in.Since {
		return Step{Phase: Fence, Node: c.Old, Why: "waiting for a health check of the former leader"}
	}
	target := in.switchoverTarget()
	if target == nil || in.hasSwitchoverTimedOut() {
		return in.restoreOldLeader("the switchover was aborted: " + in.describeReplayProgress(target))
	}
	if why := old.Refused[RunFenceHook]; why != "" && in.RequireFence && !old.Fenced {
		return in.restoreOldLeader("the switchover was aborted, because failover.hooks.fence_required is set: " + why)
	}
	if why := in.explainSlotAbort(old, target); why != "" {
		return in.restoreOldLeader("the switchover was aborted: " + why)
	}
	if !old.Fenced && old.Refused[ReadOnly] == "" {
		return Step{Do: ReadOnly, Phase: Fence, Node: old.Address, Why: "blocking writes that bypass the proxies"}
	}
	for i := range in.Nodes {
		n := &in.Nodes[i]
		// After a shutdown no follower can have more WAL than the target.
		if !old.CanShutDown && n != target && n != old && n.isReachable() && in.inCluster(n) && n.Follower && !n.Quieted && n.Refused[StopReceiver] == "" {
			return Step{Do: StopReceiver, Phase: Measure, Node: n.Address, Why: "stopping the WAL receiver so that the node does not get ahead of " + target.Address}
		}
	}
	switch {
	case in.Mark == 0:
		return Step{Do: FlushWAL, Phase: Measure, Node: old.Address, Why: "flushing the former leader's WAL to find its end"}
	case target.Seen < in.Since || target.Replayed < in.Mark:
		return Step{Phase: Replay, Node: target.Address, Why: in.describeReplayProgress(target)}
	}
	if s, ok := in.planSlotSync(old, target); ok {
		return s
	}
	if old.CanShutDown {
		next := *c
		next.Want, next.ShutDownAt, next.WasShutDown, next.End = target.Address, in.Wall, true, in.oldLeaderEndLSN()
		next.Sync = in.latestSyncReplicationState(c)
		return in.newLeaderRecordStep(Replay, "", in.Decree.Timeline, &next, "shutting down %s", old.Address)
	}
	if other := in.findFollowerAheadOf(target); other != nil {
		return Step{Phase: Replay, Node: target.Address, Why: fmt.Sprintf("%s has received %v, more than %v", other.Address, other.Received, target.Received)}
	}
	return in.planSavePromotionTarget(target, 0)
}

// planAfterShutdownOrder chooses the switchover's target once it has replayed the former leader's
// shutdown checkpoint. That server may go on archiving meanwhile. Clients are waiting, so after half
// of Drain a failover takes over, which does not need the shutdown.
func (in *Input) planAfterShutdownOrder(old *Node) Step {
	c := in.Decree.Change
	target := in.nodeAt(c.Want)
	// The time may come from another proxy's clock. A wrong result only shortens the wait.
	switch waited := (time.Duration(in.Wall-c.ShutDownAt) * time.Millisecond).Abs(); {
	case old != nil && old.ShutDownLSN != 0 && target != nil && in.isPromotable(target) && target.Replayed > old.ShutDownLSN:
		return in.planSavePromotionTarget(target, 0)
	case waited > in.Drain/2:
		return in.continueAsFailover(fmt.Sprintf("%s did not get the shutdown checkpoint of %s within %v", c.Want, c.Old, in.Drain/2))
	}
	return Step{Phase: Replay, Node: c.Old, Why: "waiting for the former leader's shutdown checkpoint"}
}

// canUndoShutdown reports whether the former leader of a switchover runs as a follower with all its WAL, and its agent
// would start it as the leader. It is recorded as the leader first, so that a late promotion cannot discard its new commits.
// A failover does not do this: an operator may be promoting the target as advised, and a crash recovery can outlast Timeout.
func (in *Input) canUndoShutdown() bool {
	c := in.Decree.Change
	old := in.nodeAt(c.Old)
	return c.Trigger == Switchover && in.isFollowerSinceChange(old) && old.wouldResume == c.Timeline &&
		old.Timeline == c.Timeline && old.Replayed >= c.Position
}

// continueAsFailover returns the Step that turns a switchover into a failover.
func (in *Input) continueAsFailover(why string) Step {
	c := in.Decree.Change
	d := *c
	d.Trigger, d.Why, d.ShutDownAt = Failover, why, 0
	d.Sync = in.latestSyncReplicationState(c)
	d.Returned = in.possiblyReconnectedStandbys(c)
	return in.newLeaderRecordStep(Fence, "", in.Decree.Timeline, &d, "%s", d.Why)
}

// findFollowerAheadOf returns a follower with a higher receive LSN than n, or nil.
func (in *Input) findFollowerAheadOf(n *Node) *Node {
	for i := range in.Nodes {
		if o := &in.Nodes[i]; in.hasUsableWAL(o) && o.Received > n.Received {
			return o
		}
	}
	return nil
}

func (in *Input) describeReplayProgress(target *Node) string {
	if target == nil {
		return "no suitable follower is streaming"
	}
	if in.Mark == 0 {
		return "the end of the former leader's WAL is unknown; see the proxy's log for the step that has failed"
	}
	return fmt.Sprintf("%s has replayed %v of %v", target.Address, target.Replayed, in.Mark)
}
