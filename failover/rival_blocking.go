package failover

import (
	"fmt"
	"slices"
)

// While no server is the leader, a promoted rival may take the commits of direct clients. A leader change that it has
// blocked therefore waits for an operator's command, even if the rival crashes or its agent stops it.

// recordRivalIfBlocked returns a Step that adds a promoted rival to the leader change if next is blocked, or else next.
// It leaves out a rival that was made read-only beside the healthy leader.
func (in *Input) recordRivalIfBlocked(next Step) Step {
	c := *in.Decree.Change
	for i := range in.Nodes {
		if n := &in.Nodes[i]; next.Blocked && in.isPromotedRival(n) && !n.Fenced && !in.isServerAt(n, c.Target) && !slices.Contains(c.Rivals, n.Address) {
			c.Rivals = append(slices.Clone(c.Rivals), n.Address)
			return in.newLeaderRecordStep(next.Phase, "", in.Decree.Timeline, &c, "%s", in.describeRival(n))
		}
	}
	return next
}

// findRecordedRival returns a rival that has blocked this leader change, and has not been declared dead or rebuilt since, or nil.
func (in *Input) findRecordedRival() *Node {
	c := in.Decree.Change
	for _, address := range c.Rivals {
		if n := in.nodeAt(address); n != nil && !n.Dead && !(n.isReachable() && n.Timeline <= c.Timeline) {
			return n
		}
	}
	return nil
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
// A rival that is suspended does not answer, but may have accepted writes before.
func (in *Input) findRivalOfTarget() *Node {
	c := in.Decree.Change
	if n := in.nodeAt(c.Target); n == nil || !n.isReachable() || !n.Follower || in.isUndisturbedSwitchover() {
		return nil
	}
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if (in.isPromotedRival(n) || n.Agent && n.agentLeads > c.Timeline && !n.Dead) && !in.isServerAt(n, c.Target) {
			return n
		}
	}
	return in.findRecordedRival()
}

// adviseOnBlockingRival returns the commands that end a leader change which the rival blocks.
func (in *Input) adviseOnBlockingRival(rival *Node) string {
	keep := "to make it the leader and lose what it lacks, run lsnproxy server adopt " + rival.Address + " --accept-data-loss"
	switch {
	case in.hasConflictingHistory(rival):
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
	return without + "; " + keep
}
