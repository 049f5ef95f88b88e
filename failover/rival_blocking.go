package failover

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// While no server is the leader, a promoted rival may take the commits of direct clients. A leader change then waits
// for an operator's command unless it can adopt that server, even if the rival crashes or its agent stops it.

// hasLedSinceLeader reports whether someone has promoted n, and it has accepted writes since the recorded or former
// leader last did. Its agent may know that although no health check has shown it. A rival that was fenced beside the
// healthy leader does not count.
func (in *Input) hasLedSinceLeader(n *Node) bool {
	d := &in.Decree
	latest := cmp.Or(d.Leader, in.formerLeader())
	if latest == "" || n.Dead || n.Fenced || d.Change != nil && in.isServerAt(n, d.Change.Target) {
		return false
	}
	var led topology.Instant
	if in.inCluster(n) && n.Timeline > d.Timeline && n.Wrote != 0 {
		led = n.Led
	}
	if n.agentLed.timeline > d.Timeline {
		led = max(led, n.agentLed.at)
	}
	leader := in.nodeAt(latest)
	wasStopped := n.stopOrderedAt != 0 && led.Since(n.stopOrderedAt) < in.Timeout
	return in.isPromotedRival(n) || led != 0 && !wasStopped && (leader == nil || led >= leader.Led)
}

// recordRivalIfBlocked returns a Step that adds a promoted rival to the leader change if next is blocked, or else next.
func (in *Input) recordRivalIfBlocked(next Step) Step {
	c := *in.Decree.Change
	for i := range in.Nodes {
		if n := &in.Nodes[i]; next.Blocked && in.hasLedSinceLeader(n) && !slices.Contains(c.Rivals, n.Address) {
			c.Rivals = append(slices.Clone(c.Rivals), n.Address)
			return in.newLeaderRecordStep(next.Phase, "", in.Decree.Timeline, &c, "someone has promoted %s", n.Address)
		}
	}
	return next
}

// findRivalWithCommits returns a promoted rival that may have accepted writes while no server was the leader, and has
// not been declared dead or rebuilt since, or nil. It need not run.
func (in *Input) findRivalWithCommits() *Node {
	d := &in.Decree
	for i := range in.Nodes {
		n := &in.Nodes[i]
		recorded := d.Leader == "" && d.Change != nil && slices.Contains(d.Change.Rivals, n.Address)
		rebuilt := n.isReachable() && n.Timeline <= d.Timeline && n.Seen > n.agentLed.at && !n.isReportedAsRival()
		if (recorded || in.hasLedSinceLeader(n)) && !n.Dead && !rebuilt {
			return n
		}
	}
	return nil
}

// isLeaderBackWithMoreWAL reports whether the recorded or former leader runs again, as a follower because of its agent's
// standby.signal, and has WAL that the rival lacks, which may hold commits. Without an agent, it would have remained the leader.
func (in *Input) isLeaderBackWithMoreWAL(rival *Node) bool {
	leader := in.findLatestLeader()
	branch, known := in.findBranch(rival)
	return known && leader != nil && (leader.InRecovery || in.isNowFollower(leader)) && leader.Timeline == in.Decree.Timeline && leader.Replayed > branch
}

// measureOldLeaderFirst returns next, unless that is blocked while the former leader runs as a follower without a source.
// It reports the end of its WAL only once it is detached, and "server dead" needs that to rule out a loss.
func (in *Input) measureOldLeaderFirst(next Step) Step {
	n := in.nodeAt(in.Decree.Change.Old)
	if !next.Blocked || n == nil || !in.isNowFollower(n) || !n.Unread || n.Upstream != "" || n.Quieted || n.Refused[StopReceiver] != "" {
		return next
	}
	return Step{Do: StopReceiver, Phase: Measure, Node: n.Address, Why: "detaching " + n.Address + " to get a final LSN"}
}

// isResumeBlockedByRival reports whether the recorded leader must not start as the leader again. It would get the rival
// fenced, whereas a failover adopts that server, or leaves the choice to an operator.
func (in *Input) isResumeBlockedByRival() bool {
	rival := in.findRivalWithCommits()
	return rival != nil && !in.isLeaderBackWithMoreWAL(rival)
}

// isUndisturbedSwitchover reports whether the change replaces a healthy leader as planned. It then fences a rival.
func (in *Input) isUndisturbedSwitchover() bool {
	c := in.Decree.Change
	return c.Trigger == Switchover && in.Requests.Known && len(c.Rivals) == 0
}

// mayRivalReplaceTarget reports whether the chosen follower is unreachable, or is not known to have a pending request for
// its promotion. A rival's agent then does not fence it.
func (in *Input) mayRivalReplaceTarget() bool {
	n := in.nodeAt(in.Decree.Change.Target)
	if n == nil || !n.isReachable() {
		return true
	}
	pending := in.Requests.Run != 0 && !in.hasRestartedSinceRequest(n) || n.hasRunningHook() || in.hasPromoteHookSucceeded(n)
	return n.Follower && !pending && !in.isUndisturbedSwitchover()
}

