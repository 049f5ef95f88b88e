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
	return n.System == o.System && (n.Identity.hasSameStartTime(o.Identity) || n.isRestartOf(o) || o.isRestartOf(n))
}

// isRestartOf reports whether n and o are two addresses of one server that has restarted: n was
// checked after the restart, while o is unreachable and still holds the state from before it.
func (n *Node) isRestartOf(o *Node) bool {
	return o.Failed != "" && o.Seen < n.Began && n.Port == o.Port && slices.Contains(n.Runs, o.Identity.Run)
}

// earlierStartTimes returns the start times that n's server had before its restarts, given the
// node's previous state. A restarted server counts as the same server if its address is unchanged
// and it has lost no WAL. If the node is now a different server, the result is nil.
func (n *Node) earlierStartTimes(previous *Node) []int64 {
	switch {
	case n.Identity.hasSameStartTime(previous.Identity):
		return previous.Runs
	case previous.Identity.Run == 0 || n.System != previous.System || n.Host != previous.Host || n.Port != previous.Port || n.Received < previous.Received:
		return nil
	}
	const most = 8
	return append(slices.Clone(previous.Runs[max(0, len(previous.Runs)+1-most):]), previous.Identity.Run)
}

// dedupNodes keeps one node for each server that is configured under several addresses. It prefers
// the node that the leader record names, and then a reachable one. If the named node is
// unreachable, both it and a reachable alias are kept.
func (d *Decree) dedupNodes(all []Node) []Node {
	named := func(n *Node) bool {
		return n.Address == d.Leader || d.Change != nil && (n.Address == d.Change.Old || n.Address == d.Change.Target)
	}
	// isBetterPromotionCandidate reports whether node o should be kept instead of node n. The argument first is
	// true if o comes before n in the list.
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
		var aliases []string
		for j := range all {
			if o := &all[j]; j != i && o.isSameServer(n) {
				aliases, duplicate = append(aliases, o.Address), duplicate || isPreferred(o, n, j < i)
			}
		}
		if named(n) || !duplicate {
			kept = append(kept, *n)
			kept[len(kept)-1].aliases = aliases
		}
	}
	return kept
}

// listAddresses returns all configured addresses of the node's server.
func (n *Node) listAddresses() []string { return append([]string{n.Address}, n.aliases...) }

// mayBeLeaderAlias reports whether n, which acts as a leader, may be the recorded leader under
// another address. After a restart, one address shows the new start time before the other does. So
// the two count as one server until both have been checked since the restart, or Timeout has
// passed.
func (in *Input) mayBeLeaderAlias(n *Node) bool {
	leader := in.nodeAt(in.Decree.Leader)
	if leader == nil {
		return false
	}
	unclear := leader.Seen < n.Began || n.Seen < leader.Began
	return n.isSameServer(leader) || unclear && in.Now.Since(max(leader.Answered, n.Began)) < in.Timeout
}

// detectLeaderAddressChange detects that the leader is unreachable at its recorded address but responds
// under another one. It then returns a Step that records the other address, without a failover. If
// the server has restarted, the recorded address is first given Timeout to respond again.
func (in *Input) detectLeaderAddressChange() (Step, bool) {
	d, leader := &in.Decree, in.nodeAt(in.Decree.Leader)
	if leader == nil || leader.isReachable() || !in.isLeaderUnreachable() {
		return Step{}, false
	}
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if n == leader || !n.isReachable() || n.Follower || n.Timeline != d.Timeline || !n.isSameServer(leader) || in.Now.Since(n.Began) < in.Timeout {
			continue
		}
		return in.newLeaderAddressStep(n), true
	}
	return Step{}, false
}

// newLeaderAddressStep records the address of n, which is the same server as the recorded leader.
func (in *Input) newLeaderAddressStep(n *Node) Step {
	c := in.Decree.Change
	if c != nil {
		changed := *c
		changed.Target, c = n.Address, &changed
	}
	return in.newLeaderRecordStep(Steady, n.Address, n.Timeline, c, "the leader %s is now reachable as %s", in.Decree.Leader, n.Address)
}

// firstSeenSinceRestart returns when the server was first seen since its latest start.
func (n *Node) firstSeenSinceRestart(previous *Node) topology.Instant {
	if previous.Seen != 0 && n.Identity.hasSameStartTime(previous.Identity) {
		return previous.Began
	}
	return n.Seen
}
