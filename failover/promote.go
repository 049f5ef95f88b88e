package failover

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// planPromotion promotes the chosen follower, and publishes it as the leader once it is on a new
// timeline. If that follower becomes unreachable after it was asked, it may already be promoted,
// and promoting another node would create a second timeline with the same number.
func (in *Input) planPromotion() Step {
	if !in.Fenced {
		return in.newWaitForFenceStep()
	}
	c := in.Decree.Change
	n := in.nodeAt(c.Target)
	if n == nil {
		return Step{Phase: Promotion, Blocked: true, Why: c.Target + ", which was to be promoted, is not one of the nodes any more"}
	}
	if s, ok := in.planWithdrawal(n); ok {
		return s
	}
	rival := in.findRivalOfTarget()
	switch {
	case !n.isReachable() || n.Seen < in.Since:
		return Step{
			Phase: Promotion, Node: n.Address, Blocked: in.hasTimeoutPassedSinceFence(),
			Why: fmt.Sprintf("%s, which may have been promoted, does not answer: %s", n.Address, n.Failed),
		}
	case n.Asked && n.Timeline > c.Timeline && n.Identity.Run != c.Run: // it may have been restored
		return Step{Phase: Promotion, Node: n.Address, Why: "reading its timeline history"}
	case !n.Follower && c.isTargetBehind(n):
		return in.planForRestoredTarget(n)
	case !n.Follower && n.Timeline > c.Timeline:
		return in.publishLeader(n)
	case !n.Follower && c.Target == c.Old && in.isOldLeaderBack():
		return in.restoreOldLeader(c.Old + " has restarted as the leader of its timeline")
	case !n.Follower:
		return Step{Phase: Promotion, Node: n.Address, Why: "waiting until it writes on a new timeline"}
	case n.Refused[PromoteNode] != "" && !in.mayStillBePromoted(n) && (in.isOldLeaderBack() || in.canUndoShutdown()):
		return in.restoreOldLeader(c.Old + " is reachable again, and the target refused promotion: " + n.Refused[PromoteNode])
	case rival != nil:
		return Step{Phase: Promotion, Node: rival.Address, Blocked: true, Why: fmt.Sprintf("someone has promoted %s, so %s is not promoted", rival.Address, n.Address)}
	case n.Refused[PromoteNode] != "":
		return Step{Phase: Promotion, Node: n.Address, Blocked: true, Why: n.Refused[PromoteNode]}
	case n.QuietedIn != in.Decree.Epoch && n.Refused[StopReceiver] == "":
		return Step{Do: StopReceiver, Phase: Promotion, Node: n.Address, Why: "detaching the target so that a delayed promotion has no effect"}
	case n.Held && n.Refused[ResumeReplay] == "":
		return Step{Do: ResumeReplay, Phase: Replay, Node: n.Address, Why: "resuming paused replay"}
	case n.Replayed < n.Received && !n.Delayed && !in.hasReplayStopped(n): // a promotion ignores the apply delay
		return Step{Phase: Replay, Node: n.Address, Why: fmt.Sprintf("replayed %v of %v", n.Replayed, n.Received)}
	case c.isTargetBehind(n):
		return in.planForRestoredTarget(n)
	}
	if s, ok := in.planFenceHook(n); ok {
		return s
	}
	if in.Now < in.OldLeaderLease {
		return Step{Phase: Promotion, Node: c.Old, Why: "waiting until the former leader is fenced by its agent, or its lease has expired"}
	}
	if in.TargetUninformed {
		return Step{Phase: Promotion, Node: n.Address, Why: "waiting until its agent expects the promotion"}
	}
	return Step{Do: PromoteNode, Phase: Promotion, Node: n.Address, Why: fmt.Sprintf("promoting at LSN %v", n.Received)}
}