// findRivalOfTarget returns the promoted rival that keeps the coordinator from asking the chosen follower, or nil.
func (in *Input) findRivalOfTarget() *Node {
	if n := in.nodeAt(in.Decree.Change.Target); n == nil || !n.isReachable() || !n.Follower || in.isUndisturbedSwitchover() {
		return nil
	}
	return in.findBlockingRival()
}

// findBlockingRival returns a promoted rival beside which no follower may be promoted, or nil.
func (in *Input) findBlockingRival() *Node {
	return cmp.Or(in.findPromotedRival(), in.findRivalWithCommits())
}

// A follower that reads a rival's history from the archive before its replay has passed the branch point makes that
// timeline its recovery target. If it is promoted beyond that point, it writes a wrong history, and can crash.

const rivalsHistoryProblem = "may have read the timeline history of a promoted server from the WAL archive"

func (in *Input) canReadRivalsHistory(n *Node) bool {
	return n.restores && in.hasRivalReplacedLeader()
}

// hasRivalReplacedLeader reports whether someone has promoted a server since the leader last wrote. No leader change
// records one that was declared dead in a maintenance window, or while the failover was postponed. The declaration
// may be old, so it counts only while the leader's end is known.
func (in *Input) hasRivalReplacedLeader() bool {
	c := in.Decree.Change
	return c != nil && len(c.Rivals) > 0 || slices.ContainsFunc(in.Dead, func(d Declaration) bool {
		end := in.findLeaderEnd()
		return end.LSN != 0 && d.RivalAt.Timeline == end.Timeline && d.RivalAt.LSN >= end.LSN
	})
}

// findLeaderEnd returns how far the proxies have seen the recorded or former leader write.
func (in *Input) findLeaderEnd() lsn.Position {
	c := in.Decree.Change
	if c == nil || in.Decree.Leader != "" {
		c = in.newLeaderChange(Failover, "")
	}
	end := lsn.Position{Timeline: c.Timeline, LSN: c.End}
	if leader := in.nodeAt(c.Old); leader != nil {
		end.LSN = max(end.LSN, leader.wroteOn(c.Timeline))
	}
	return end
}

// mayOldLeaderTargetRival reports whether n is the former leader, and may have begun its recovery with that target.
func (in *Input) mayOldLeaderTargetRival(n *Node) bool {
	return n.Address == in.Decree.Change.Old && in.canReadRivalsHistory(n) && in.hasUsableWAL(n)
}

const (
	asOwnStartRecipe = `as "Start the leader yourself" in docs/agent.md describes`
	ownStartCaveat   = ", but if it has an agent, only " + asOwnStartRecipe
)

// qualifyLeaderStart returns what to append to the advice to start the recorded or former leader. With its agent's
// standby.signal, that server would follow a rival's timeline from the archive.
func (in *Input) qualifyLeaderStart() string {
	if in.hasRivalReplacedLeader() || in.findBlockingRival() != nil {
		return ownStartCaveat
	}
	return ""
}

// adviseOnBlockingRival returns the commands that end a leader change which the rival blocks.
func (in *Input) adviseOnBlockingRival(rival *Node) string {
	keep := "to make it the leader and lose what it lacks, run lsnproxy server adopt " + rival.Address + " --accept-data-loss"
	switch {
	case in.hasConflictingHistory(rival) && rival.agentLed.timeline <= rival.Timeline: // else its health check is outdated
		keep = takeClusterBackAdvice
	case !in.isPromotedRival(rival):
		keep = "to make it the leader, " + seePromotionRecipe
	case !slices.ContainsFunc(in.Nodes, func(n Node) bool {
		return n.Address != rival.Address && !(n.isReachable() && isOnTimelineOf(&n, rival))
	}):
		return "every other node follows it, so the proxies' record may be outdated, or the nodes are a copy of the cluster; " + keep
	}
	without := fmt.Sprintf("to continue without %s and lose its commits, run lsnproxy server dead %[1]s", rival.Address)
	if slices.ContainsFunc(in.Nodes, func(n Node) bool {
		return n.Address != rival.Address && isOnTimelineOf(&n, rival) && n.Timeline > in.Decree.Timeline
	}) {
		without += ", but the followers that have reached its timeline cannot be promoted"
	}
	return in.adviseOnKeepingOldLeader(rival) + without + "; " + keep
}

// adviseOnKeepingOldLeader returns the first of the remedies for a blocking rival, or "" if the former leader cannot return.
func (in *Input) adviseOnKeepingOldLeader(rival *Node) string {
	old, c := in.findLatestLeader(), in.Decree.Change
	if old == nil || old.Dead || old.Address == rival.Address || c == nil || c.Phase != Fence || c.Restored != "" {
		return ""
	}
	purpose := fmt.Sprintf("to keep the commits of %s and lose those of %s, ", old.Address, rival.Address)
	switch {
	case !old.isReachable():
		return purpose + "start " + old.Address + ownStartCaveat + "; "
	case in.mayOldLeaderTargetRival(old):
		return purpose + "restart " + old.Address + " " + asOwnStartRecipe + "; "
	}
	return ""
}
