package failover

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A rival is a server that accepts writes although no coordinator has promoted it: an operator or
// another tool did, it was restored from a backup, or it was started without standby.signal. Its
// timeline number says nothing about its data, so it never replaces the leader for that alone.

// isRival reports whether n is a reachable rival of the recorded or former leader.
func (in *Input) isRival(n *Node) bool {
	d := &in.Decree
	switch {
	case !in.inCluster(n) || !n.isReachable() || n.Follower || n.Dead || n.Timeline < d.Timeline:
		return false
	case d.Leader == "":
		return d.Change != nil && n.Timeline > d.Timeline && n.Address != d.Change.Target
	}
	return n.Timeline > d.Timeline || n.Address != d.Leader && !in.mayBeLeaderAlias(n)
}

// isReportedAsRival reports whether the agent of n says that n has accepted writes beside the leader.
// The report of an agent that is gone may be outdated.
func (n *Node) isReportedAsRival() bool { return n.Agent && n.WasRival }

// awaitsManualRejoin reports whether n is a former rival that its agent leaves to an operator.
func (n *Node) awaitsManualRejoin() bool { return n.isReportedAsRival() && n.AgentProblem != "" }

// hasLed reports whether n is known to have accepted writes on its present timeline.
func (n *Node) hasLed() bool { return n.Wrote != 0 || n.isReportedAsRival() }

// wasRival reports whether n, which is unreachable and not the leader, was a rival. Started as a follower, it could stream by chance.
func (in *Input) wasRival(n *Node) bool {
	return n.isReportedAsRival() || n.Seen != 0 && !n.Follower && in.inCluster(n) && n.Timeline >= in.Decree.Timeline && !in.isServerAt(n, in.Decree.Leader)
}

// isPromotedRival reports whether n is a rival that has a newer timeline than the recorded one.
func (in *Input) isPromotedRival(n *Node) bool {
	return in.isRival(n) && n.Timeline > in.Decree.Timeline
}

// findPromotedRival returns the first promoted rival, or nil.
func (in *Input) findPromotedRival() *Node {
	for i := range in.Nodes {
		if n := &in.Nodes[i]; in.isPromotedRival(n) {
			return n
		}
	}
	return nil
}

// hasLeaderAnsweredSince reports whether the recorded leader has passed a health check, as the
// leader, that began at or after the given time.
func (in *Input) hasLeaderAnsweredSince(since topology.Instant) bool {
	n := in.nodeAt(in.Decree.Leader)
	return n != nil && n.isReachable() && !n.Follower && !n.Regressed && n.Timeline == in.Decree.Timeline && n.Seen >= since
}

// findBranch returns the LSN at which the rival's history leaves the recorded timeline. It returns
// false if that history is unknown, or does not include the recorded timeline.
func (in *Input) findBranch(rival *Node) (lsn.LSN, bool) {
	end, ok := rival.findAncestorEnd(in.Decree.Timeline)
	if !ok || in.hasConflictingHistory(rival) {
		return 0, false
	}
	return end, true
}

// hasConflictingHistory reports whether n is known to use the number of one of the recorded or former
// leader's timelines for another timeline.
func (in *Input) hasConflictingHistory(n *Node) bool {
	if in.isRestoredFollower(n) {
		return true
	}
	leader := in.nodeAt(in.Decree.Leader)
	if c := in.Decree.Change; leader == nil && c != nil {
		leader = in.nodeAt(c.Old)
	}
	if leader == nil {
		return false
	}
	// Two timelines that began at the same LSN have equal histories, but each has only one leader.
	ledAnother := n.Follower && !n.Streaming && n.hasLed() && n.Timeline == in.Decree.Timeline && !in.isServerAt(n, leader.Address)
	if c := in.Decree.Change; c != nil && c.Restored != "" && in.Decree.Leader == "" {
		return ledAnother // the former leader's history is now that of the restored copy
	}
	return ledAnother || leader.Timeline == in.Decree.Timeline && leader.History.ConflictsWith(n.History)
}

// describeRival says what is known about a rival.
func (in *Input) describeRival(n *Node) string {
	text := fmt.Sprintf("%s accepts writes on timeline %d, although the proxies did not promote it", n.Address, n.Timeline)
	if a := n.History.Ancestors; len(a) > 0 && n.Timeline > in.Decree.Timeline {
		text += fmt.Sprintf("; it left timeline %d at %v", a[len(a)-1].Timeline, a[len(a)-1].End)
	}
	return text
}