// adviseOnBlockedPromotion returns the remedy for a Step of planPromotion that is blocked.
func (in *Input) adviseOnBlockedPromotion() string {
	c := in.Decree.Change
	n := in.nodeAt(c.Target)
	if rival := in.findRivalOfTarget(); rival != nil {
		return "do not promote another server; " + in.adviseOnBlockingRival(rival)
	}
	if grants := in.adviseMissingPrivileges(); len(grants) > 0 {
		if n != nil && n.Follower {
			grants = append(grants, "if no server accepts writes, first run SELECT pg_promote() on "+c.Target+" as a superuser")
		}
		return strings.Join(grants, "; ")
	}
	switch {
	case n == nil:
	case n.isReachable() && c.isTargetBehind(n):
		return c.adviseOnRestoredTarget(n)
	case n.stuckOnLock:
		return n.Address + lockAdvice
	case n.isAwaitingWAL():
		return n.Address + awaitsWALAdvice
	case in.Sync && n.isReachable() && !n.Follower && in.syncStandbyNamesForNewLeader(n) != n.Names && n.Refused[PrepareLeader] != "" && !isConnectionFailure(n.Refused[PrepareLeader]):
		return fmt.Sprintf("set synchronous_standby_names on %s to %s; if it is on the command line, that needs a restart", n.Address, in.syncStandbyNamesForNewLeader(n))
	case n.isReachable() && n.Refused[PromoteNode] != "":
		return fmt.Sprintf("read the log of %s; if its promotion has not begun, run SELECT pg_promote() there as a superuser", n.Address)
	}
	return fmt.Sprintf("start %s: it may already be promoted, so no other node can be; if it is permanently lost, run lsnproxy server dead %[1]s", c.Target)
}

// hasReplayStopped reports whether a follower's receive and replay LSNs have been unchanged for a
// quarter of Timeout. Received WAL may end in a partial record, which is never replayed. A wrong
// answer is harmless, because a promotion first replays all available WAL.
func (in *Input) hasReplayStopped(n *Node) bool {
	return in.Now.Since(max(n.Calm, n.Still)) >= in.Timeout/4
}

// planPrepareLeader returns a Step while n is read-only or lacks the given synchronous_standby_names, unless it has
// refused the settings themselves. Once it is the leader, they count as an operator's, and nothing resets them.
func planPrepareLeader(n *Node, names string, phase Phase, why string) (Step, bool) {
	switch refusal := n.Refused[PrepareLeader]; {
	case !n.Fenced && names == n.Names:
	case refusal == "":
		return Step{Do: PrepareLeader, Phase: phase, Node: n.Address, To: names, Why: why}, true
	case isConnectionFailure(refusal):
		return Step{Phase: phase, Node: n.Address, Blocked: true, Why: n.Address + " cannot be prepared for writes: " + refusal}, true
	}
	return Step{}, false
}

// publishLeader prepares the promoted node for writes and then records it as the leader.
func (in *Input) publishLeader(n *Node) Step {
	c := *in.Decree.Change
	names := in.syncStandbyNamesForNewLeader(n)
	if s, ok := planPrepareLeader(n, names, Promotion, "preparing the new leader for writes"); ok {
		return s
	}
	if in.Sync && names != n.Names {
		return Step{Phase: Promotion, Node: n.Address, Blocked: true, Why: "durability is sync, and synchronous_standby_names cannot be set: " + n.Refused[PrepareLeader]}
	}
	if in.Sync && n.namesPending {
		return Step{Phase: Promotion, Node: n.Address, Why: "waiting until its checkpointer has applied synchronous_standby_names; if archive_cleanup_command hangs there, end it"}
	}
	c.Phase, c.Promoted = Repoint, in.Wall
	if n.Switched != 0 {
		c.Lost = in.countLostBytes(&c, n)
	}
	return in.newLeaderRecordStep(Publish, n.Address, n.Timeline, &c, "%s is the leader on timeline %d", n.Address, n.Timeline)
}

// finishLeaderChange completes a leader change: it repoints the followers, adds the change to the
// history, and removes it from the leader record.
func (in *Input) finishLeaderChange() Step {
	// Rejoins wait for the end of the change, and synchronous commits may wait for a rejoin. So failing
	// attempts are left to the routine steps: one follower's refusal could expire during the attempts on the others.
	overdue := (time.Duration(in.Wall-in.Decree.Change.Promoted) * time.Millisecond).Abs() > in.Timeout
	failing := slices.ContainsFunc(in.Nodes, func(n Node) bool { return n.Refused[RepointNode] != "" })
	if s, ok := in.planRepoint(0); ok && !(overdue && failing) {
		return s
	}
	if n := in.nodeAt(in.Decree.Leader); !in.Recorded && n != nil && n.isReachable() && n.Asked {
		return Step{Phase: Record, Node: n.Address, Why: "reading the timeline history to compute the lost WAL"}
	}
	if !in.Recorded {
		return Step{Do: RecordChange, Phase: Record, Node: in.Decree.Leader, Why: "recording the change in the failover history"}
	}
	return in.newLeaderRecordStep(Steady, in.Decree.Leader, in.Decree.Timeline, nil, "%s is the leader on timeline %d", in.Decree.Leader, in.Decree.Timeline)
}

