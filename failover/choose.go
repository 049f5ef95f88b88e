package failover

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// planFailover plans the part of a failover between the fence (the proxies have stopped writing)
// and the choice of the follower to promote. It stops the WAL receiver of every reachable follower,
// waits for their final LSNs, and then selects the follower.
func (in *Input) planFailover() Step {
	if !in.Fenced {
		return in.newWaitForFenceStep()
	}
	c := in.Decree.Change
	back := c.Stall == "" && in.isOldLeaderBack() // a stalled leader has been reachable all along
	if n := in.nodeAt(c.Adopt); n != nil && in.isRival(n) && (c.AcceptsLoss || !back) {
		return in.measureOldLeaderFirst(in.planAdoption(n))
	}
	if back {
		return in.restoreOldLeader(fmt.Sprintf("%s became reachable again before any follower was promoted", c.Old))
	}
	if s, ok := in.planKeepSilentLeader(); ok {
		return s
	}
	if rival := in.findPromotedRival(); rival != nil {
		return in.measureOldLeaderFirst(in.planAdoption(rival))
	}
	if rival := in.findRivalWithCommits(); rival != nil {
		const why = "someone has promoted %s, which is not seen to accept writes, but may have commits that no other server has"
		return in.measureOldLeaderFirst(in.newBlockedStep(why, rival.Address))
	}
	if evidence := in.findLateRestoreEvidence(); evidence != "" {
		next := *c
		next.Restored = evidence
		return in.newLeaderRecordStep(Fence, "", in.Decree.Timeline, &next, "%s has returned without WAL of timeline %d, as after a restore", c.Old, c.Timeline)
	}
	var missing []string
	var held *Node
	tooEarly := in.isTooEarlyToDetach()
	for i := range in.Nodes {
		n := &in.Nodes[i]
		switch {
		case n.Address == c.Old && !(n.isReachable() && n.Follower), n.Seen != 0 && !in.inCluster(n):
			// Skip the former leader and nodes of another cluster. A follower at the former
			// leader's address is not skipped.
		case !n.isReachable():
			missing = append(missing, n.Address)
		case tooEarly:
		case in.isCatchingUp(n):
			// Its WAL receiver is stopped again before a target is chosen.
		case n.Follower && !n.Quieted && n.Refused[StopReceiver] == "":
			return in.skipIfHung(i, Step{Do: StopReceiver, Phase: Measure, Node: n.Address, Why: "stopping the WAL receiver of " + n.Address + " to get a final LSN"})
		case n.Unread && n.isReplayHeld() && in.hasTimeoutPassedSinceFence():
			held = n // do not wait for this follower: replaying its local WAL to the end may take hours
		case n.Follower && !in.isReceiveLSNFinal(n) && !in.isOldLeaderDisputed():
			return in.skipIfHung(i, Step{Phase: Measure, Node: n.Address, Why: "waiting for the final position of " + n.Address})
		}
	}
	if in.isOldLeaderDisputed() {
		return in.newBlockedStep("the followers have WAL that %s lacks, and nothing shows which is right", c.Old)
	}
	if s, ok := in.planWaitForOldLeader(); ok {
		return s
	}
	if len(missing) > 0 && !in.hasTimeoutPassedSinceFence() {
		return Step{Phase: Measure, Why: "waiting for " + strings.Join(missing, ", ")}
	}
	if len(missing) > 0 && in.RequireAll && !in.wouldHaveRemainedLeader(in.nodeAt(c.Old)) {
		return in.newBlockedStep("%s cannot be measured, and failover.require_all_followers is set", strings.Join(missing, ", "))
	}
	if held != nil && in.RequireAll && !in.isBackWithFlushedWAL(in.nodeAt(c.Old)) {
		return in.newBlockedStep("%s", explainHeldFollower(held))
	}
	return in.selectPromotionTarget()
}

