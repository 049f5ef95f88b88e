package memory

import "github.com/lsnproxy/lsnproxy/topology"

// FollowerRead is a session's last read on a follower since the session last used the leader. A follower
// may show a commit before the leader does, and LSNs do not reveal that. So before the session uses
// the leader again, the leader's snapshot must show everything that the follower showed.
type FollowerRead struct {
	node int // NoNode if there was no such read
	at   topology.Instant

	// xmax is the xmax of the follower's snapshot after the read, or 0 if it was not queried. epoch
	// is the leader epoch at that time, a number that increases with each change of leader.
	xmax, epoch uint64

	// reads counts the follower reads since the session last used the leader. previousReads is the
	// count that was reached before that use of the leader.
	reads, previousReads int
}

// NewFollowerRead returns the value for a session that has not read on a follower.
func NewFollowerRead() FollowerRead { return FollowerRead{node: NoNode} }

// Record records a read on a follower. xmax is the xmax of the follower's snapshot after the read, or
// 0 if it was not queried.
func (s *FollowerRead) Record(node int, at topology.Instant, xmax uint64) {
	*s = FollowerRead{node: node, at: at, xmax: xmax, epoch: s.epoch, reads: s.reads + 1, previousReads: s.previousReads}
}

// Node returns the follower that served the read, or NoNode.
func (s *FollowerRead) Node() int { return s.node }

// At returns the time at which the read ended.
func (s *FollowerRead) At() topology.Instant { return s.at }

// IsNextReadLikelyLast reports whether the next follower read is likely to be the last before the session uses the
// leader, judging by the length of the previous series of reads. If so, it pays to query the
// follower's snapshot together with that read.
func (s *FollowerRead) IsNextReadLikelyLast() bool { return s.reads+1 == s.previousReads }

// RecordSnapshotEpoch records the leader epoch, a number that increases with each change of leader,
// at the time that the follower's snapshot is queried.
func (s *FollowerRead) RecordSnapshotEpoch(epoch uint64) { s.epoch = epoch }

// HasSnapshot reports whether the follower's snapshot after the read is known.
func (s *FollowerRead) HasSnapshot() bool { return s.xmax != 0 }

// Epoch returns the leader epoch, a number that increases with each change of leader, from when the
// follower's snapshot was queried.
func (s *FollowerRead) Epoch() uint64 { return s.epoch }

// IsVisibleOnLeader reports whether every commit that the session saw on the follower is also
// visible on the leader. It first checks the leader's snapshot stored in v. If that snapshot is too
// old, it calls leaderShows to check a newer one.
func (s *FollowerRead) IsVisibleOnLeader(v *topology.View, leaderShows func(xmax, epoch uint64) bool) bool {
	return s.node != NoNode && s.xmax != 0 && s.epoch == v.Epoch && (v.Over.Passed(s.xmax) || leaderShows(s.xmax, v.Epoch))
}

// RecordReturnToLeader records that the session continues on the leader, which now shows everything that the
// session read on followers.
func (s *FollowerRead) RecordReturnToLeader() {
	if s.node != NoNode {
		*s = FollowerRead{node: NoNode, previousReads: s.reads}
	}
}
