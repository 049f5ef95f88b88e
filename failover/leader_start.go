package failover

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/topology"
)

// oldLeaderStartTimeouts is how many times Timeout a failover waits for an agent to start the former leader.
const oldLeaderStartTimeouts = 10

// planWaitForOldLeader returns a Step if the former leader may only be slower to start than its followers, as
// after a restart of all hosts. It may have the only copy of commits and logical slots, and if no proxy has seen
// its WAL, MaxLost would not limit the loss. The failover may have begun during the shutdown. It also waits
// for a leader that a switchover has shut down, if its followers lack WAL.
func (in *Input) planWaitForOldLeader() (Step, bool) {
	c := in.Decree.Change
	old := in.nodeAt(c.Old)
	if c.Restored != "" || old == nil || old.Dead {
		return Step{}, false
	}
	if old.isReachable() {
		return Step{Phase: Measure, Node: c.Old, Why: c.Old + " has just started, and the other proxies may not have checked it since"},
			c.Stall == "" && in.mayStillLead(old) && in.Now.Since(max(old.Began, old.LedSince)) < in.Timeout
	}
	var first topology.Instant // since when a candidate has run
	for i := range in.Nodes {
		if n := &in.Nodes[i]; in.isPromotable(n) && (first == 0 || n.Began < first) {
			first = n.Began
		}
	}
	switch {
	case c.End != 0 && first <= old.Seen && !in.wouldLoseWALOfShutDownLeader():
		return Step{}, false
	case in.Maintenance: // its agent starts nothing
		return Step{Phase: Maintained, Node: c.Old, Why: c.Old + " may have more WAL than its followers: start it, or end the maintenance window"}, true
	case c.End == 0 && !in.Sync && old.stuckAt != 0 && in.Now.Since(old.stuckAt) < oldLeaderStartTimeouts*in.Timeout:
		// Nothing would limit the loss. The wait outlasts the report, which ends when the server or its agent restarts.
		why := c.Old + " may have more WAL than its followers, but answers no health check until it starts as the leader"
		return Step{Phase: Choose, Node: c.Old, Blocked: true, Why: why}, true
	case old.Agent || c.WasShutDown: // it had an agent a moment ago
		return Step{Phase: Measure, Node: c.Old, Why: "waiting for the agent of " + c.Old + " to start it, because it may have more WAL than its followers"},
			in.Now.Since(max(first, in.Since, in.windowSeen)) < oldLeaderStartTimeouts*in.Timeout
	}
	// No agent may have reported yet, so this applies without agents too.
	return Step{Phase: Measure, Node: c.Old, Why: "waiting for " + c.Old + " to start"}, first != 0 && in.Now.Since(first) < in.Timeout
}

// wouldLoseWALOfShutDownLeader reports whether a promotion now would lose WAL of a leader that a switchover has
// shut down. MaxLost is for a leader that has failed.
func (in *Input) wouldLoseWALOfShutDownLeader() bool {
	source := in.findCatchUpSource()
	return in.Decree.Change.WasShutDown && source != nil && source.Received < in.oldLeaderEndLSN()
}

// planKeepSilentLeader returns a Step if the former leader may only be cut off from the proxies. A failover can
// begin while they reach no follower either, and then has no evidence that the leader has failed. This comes
// before the followers are detached, because the leader's commits would then reach none of them.
func (in *Input) planKeepSilentLeader() (Step, bool) {
	old := in.findSilentLeader()
	if old == nil {
		return Step{}, false
	}
	if in.canKeepUnreached(old) {
		if old.awaitsFirstHealthCheck() { // it may run as a follower, from which the others stream
			return Step{Phase: Measure, Node: old.Address, Why: "waiting for a health check of " + old.Address}, true
		}
		if s, ok := in.planKeepLeaderInContact(old); ok { // the failover must not wait instead: what it has recorded would become outdated
			return in.restoreOldLeader(s.Why), true
		}
		for i := range in.Nodes {
			// Its next check hangs, as when the proxy has lost all servers, and will end within Timeout.
			if n := &in.Nodes[i]; n.isReachable() && n.Streaming && n.Seen < in.Since && in.Now.Since(n.Seen) > in.Timeout/3 {
				return Step{Phase: Measure, Node: n.Address, Why: "waiting for a health check of " + n.Address}, true
			}
		}
	}
	// The old leader may answer this proxy already, but a majority of the voters must reach it.
	return Step{Phase: Measure, Node: old.Address, Why: "waiting for " + old.Address + ", which may return with its followers"}, in.haveCandidatesJustReturned()
}

// findSilentLeader returns the former leader if nothing but its silence speaks against it, or else nil.
func (in *Input) findSilentLeader() *Node {
	c := in.Decree.Change
	if old := in.nodeAt(c.Old); c.Restored == "" && c.Stall == "" && old != nil && !old.Dead && !old.Follower {
		return old
	}
	return nil
}

// canKeepUnreached reports whether the failover can be abandoned without a connection to the former leader. A switchover
// or an earlier target may have fenced it, and a follower may be detached. Undoing either needs that connection. Beside
// a rival that has blocked the failover, a follower's messages are too weak a proof.
func (in *Input) canKeepUnreached(old *Node) bool {
	c := in.Decree.Change
	isDetached := func(n Node) bool { // a single proxy's epochs begin again when it restarts
		return n.Follower && n.Quieted && (n.QuietedIn == in.Decree.Epoch || n.isReachable())
	}
	return c.Want == "" && c.Covered == 0 && len(c.Rivals) == 0 && !old.Fenced && !slices.ContainsFunc(in.Nodes, isDetached) &&
		!old.isStartingOrStopping() && (!old.isReachable() || in.mayStillLead(old)) // it is reachable until a check that hangs has timed out
}

// isTooEarlyToDetach reports whether detaching a follower would only prevent keeping the former leader, because
// none can be promoted. One that has yet to read its WAL, or to end a recovery conflict, may become promotable.
// If the leader's port is closed, a restored copy could start there and overwrite the followers' WAL, which is worse.
func (in *Input) isTooEarlyToDetach() bool {
	old := in.findSilentLeader()
	return old != nil && old.Down == 0 && in.canKeepUnreached(old) && !slices.ContainsFunc(in.Nodes, func(n Node) bool {
		n.Unread = false
		return in.isPromotable(&n) || n.hasEndableConflict()
	})
}

// haveCandidatesJustReturned reports whether the failover has lacked a candidate until a moment ago. When a network
// is repaired, it is chance which server answers first.
func (in *Input) haveCandidatesJustReturned() (found bool) {
	for i := range in.Nodes {
		if n := &in.Nodes[i]; in.isPromotable(n) {
			if n.Recovered == 0 || in.Now.Since(n.Recovered) >= in.Timeout {
				return false
			}
			found = true
		}
	}
	return found
}

// mayStartAfterWindow reports whether a maintenance window has kept the leader's agent from starting it until a moment ago.
func (in *Input) mayStartAfterWindow(leader *Node) bool {
	justEnded := !in.Maintenance && in.windowSeen != 0 && in.Now.Since(in.windowSeen) < in.Timeout
	return justEnded && leader.Agent && !leader.isReachable() && in.findRivalWithCommits() == nil
}