// explainHeldFollower returns why a follower that has not read its WAL blocks a leader change.
func explainHeldFollower(n *Node) string {
	remedy := "remove its apply delay or resume its replay"
	if n.HasTarget { // resuming would promote it
		remedy = "remove its recovery target and restart it"
	}
	return n.Address + " cannot be measured until you " + remedy + ", and failover.require_all_followers is set"
}

// hungReceiverTimeouts is how many times Timeout a WAL receiver may neither stop nor receive anything.
const hungReceiverTimeouts = 3

// skipIfHung returns the given step for the follower with index i, unless that follower hangs. It then counts as
// unreachable, provided that the failover can go on without it.
func (in *Input) skipIfHung(i int, step Step) Step {
	n := &in.Nodes[i]
	hung := n.TimedOut > max(in.Since, n.Recovered, n.Began)
	if n.Quieted {
		hung = n.Receiving && !n.Unread && !n.Conflicted && in.Now.Since(max(in.Since, n.Recovered, n.Began, n.Still)) >= hungReceiverTimeouts*in.Timeout
		// On PostgreSQL 15, a healthy WAL receiver waits for a restored leader to catch up, until wal_receiver_timeout.
		if hung && in.hasReplayedUniqueWAL(n) {
			step.Why += ", whose WAL receiver does not stop; to lose the WAL that only it has instead of waiting, run lsnproxy server dead " + n.Address
			return step
		}
	}
	if !hung {
		return step
	}
	without := *in
	without.Nodes = slices.Clone(in.Nodes)
	without.Nodes[i].Failed = "its WAL receiver does not stop"
	if next := without.planFailover(); !next.Blocked {
		return next
	}
	if !n.Quieted {
		step.Why += ", which has timed out; " + reloadAdvice
	}
	return step
}

// hasReplayedUniqueWAL reports whether n has usable WAL that no other follower has received.
func (in *Input) hasReplayedUniqueWAL(n *Node) bool {
	return in.hasUsableWAL(n) && !slices.ContainsFunc(in.Nodes, func(o Node) bool {
		return o.Address != n.Address && in.hasUsableWAL(&o) && o.Received >= n.Replayed
	})
}

// selectPromotionTarget returns a Step toward recording the best follower as the one to promote. It
// returns a blocked Step if a promotion would lose too much data. Whichever follower is chosen has
// the highest receive LSN by then, so the checks apply to the follower that has it now.
func (in *Input) selectPromotionTarget() Step {
	c := in.Decree.Change
	candidates := in.rankCandidates()
	if len(candidates) == 0 {
		return in.newBlockedStep("no follower on timeline %d can be promoted: %s", c.Timeline, in.explainUnpromotableNodes())
	}
	source := in.findCatchUpSource()
	if in.wasAheadOfLeader(source) {
		return in.newBlockedStep("%s had WAL that %s lacked, and nothing shows which is right", source.Address, c.Old)
	}
	if in.Sync {
		if why := in.explainSyncCommitRisk(source); why != "" {
			return in.newBlockedStep("durability is sync: %s", why)
		}
	}
	lost := bytesBehind(in.oldLeaderEndLSN(), source.Received)
	if lost > in.MaxLost && !in.wouldHaveRemainedLeader(in.nodeAt(c.Old)) { // what it has not flushed exists nowhere
		if n := in.findFollowerWithLackingCommit(); n != nil {
			return in.newBlockedStep("%s has returned without %d bytes of its WAL, which %s may have; failover.max_lost_bytes is %d", c.Old, lost, n.Address, in.MaxLost)
		}
		return in.newBlockedStep("%s lacks %d bytes of what %s had written, failover.max_lost_bytes is %d", source.Address, lost, c.Old, in.MaxLost)
	}
	return in.planCatchUpAndChoice(candidates, source, lost)
}

func (in *Input) newBlockedStep(why string, args ...any) Step {
	return Step{Phase: Choose, Blocked: true, Why: fmt.Sprintf(why, args...)}
}