// hasStreamingFollowerOn reports whether some follower streams the given timeline.
func (in *Input) hasStreamingFollowerOn(timeline uint32) bool {
	return slices.ContainsFunc(in.Nodes, func(n Node) bool { return in.streamsTimeline(&n, timeline) })
}

func (in *Input) streamsTimeline(n *Node, timeline uint32) bool {
	return n.isReachable() && in.inCluster(n) && n.Streaming && n.Timeline == timeline
}

// isPassedOver reports whether the timeline and role of n say nothing about the leader, because the latest leader has
// remained one beside it: n is a primary that is down or that Patroni keeps denying, or a follower that streams nothing.
func (in *Input) isPassedOver(n *Node) bool {
	recorded, leader := in.newestRecordedTimeline(), in.findLatestLeader()
	if in.Decree.Leader == "" && in.formerLeader() == "" && n.Timeline > recorded {
		if i := slices.IndexFunc(in.Nodes, func(o Node) bool { return in.wasLeaderBeforeRestart(&o) }); i >= 0 {
			leader = &in.Nodes[i]
		}
	}
	denied := in.isLeadershipDeniedByPatroni(n) && in.Now.Since(n.LedSince) >= in.Timeout // Patroni denies every follower
	switch {
	case leader == nil || in.isServerAt(n, leader.Address) || n.Timeline < recorded:
		return false
	case n.Timeline == recorded && (n.Follower || n.LedSince >= leader.LedSince && !denied): // it disputes the leader's timeline
		return false
	case n.Follower:
		return !in.hasStreamingFollowerOn(n.Timeline) && leader.isReachable() && !leader.Follower && in.hasStreamingFollowerOn(recorded)
	}
	return (!n.isReachable() || denied) && leader.Led > n.LedSince
}

// detectExternalPromotion applies in mode Observe. If a rival may be the next leader, it returns a
// Step that stops all writes and replaces any leader change in progress.
func (in *Input) detectExternalPromotion() (Step, bool) {
	d := &in.Decree
	if in.Mode != Observe || d.Leader == "" && (d.Change == nil || d.Change.Trigger == Observed) {
		return Step{}, false
	}
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if !in.isRival(n) || in.isPassedOver(n) || in.isLeaderKeptDespite(n) {
			continue
		}
		why := fmt.Sprintf("%s leads timeline %d", n.Address, n.Timeline)
		return in.newLeaderRecordStep(Fence, "", d.Timeline, in.newObservedChange(why), "%s", why), true
	}
	return Step{}, false
}

// newObservedChange returns the leader change that follows another tool's promotion. It continues a
// change that has already stopped the writes.
func (in *Input) newObservedChange(why string) *Change {
	if in.Decree.Leader != "" || in.Decree.Change == nil {
		return in.newLeaderChange(Observed, why)
	}
	c := *in.Decree.Change
	c.Trigger, c.Phase, c.Why, c.Target, c.ShutDownAt = Observed, Fence, why, "", 0
	return &c
}

