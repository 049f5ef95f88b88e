package failover

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/topology"
)

// One server may be among the nodes under several names: a host's and a virtual address, a
// service's and its pods'. It counts once, or it would dispute its own lead.

// isSameServer reports whether both nodes were one server when they were seen last.
func (n *Node) isSameServer(o *Node) bool {
	return n.System == o.System && (n.Identity.isSameRun(o.Identity) || n.restartedFrom(o) || o.restartedFrom(n))
}

// restartedFrom reports whether both were one server until a restart that only n has shown, because o does not answer
// any more.
func (n *Node) restartedFrom(o *Node) bool {
	return o.Failed != "" && o.Seen < n.Began && slices.Contains(n.Runs, o.Identity.Run)
}

// earlierRuns are the earlier ones of the server that n shows and was has shown. It is the same after a restart if it is
// where it was, and has the log that it had. So a name that has come to lead to another server has none.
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

// dedupNodes leaves of each server one name: what the decree calls it, if it does, or else one that
// answers. A name of the decree's that leads nowhere stays beside one that answers.
func (d *Decree) dedupNodes(all []Node) []Node {
	named := func(n *Node) bool {
		return n.Address == d.Leader || d.Change != nil && (n.Address == d.Change.Old || n.Address == d.Change.Target)
	}
	// before reports whether o, which stands before n or behind it, is to be shown in its place.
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

// mayBeLeaderAlias reports whether n, which leads, may be the decreed leader under another name. A restart shows by
// one name before it does by the other: as long as one of them has not been looked at since, and has
// answered or may yet answer in time, they are taken for one.
func (in *Input) mayBeLeaderAlias(n *Node) bool {
	leader := in.node(in.Decree.Leader)
	if leader == nil {
		return false
	}
	unclear := leader.Seen < n.Began || n.Seen < leader.Began
	return n.isSameServer(leader) || unclear && in.Now.Since(max(leader.Answered, n.Began)) < in.Timeout
}

// checkLeaderRenamed finds that the decreed leader, which would count as lost, answers by another of its names. It
// goes on to lead by that: no other server is concerned. After a restart the decreed name has time to show it, too.
func (in *Input) checkLeaderRenamed() (Step, bool) {
	d, leader := &in.Decree, in.node(in.Decree.Leader)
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
		return in.decreeStep(Steady, n.Address, n.Timeline, c, "%s answers as %s", leader.Address, n.Address), true
	}
	return Step{}, false
}

// runFirstSeen is since when a server has been seen in the run that n shows.
func (n *Node) runFirstSeen(was *Node) topology.Instant {
	if was.Seen != 0 && n.Identity.isSameRun(was.Identity) {
		return was.Began
	}
	return n.Seen
}