// planSavePromotionTarget returns the Step that records n as the node to promote. From then on no other node
// may be promoted.
func (in *Input) planSavePromotionTarget(n *Node, lostBytes uint64) Step {
	c := *in.Decree.Change
	c.Phase, c.Target, c.Position, c.Lost = Promotion, n.Address, n.Received, lostBytes
	c.Complete, c.Run = in.findCompleteWAL(n), n.Identity.Run
	c.End, c.CatchUps, c.FenceHookDone = in.oldLeaderEndLSN(), nil, false
	if c.Flushed = in.oldLeaderFlushLSN(); c.Flushed == c.End {
		c.Flushed = 0
	}
	c.Sync = in.latestSyncReplicationState(in.Decree.Change)
	if old := in.nodeAt(c.Old); old != nil && in.hasUsableWAL(old) && old.Received >= in.Decree.Change.End {
		c.EndIsFinal = true
	}
	why := fmt.Sprintf("%s has the highest receive LSN, %v", n.Address, n.Received)
	if others := in.describeUnhealthyCandidates(n); others != "" {
		why += "; " + others
	}
	return in.newLeaderRecordStep(Choose, "", in.Decree.Timeline, &c, "%s", why)
}

// oldLeaderEndLSN returns the highest LSN that the former leader is known to have written. A commit's LSN can
// include WAL that was never flushed.
func (in *Input) oldLeaderEndLSN() lsn.LSN {
	return max(in.Decree.Change.End, in.oldLeaderFlushLSN(), in.highestAckedCommitLSN(in.Decree.Change.Timeline))
}

// oldLeaderFlushLSN returns the highest LSN that the former leader is known to have flushed. It uses
// the proxies' health checks and every follower's receive LSN,
// including those of unreachable followers. While the former leader has not been seen, a primary on its
// timeline counts too, because it may be that server at another address.
func (in *Input) oldLeaderFlushLSN() lsn.LSN {
	c := in.Decree.Change
	end := max(cmp.Or(c.Flushed, c.End), in.Mark)
	old := in.nodeAt(c.Old)
	unseen := c.End == 0 && (old == nil || old.Seen == 0)
	for i := range in.Nodes {
		if n := &in.Nodes[i]; in.inCluster(n) && (n.Follower || unseen && n.isReachable() && !n.Dead) && n.Timeline == c.Timeline && !in.hasConflictingHistory(n) {
			end = max(end, n.Received)
		}
	}
	return end
}

// highestAckedCommitLSN returns the highest known LSN of a commit acknowledged to a client on the timeline.
func (in *Input) highestAckedCommitLSN(timeline uint32) (end lsn.LSN) {
	for _, p := range in.Acked {
		if p.Timeline == timeline {
			end = max(end, p.LSN)
		}
	}
	return end
}

// wasNeverFlushed reports whether the leader still had not flushed an acknowledged position a Timeout after it was
// reported. A crash has then lost that WAL, and a proxy that has ended cannot correct its report.
func (in *Input) wasNeverFlushed(acked lsn.Position, reportAge time.Duration) bool {
	return slices.ContainsFunc(in.Nodes, func(n Node) bool {
		flushed := n.wroteOn(acked.Timeline)
		return in.inCluster(&n) && !n.Regressed && flushed != 0 && flushed < acked.LSN && reportAge-in.Now.Since(n.Led) >= in.Timeout &&
			(n.Address == in.Decree.Leader || in.Decree.Change != nil && n.Address == in.Decree.Change.Old)
	})
}

// hasUsableWAL reports whether the WAL of n can reach the next leader, because n is promoted or
// another follower streams from it. It must be a reachable follower of this cluster and be on the
// former leader's timeline. A follower on an older timeline may have diverged, and promoting it would
// reuse a timeline number.
func (in *Input) hasUsableWAL(n *Node) bool {
	return in.inCluster(n) && n.isReachable() && n.Follower && in.hasReadItsWAL(n) && n.Timeline == in.Decree.Change.Timeline &&
		!in.hasConflictingHistory(n) && !in.endsBeforeTimeline(n)
}