// planRoutineMaintenance returns the next routine step while no change is in progress: repointing a follower,
// making another primary read-only, or maintaining replication slots.
func (in *Input) planRoutineMaintenance() Step {
	if s, ok := in.planRepoint(in.Timeout); ok {
		return s
	}
	if s, ok := in.planRivalFence(); ok {
		return s
	}
	if s, ok := in.planWakeAfterRestart(); ok {
		return s
	}
	if s, ok := in.planSlotDrop(); ok {
		return s
	}
	// With an agent, the leader recovers as a follower, and could then receive another server's WAL in place of its own.
	if n := in.nodeAt(in.Decree.Leader); n.Agent && n.Upstream != "" && n.Refused[StopReceiver] == "" && in.hasLeaderAnsweredSince(0) {
		return Step{Do: StopReceiver, Phase: Steady, Node: n.Address, Why: "the leader's primary_conninfo still names " + n.Upstream}
	}
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if in.Sync && n.isReachable() && in.inCluster(n) && n.Refused[CreateMarkerSlot] == "" && (n.Identity.Mark == "" || in.hasDuplicateIdentitySlot(i)) {
			return Step{
				Do: CreateMarkerSlot, Phase: Steady, Node: n.Address, To: n.Identity.Mark,
				Why: "creating a marker slot that identifies the server",
			}
		}
	}
	if s, ok := in.planStandbyConflict(); ok {
		return s
	}
	return in.planSyncedSlotsCleanup()
}

// planWakeAfterRestart wakes a follower that lost its connection when the leader restarted. It would
// otherwise wait for wal_retrieve_retry_interval, and so would synchronous commits.
func (in *Input) planWakeAfterRestart() (Step, bool) {
	leader := in.nodeAt(in.Decree.Leader)
	if leader.Recovered == 0 && leader.Restarts[0] == 0 || !in.hasLeaderAnsweredSince(0) {
		return Step{}, false
	}
	back := max(leader.LedSince, leader.Recovered, leader.Restarts[0])
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if n.isReachable() && n.Follower && !n.Receiving && n.Upstream == leader.Address && n.Woken < back && in.Now.Since(back) < in.Timeout && n.Refused[WakeFollower] == "" {
			return Step{Do: WakeFollower, Phase: Steady, Node: n.Address, Why: "the leader is back"}, true
		}
	}
	return Step{}, false
}

// hasDuplicateIdentitySlot reports whether Nodes[i] has the same marker slot (a replication slot whose name
// identifies a server) as a different server earlier in the list. That happens when a disk was
// copied with its slots.
func (in *Input) hasDuplicateIdentitySlot(nodeIndex int) bool {
	n := &in.Nodes[nodeIndex]
	return slices.ContainsFunc(in.Nodes[:nodeIndex], func(o Node) bool {
		return o.isReachable() && o.Identity.Mark == n.Identity.Mark && !o.Identity.hasSameStartTime(n.Identity)
	})
}

// planSyncedSlotsCleanup removes one slot from the leader's synchronized_standby_slots: the slot that the
// leader itself used when it was a follower. That slot is listed if all servers share one value of
// the setting, and logical replication would wait for it forever.
func (in *Input) planSyncedSlotsCleanup() Step {
	n := in.nodeAt(in.Decree.Leader)
	slots := splitIdentifierList(n.Awaited)
	i := slices.Index(slots, n.Slot)
	if i < 0 || !n.isReachable() || n.Refused[SetStandbySlots] != "" {
		return Step{Phase: Steady}
	}
	to := strings.Join(slices.Delete(slots, i, i+1), ", ")
	return Step{Do: SetStandbySlots, Phase: Steady, Node: n.Address, To: to, Why: "removing the leader's own slot " + n.Slot + " from synchronized_standby_slots"}
}
