package failover

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/topology"
)

// One server may be configured under several addresses, such as a host name and a virtual IP
// address, or a service and its pod. It must count once, or it would look like two competing
// leaders.

// isSameServer reports whether both nodes were the same server when they were last seen.
func (n *Node) isSameServer(o *Node) bool {
	return n.System == o.System && (n.Identity.isSameRun(o.Identity) || n.restartedFrom(o) || o.restartedFrom(n))
}

// restartedFrom reports whether n is the server of o after a restart that o has not shown, because
// o is unreachable.
func (n *Node) restartedFrom(o *Node) bool {
	return o.Failed != "" && o.Seen < n.Began && slices.Contains(n.Runs, o.Identity.Run)
}

// earlierRuns returns the new value of Runs for n, given the node's previous state. A restarted
// server counts as the same one if its address is unchanged and it has lost no WAL. If the node is
// now a different server, the result is nil.
func (n *Node) earlierRuns(was *Node) []int64 {
	switch {
	case n.Identity.isSameRun(was.Identity):
		return was.Runs
	case was.Identity.Run == 0 || n.System != was.System || n.Host != was.Host || n.Port != was.Port || n.Received < was.Received:
		return nil
	}
	const most = 8
	return append(slices.Clone(was.Runs[max(0, len(was.Runs)+1-most):]), was.Identity.Run)
}

// dedupNodes keeps one node for each server: the one that the decree names or else a reachable one.
// A node that the decree names is kept even if it is unreachable, next to a reachable alias.
func (d *Decree) dedupNodes(all []Node) []Node {
	named := func(n *Node) bool {
		return n.Address == d.Leader || d.Change != nil && (n.Address == d.Change.Old || n.Address == d.Change.Target)
	}
	// isPreferred reports whether o should replace n. first is true if o comes before n in the
	// list.
	isPreferred := func(o, n *Node, first bool) bool {
		switch {
		case named(o):
			return o.isReachable() || !n.isReachable()
		case o.isReachable() != n.isReachable():
			return o.isReachable()
		}
		return first
	}
	var kept []Node
	for i := range all {
		n, duplicate := &all[i], false
		for j := range all {
			duplicate = duplicate || j != i && all[j].isSameServer(n) && isPreferred(&all[j], n, j < i)
		}
		if named(n) || !duplicate {
			kept = append(kept, *n)
		}
	}
	return kept
}

// mayBeLeaderAlias reports whether n, a leader, may be the decreed leader under another address. A
// restart is seen through one address before the other. Until both have been checked since the
// restart, or Timeout has passed, they count as one server.
func (in *Input) mayBeLeaderAlias(n *Node) bool {
	leader := in.nodeAt(in.Decree.Leader)
	if leader == nil {
		return false
	}
	unclear := leader.Seen < n.Began || n.Seen < leader.Began
	return n.isSameServer(leader) || unclear && in.Now.Since(max(leader.Answered, n.Began)) < in.Timeout
}

// checkLeaderRenamed detects that the decreed leader is unreachable but responds under another
// address. It then returns a step that decrees that address, without a failover. After a restart,
// the decreed address first gets Timeout to respond again.
func (in *Input) checkLeaderRenamed() (Step, bool) {
	d, leader := &in.Decree, in.nodeAt(in.Decree.Leader)
	if leader == nil || leader.isReachable() || !in.isLeaderUnreachable() {
		return Step{}, false
	}
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if n == leader || !n.isReachable() || n.Follower || n.Timeline != d.Timeline || !n.isSameServer(leader) || in.Now.Since(n.Began) < in.Timeout {
			continue
		}
		c := d.Change
		if c != nil {
			changed := *c
			changed.Target, c = n.Address, &changed
		}
		return in.decreeStep(Steady, n.Address, n.Timeline, c, "the leader %s is now reachable as %s", leader.Address, n.Address), true
	}
	return Step{}, false
}

// runFirstSeen returns when the server was first seen since its latest start.
func (n *Node) runFirstSeen(was *Node) topology.Instant {
	if was.Seen != 0 && n.Identity.isSameRun(was.Identity) {
		return was.Began
	}
	return n.Seen
}