// isLeaderKeptDespite reports whether, in mode Observe, the recorded leader stays in spite of a rival.
func (in *Input) isLeaderKeptDespite(rival *Node) bool {
	d, leader := &in.Decree, in.nodeAt(in.Decree.Leader)
	follows := func(n Node) bool {
		return n.isReachable() && n.Streaming && n.Timeline == d.Timeline && !n.streamsFromNonLeader(d.Leader, in.Nodes)
	}
	switch {
	case leader == nil || rival.Timeline == d.Timeline:
		return false
	case in.awaitsFirstHealthCheck(), leader.Seen == 0 && !in.isLeaderUnreachable(): // this proxy has just started
		return true
	case isReplacedByPatroni(leader, rival):
		return false
	case leader.Seen == 0: // it may have outlived the promotion before this proxy started
		return slices.ContainsFunc(in.Nodes, func(n Node) bool {
			return follows(n) && !in.describePrimary(rival).History.Contains(lsn.Position{Timeline: d.Timeline, LSN: n.Received})
		})
	case leader.Follower || leader.Timeline != d.Timeline:
		return false
	}
	// A leader that has outlived the promotion, and has a follower, may be cut off only from the proxies.
	if in.isLeaderUnreachable() && !(leader.Led > rival.LedSince && slices.ContainsFunc(in.Nodes, follows)) && in.followerInContactWith(in.Decree.Leader) == nil {
		return false
	}
	if in.awaitsCommitLSN(leader, rival.LedSince) {
		return true
	}
	if f := in.followerInContactWith(d.Leader); !leader.isReachable() && f != nil && f.Seen < rival.LedSince {
		return true // its next health check shows what the leader had sent before the promotion
	}
	committed := cmp.Or(leader.commits, in.findHighestLSNOfLeader(leader)) // if the end of the commits is unknown, any WAL may hold one
	// A receiver that the leader refuses for its timeline appears to stream for a moment.
	other := in.describePrimary(rival)
	other.Followed = slices.ContainsFunc(in.Nodes, func(n Node) bool { return in.streamsTimeline(&n, rival.Timeline) && n.Sender != d.Leader })
	own := in.describePrimary(leader)
	end := max(leader.Wrote, leader.Replayed)
	isBehind := func(n Node) bool {
		return n.isReachable() && n.Follower && in.inCluster(&n) && n.Timeline == d.Timeline && n.Replayed <= end
	}
	if !leader.Regressed && (leader.isReachable() || leader.Led > rival.LedSince) && (leader.Followed || own.Followed || slices.ContainsFunc(in.Nodes, isBehind)) {
		own.End = end
	}
	return topology.KeepsLeader(own, other, max(committed, in.highestAckedCommitLSN(d.Timeline)))
}

// findHighestLSNOfLeader returns the most WAL that the recorded leader is known to have flushed. If this
// proxy cannot reach it, the other proxies and its followers may know more.
func (in *Input) findHighestLSNOfLeader(leader *Node) lsn.LSN {
	end := leader.Wrote
	if leader.isReachable() {
		return end
	}
	for _, s := range in.Sights {
		if s.Leader == leader.Address && s.Timeline == leader.Timeline {
			end = max(end, s.End)
		}
	}
	if f := in.followerInContactWith(leader.Address); f != nil {
		end = max(end, f.Received)
	}
	return end
}

// awaitsCommitLSN reports whether the leader's commits were last sampled before the given time, and should
// be again soon. A leader that refuses logins keeps its old sample, so the wait has a limit.
func (in *Input) awaitsCommitLSN(leader *Node, since topology.Instant) bool {
	return leader.isReachable() && leader.commits != 0 && leader.commitsSeen <= since && in.Now.Since(since) < in.Timeout
}

// findLeaderThatOutlived returns the former leader if it still accepts writes, has not been seen to fail or restart
// since the rival's promotion, and Patroni does not deny that it leads. Otherwise it returns nil.
func (in *Input) findLeaderThatOutlived(rival *Node) *Node {
	old := in.nodeAt(in.Decree.Change.Old)
	if old == nil || !in.isPromotedRival(rival) || !old.isReachable() || !in.inCluster(old) || old.Follower || old.Timeline != in.Decree.Timeline ||
		old.Denial != "" || max(old.Restarts[0], old.Recovered) >= rival.LedSince {
		return nil
	}
	return old
}

func (in *Input) describePrimary(n *Node) topology.Primary {
	return topology.Primary{History: lsn.History{Timeline: n.Timeline, Ancestors: n.History.Ancestors}, Followed: in.hasStreamingFollowerOn(n.Timeline)}
}

