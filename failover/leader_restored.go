package failover

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/topology"
)

// A leader that was restored from a backup reuses LSNs, so its own WAL soon hides the restore. The
// evidence is therefore stored with the leader change, and only an operator's command overrules it.
// A server that stops answering proves nothing.

// RestoreEvidence says how the proxies know that a former leader was restored.
type RestoreEvidence string

const (
	restoreSeen RestoreEvidence = "seen" // a proxy has seen it with more WAL
	// Its followers have more WAL. That WAL may be another server's, or have been given up on purpose.
	restoreDisputed RestoreEvidence = "disputed"
)

// seemsRestored is like isBehindItsFollowers, except for a leader that has had a follower. It is then the
// followers that have replayed other WAL.
func (in *Input) seemsRestored(leader *Node, certain bool) bool {
	return !leader.Followed && in.isBehindItsFollowers(leader, certain)
}

// isBehindItsFollowers reports whether all followers of a leader have replayed more of its timeline
// than it has, or another timeline with its number. A single one proves nothing: it may have written
// that WAL itself. If certain is set, they must have been seen with that WAL before the leader's latest
// health check began.
func (in *Input) isBehindItsFollowers(leader *Node, certain bool) bool {
	ahead := 0
	for i := range in.Nodes {
		switch n := &in.Nodes[i]; {
		case !n.isReachable() || !n.Follower || n.System != leader.System || n.Timeline != leader.Timeline:
		case n.History.ConflictsWith(leader.History):
			ahead++
		case n.Replayed <= max(leader.Received, leader.Replayed): // a segment switch is replayed before its padding is flushed
			return false
		case !certain, n.Calm != 0 && leader.Seen > n.Calm+topology.Instant(in.Timeout/3):
			ahead++
		}
	}
	return leader.isReachable() && !leader.Follower && ahead >= 2
}

// findLateRestoreEvidence applies to a former leader that returns during its failover. If this proxy has never
// seen it lead, and the followers have another timeline with its number, either side may have been restored.
func (in *Input) findLateRestoreEvidence() RestoreEvidence {
	c := in.Decree.Change
	old := in.nodeAt(c.Old)
	hasFollower := func(conflicting bool) bool {
		return slices.ContainsFunc(in.Nodes, func(n Node) bool {
			return n.Address != old.Address && in.isNowFollower(&n) && n.Timeline == old.Timeline && n.History.ConflictsWith(old.History) == conflicting
		})
	}
	switch {
	case c.Restored != "": // the change has its evidence already
	case old == nil || !old.isReachable() || !in.inCluster(old) || old.Timeline != c.Timeline:
	case old.Regressed, old.History.ConflictsWith(old.ledHistory):
		return restoreSeen
	case old.Follower && old.Led == 0 && hasFollower(true) && !hasFollower(false):
		return restoreDisputed
	}
	return ""
}

// holdsRestoreAgainst reports whether the current failover may not keep its former leader. Declaring all other servers
// dead ends only a dispute. A leader that was seen to lose WAL has since written other WAL at the same LSNs, so even a
// new timeline would make the tokens of lost writes look valid.
func (in *Input) holdsRestoreAgainst(old *Node) bool {
	evidence := in.Decree.Change.Restored
	return evidence == restoreSeen || evidence != "" && in.hasNodeBesides(old)
}

// isOldLeaderDisputed reports whether the proxies wait for an operator to declare one side of a dispute dead.
func (in *Input) isOldLeaderDisputed() bool {
	c := in.Decree.Change
	if c == nil || c.Restored != restoreDisputed {
		return false
	}
	old := in.nodeAt(c.Old)
	return old != nil && !old.Dead && in.hasNodeBesides(old)
}

// isRestoredOldLeader reports whether n is the restored leader that the current failover must replace.
func (in *Input) isRestoredOldLeader(n *Node) bool {
	c := in.Decree.Change
	return in.Decree.Leader == "" && c != nil && c.Restored == restoreSeen && in.isServerAt(n, c.Old)
}

// isRestoredFollower reports whether n is a restored leader that has since restarted as a follower.
func (in *Input) isRestoredFollower(n *Node) bool {
	c := in.Decree.Change
	return n.Follower && (n.Regressed || c != nil && n.Address == c.Old && n.Timeline == c.Timeline && in.holdsRestoreAgainst(n))
}

// wasAheadOfLeader reports whether a follower and the former leader had different WAL, and nothing shows
// which of them is right. Such a follower is neither promoted nor passed over for one that has less.
func (in *Input) wasAheadOfLeader(n *Node) bool {
	return in.Decree.Change.Restored == "" && (n.WasAhead || in.isAloneAheadOfOldLeader(n))
}

// isAloneAheadOfOldLeader finds what a proxy that has restarted cannot remember. The former leader has come back as a
// follower and has read all its WAL, and n has replayed more of it, while another follower has not.
func (in *Input) isAloneAheadOfOldLeader(n *Node) bool {
	c := in.Decree.Change
	old := in.nodeAt(c.Old)
	follows := func(o *Node) bool { return in.isNowFollower(o) && !o.Unread && o.Timeline == c.Timeline }
	if old == nil || c.End != 0 || old.Identity.Mark != c.Sync.Identity.Mark { // a proxy has watched it, or it was rebuilt
		return false
	}
	return follows(old) && n.Timeline == c.Timeline && n.Replayed > old.Received &&
		slices.ContainsFunc(in.Nodes, func(o Node) bool { return !in.isServerAt(&o, c.Old) && follows(&o) && o.Replayed <= old.Received })
}

// hasNodeBesides reports whether another server may belong to the cluster, and is not declared dead.
func (in *Input) hasNodeBesides(server *Node) bool {
	return slices.ContainsFunc(in.Nodes, func(n Node) bool {
		return !n.Dead && n.Address != server.Address && (n.Seen == 0 || in.inCluster(&n))
	})
}
