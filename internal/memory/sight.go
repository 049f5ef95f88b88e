package memory

import "github.com/lsnproxy/lsnproxy/topology"

// Sight is the last read on a follower since the session was on the leader. A follower
// may show a commit before the leader does, and positions do not tell that: so before
// the session goes to the leader, that has to show what the follower had shown.
type Sight struct {
	node int // Nowhere if there was none
	at   topology.Instant

	// Where the follower's snapshot ended after it, in an epoch; 0 if that was not asked.
	xmax, epoch uint64

	reads, previousReads int // such reads since the session was on the leader, and before that
}

// NoSight is that of a session that has read on no follower.
func NoSight() Sight { return Sight{node: NoNode} }

// Saw notes a read on a follower. xmax is where its snapshot ended after it, if that was
// asked for behind the read (Ripe, Ask); else 0.
func (s *Sight) Saw(node int, at topology.Instant, xmax uint64) {
	*s = Sight{node: node, at: at, xmax: xmax, epoch: s.epoch, reads: s.reads + 1, previousReads: s.previousReads}
}

// Node returns the follower; Nowhere if there is none.
func (s *Sight) Node() int { return s.node }

// At returns when the read ended.
func (s *Sight) At() topology.Instant { return s.at }

// Ripe reports whether the next read on a follower is likely to be the last before the
// session goes to the leader: as many came before it the last time. Then it is worth
// asking for the follower's snapshot behind it.
func (s *Sight) Ripe() bool { return s.reads+1 == s.previousReads }

// Ask notes the epoch in which that is asked.
func (s *Sight) Ask(epoch uint64) { s.epoch = epoch }

// Told reports whether it was, and Epoch in which one.
func (s *Sight) Told() bool { return s.xmax != 0 }

// Epoch is that in which the follower's snapshot was asked for.
func (s *Sight) Epoch() uint64 { return s.epoch }

// Passed reports whether a snapshot of the leader in the epoch of v shows all that the
// follower did. over asks a newer one than that of v.
func (s *Sight) Passed(v *topology.View, leaderShows func(xmax, epoch uint64) bool) bool {
	return s.node != NoNode && s.xmax != 0 && s.epoch == v.Epoch && (v.Over.Passed(s.xmax) || leaderShows(s.xmax, v.Epoch))
}

// Overtaken notes that the session goes on on the leader, which shows all it has seen.
func (s *Sight) Overtaken() {
	if s.node != NoNode {
		*s = Sight{node: NoNode, previousReads: s.reads}
	}
}