// planAdoptExternalLeader records an externally promoted node as the leader in mode Observe, once
// all proxies have stopped writing to the former leader.
func (in *Input) planAdoptExternalLeader() Step {
	if !in.Fenced {
		return in.newWaitForFenceStep()
	}
	c := *in.Decree.Change
	leader, why := in.findSoleLeader()
	if n := in.nodeAt(c.Adopt); n != nil && in.isRival(n) && n.Denial == "" {
		leader = n
	} else if leader == nil {
		return Step{Phase: Choose, Blocked: true, Why: why}
	} else if old := in.findLeaderThatOutlived(leader); old != nil { // the fence has let running transactions commit
		if in.awaitsCommitLSN(old, in.Since) {
			return Step{Phase: Measure, Node: old.Address, Why: "waiting for the last commits of " + old.Address, needsSample: true}
		}
		before := *in
		if before.Decree.Leader = old.Address; before.isLeaderKeptDespite(leader) {
			leader = old
		}
	}
	if in.isClaimDisputed(leader) {
		return Step{Phase: Choose, Blocked: true, Why: fmt.Sprintf("%s has led timeline %d, and has not been rejoined to %s, which also claims it", c.Old, c.Timeline, leader.Address)}
	}
	c.Phase, c.Target, c.Position, c.Promoted = Repoint, leader.Address, leader.Replayed, in.Wall
	if leader.Address == c.Old && leader.Timeline == c.Timeline {
		c.Trigger = Returned
	} else if leader.Switched != 0 {
		c.Lost = in.countLostBytes(&c, leader)
	}
	return in.newLeaderRecordStep(Publish, leader.Address, leader.Timeline, &c, "leader found on timeline %d", leader.Timeline)
}

// isClaimDisputed reports whether n leads a timeline with the number of the former leader's, while that server
// has not been seen, or is a follower that is not known to have n's history. It may only be recovering from a crash.
func (in *Input) isClaimDisputed(n *Node) bool {
	c := in.Decree.Change
	if c == nil || n.Timeline != c.Timeline {
		return false
	}
	old := in.nodeAt(c.Old)
	if old == nil || old.Dead {
		return false
	}
	if old.Seen == 0 { // n may be that server at another address, which a follower with its history suggests
		return !n.History.Known() || !slices.ContainsFunc(in.Nodes, func(f Node) bool { return f.History.Known() && isOnTimelineOf(&f, n) })
	}
	return n.History.Known() && old.Follower && (old.Timeline != n.Timeline || !old.History.Known() || old.History.ConflictsWith(n.History))
}

// planRivalFence returns the Step that makes a rival of a healthy leader read-only, or a former
// leader. That is all the proxies can do without the server's agent.
func (in *Input) planRivalFence() (Step, bool) {
	for i := range in.Nodes {
		n := &in.Nodes[i]
		switch {
		case !n.isReachable() || !in.inCluster(n) || n.Follower || n.Fenced || n.Refused[ReadOnly] != "" || n.hasRunningHook():
		case n.Timeline < in.Decree.Timeline:
			return Step{Do: ReadOnly, Phase: Steady, Node: n.Address, Why: fmt.Sprintf("former leader on old timeline %d", n.Timeline)}, true
		case in.isRival(n) && in.hasLeaderAnsweredSince(n.LedSince):
			return Step{Do: ReadOnly, Phase: Steady, Node: n.Address, Why: in.describeRival(n)}, true
		}
	}
	return Step{}, false
}

// adviseOnRestartedRivals names each promoted server that has restarted as a follower, unless another follower is known
// to have more WAL. A failover does not count such a server.
func (in *Input) adviseOnRestartedRivals() (advice []string) {
	for i := range in.Nodes {
		n := &in.Nodes[i]
		branch, known := in.findBranch(n)
		hasMore := func(o Node) bool { return o.Follower && o.Timeline == in.Decree.Timeline && o.Received > branch }
		if known && n.isReachable() && n.Follower && !n.Dead && n.hasLed() && !slices.ContainsFunc(in.Nodes, hasMore) {
			advice = append(advice, fmt.Sprintf("%s was promoted, and lacks at least %d bytes of the leader's WAL; to accept that and make it the leader, %s",
				n.Address, bytesBehind(in.oldLeaderEndLSN(), branch), seePromotionRecipe))
		}
	}
	return advice
}

// warnOfRival returns the warning about a rival of the recorded leader.
func (in *Input) warnOfRival(n *Node) Concern {
	unattended := *n
	unattended.Agent = false // an agent may leave a rival to the operator
	remedy := "make it a follower: " + in.adviseOnRejoin(&unattended, in.Decree.Leader)
	if n.Timeline > in.Decree.Timeline && !in.hasConflictingHistory(n) {
		remedy += "; or, to make it the leader instead, run lsnproxy server adopt " + n.Address
	}
	return Concern{n.Address, in.describeRival(n) + "; " + in.Decree.Leader + " remains the leader", remedy}
}
