package lagwatch

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// The leader's insert position covers every commit, and with them what open transactions have
// written. Followers get that only when something is flushed. Who asks for the commits alone need
// not wait for it:
//
//   - While the leader's snapshot stays the same no transaction has ended there. So the insert
//     position of the first sample with that snapshot still covers all that have.
//   - A follower may show a commit before it has ended on the leader (shown.go), but none that
//     the leader has not flushed.
//   - A nudge is flushed before it ends. If it counted like other transactions, each nudge would move the
//     position to unflushed WAL of an open transaction, and cause the next one.

// transactionID identifies a transaction of one server.
type transactionID struct {
	run int64
	xid uint64
}

// commitsLSN returns a position that covers every commit that anybody could know of when s, a
// sample of a leader, was begun. before is the node's sample before.
func (s *sample) commitsLSN(previous *sample) lsn.LSN {
	switch {
	case !previous.leader || previous.connOpenedAt != s.connOpenedAt || previous.position.Timeline != s.position.Timeline,
		s.hasNewlyEndedTransactions(&previous.snapshot):
		return s.position.LSN
	case s.received <= previous.commits:
		return previous.commits
	case s.received%blockSize == 0: // perhaps in the middle of a record, where no replay ever stops
		return s.position.LSN
	}
	return min(s.received, s.position.LSN)
}

// hasNewlyEndedTransactions reports whether a transaction other than the last nudge has ended since an earlier snapshot.
func (s *sample) hasNewlyEndedTransactions(previous *topology.Snapshot) bool {
	now := &s.snapshot
	if now.Xmax == previous.Xmax && slices.Equal(now.Running, previous.Running) {
		return false
	}
	nudge := s.lastNudge.xid
	if s.lastNudge.run != s.run || now.Xmax < previous.Xmax || !hasEnded(now, nudge) || hasEnded(previous, nudge) {
		return true
	}
	open := previous.Behind(now.Xmax, len(now.Running)+1)
	return !slices.Equal(slices.DeleteFunc(open, func(xid uint64) bool { return xid == nudge }), now.Running)
}

func hasEnded(s *topology.Snapshot, xid uint64) bool {
	return xid < s.Xmax && !slices.Contains(s.Running, xid)
}