// hasReadItsWAL reports whether the follower's receive LSN can be trusted. Until it has read its WAL, that LSN
// is from before its start, and it may have been restored since. One that cannot be detached may never
// report the end of its WAL, so its replay must reach that LSN, except for a partial record.
func (in *Input) hasReadItsWAL(n *Node) bool {
	return !n.Unread || n.Refused[StopReceiver] != "" && in.mayLackOnlyPartialRecord(n.Replayed, n.Received)
}

// mayLackOnlyPartialRecord reports whether WAL that ends at has may hold every complete record before flushed.
func (in *Input) mayLackOnlyPartialRecord(has, flushed lsn.LSN) bool {
	return has >= flushed || !isRecordEnd(flushed) && bytesBehind(flushed, has) <= in.MaxLost
}

// endsBeforeTimeline reports whether the follower's WAL ends before the former leader's timeline began. Its
// own Timeline is then remembered from before it was restored.
func (in *Input) endsBeforeTimeline(n *Node) bool {
	c := in.Decree.Change
	old := in.nodeAt(c.Old)
	if old == nil || old.Timeline != c.Timeline || c.Restored != "" {
		return false
	}
	return slices.ContainsFunc(old.History.Ancestors, func(s lsn.Switch) bool { return n.Received < s.End })
}

// isPromotable reports whether n may be promoted. It must have usable WAL, must not be unchecked or have refused
// promotion, and must not be excluded by its priority, a recovery target or the Patroni tag nofailover.
func (in *Input) isPromotable(n *Node) bool {
	return in.hasUsableWAL(n) && !in.wasAheadOfLeader(n) && !in.isUnchecked(n) && !in.mayOldLeaderTargetRival(n) &&
		!in.isExcludedByPriority(n) && !n.HasTarget && !n.NoFailover && n.Refused[PromoteNode] == ""
}

// explainUnpromotableNodes lists the nodes, each with the reason that it cannot be promoted.
func (in *Input) explainUnpromotableNodes() string {
	var all []string
	for i := range in.Nodes {
		all = append(all, in.Nodes[i].Address+": "+in.explainUnpromotableNode(&in.Nodes[i]))
	}
	return strings.Join(all, "; ")
}

func (in *Input) explainUnpromotableNode(n *Node) string {
	switch {
	case n.Address == in.Decree.Change.Old && !(n.isReachable() && n.Follower):
		return "the old leader"
	case !n.isReachable():
		return n.Failed
	case !in.inCluster(n):
		return "of another system"
	case !n.Follower:
		return "not a follower"
	case n.Priority == NeverPromote:
		return "has the priority never"
	case n.HasTarget:
		return "has a recovery target, after which it would replay nothing"
	case n.NoFailover:
		return "has the Patroni tag nofailover"
	case n.Refused[PromoteNode] != "":
		return n.Refused[PromoteNode]
	case in.isUnchecked(n) && n.Timeline == in.Decree.Change.Timeline:
		return uncheckedProblem
	case !in.hasReadItsWAL(n):
		return "has not read all of its own log yet"
	case in.endsBeforeTimeline(n):
		return fmt.Sprintf("has no WAL of timeline %d", in.Decree.Change.Timeline)
	case in.isRestoredFollower(n):
		return "was restored from a backup"
	case in.hasConflictingHistory(n):
		return fmt.Sprintf("on another timeline %d than the leader's", n.Timeline)
	case in.wasAheadOfLeader(n):
		return "had WAL that the leader lacked"
	case in.mayOldLeaderTargetRival(n):
		return rivalsHistoryProblem
	}
	return fmt.Sprintf("on timeline %d", n.Timeline)
}

func containsFold(names []string, name string) bool {
	for _, n := range names {
		if strings.EqualFold(n, name) {
			return true
		}
	}
	return false
}
