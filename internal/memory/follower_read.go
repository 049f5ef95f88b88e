package memory

import "github.com/lsnproxy/lsnproxy/topology"

// Sight is a session's last read on a follower since the session last used the leader. A follower
// may show a commit before the leader does, and LSNs do not reveal that. So before the session uses
// the leader again, the leader's snapshot must show everything that the follower showed.
type Sight struct {
	node int // NoNode if there was no such read
	at   topology.Instant

	// xmax is the xmax of the follower's snapshot after the read, or 0 if it was not queried. epoch
	// is the View's epoch at the time of that query.
	xmax, epoch uint64

	reads, previousReads int // follower reads since the session last used the leader, and in the series before that
}

// NoSight returns the value for a session that has not read on a follower.
func NoSight() Sight { return Sight{node: NoNode} }

// Saw records a read on a follower. xmax is the xmax of the follower's snapshot after the read, or
// 0 if it was not queried.
func (s *Sight) Saw(node int, at topology.Instant, xmax uint64) {
	*s = Sight{node: node, at: at, xmax: xmax, epoch: s.epoch, reads: s.reads + 1, previousReads: s.previousReads}
}

// Node returns the follower that served the read, or NoNode.
func (s *Sight) Node() int { return s.node }

// At returns the time at which the read ended.
func (s *Sight) At() topology.Instant { return s.at }

// Ripe reports whether the next follower read is likely to be the last before the session uses the
// leader, judging by the length of the previous series of reads. If so, it pays to query the
// follower's snapshot together with that read.
func (s *Sight) Ripe() bool { return s.reads+1 == s.previousReads }

// Ask records the View's epoch at the time that the follower's snapshot is queried.
func (s *Sight) Ask(epoch uint64) { s.epoch = epoch }

// Told reports whether the follower's snapshot after the read is known.
func (s *Sight) Told() bool { return s.xmax != 0 }

// Epoch returns the View's epoch at the time that the follower's snapshot was queried.
func (s *Sight) Epoch() uint64 { return s.epoch }

// Passed reports whether a snapshot of the leader in v's epoch shows everything that the follower
// showed. If v's snapshot does not, it calls leaderShows, which checks a newer one.
func (s *Sight) Passed(v *topology.View, leaderShows func(xmax, epoch uint64) bool) bool {
	return s.node != NoNode && s.xmax != 0 && s.epoch == v.Epoch && (v.Over.Passed(s.xmax) || leaderShows(s.xmax, v.Epoch))
}

// Overtaken records that the session continues on the leader, which now shows everything that the
// session read on followers.
func (s *Sight) Overtaken() {
	if s.node != NoNode {
		*s = Sight{node: NoNode, previousReads: s.reads}
	}
}
