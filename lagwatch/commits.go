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

// transaction identifies a transaction of one server.
type transaction struct {
	run int64
	xid uint64
}

// commitsAfter returns a position that covers every commit that anybody could know of when s, a
// sample of a leader, was begun. before is the node's sample before.
func (s *sample) commitsAfter(before *sample) lsn.LSN {
	switch {
	case !before.leader || before.watched != s.watched || before.at.Timeline != s.at.Timeline,
		s.endedTransactions(&before.snapshot):
		return s.at.LSN
	case s.received <= before.commits:
		return before.commits
	case s.received%blockSize == 0: // perhaps in the middle of a record, where no replay ever stops
		return s.at.LSN
	}
	return min(s.received, s.at.LSN)
}

// endedTransactions reports whether a transaction other than the last nudge has ended since an earlier snapshot.
func (s *sample) endedTransactions(before *topology.Snapshot) bool {
	now := &s.snapshot
	if now.Xmax == before.Xmax && slices.Equal(now.Running, before.Running) {
		return false
	}
	nudge := s.lastNudge.xid
	if s.lastNudge.run != s.run || now.Xmax < before.Xmax || !hasEnded(now, nudge) || hasEnded(before, nudge) {
		return true
	}
	open := before.Behind(now.Xmax, len(now.Running)+1)
	return !slices.Equal(slices.DeleteFunc(open, func(xid uint64) bool { return xid == nudge }), now.Running)
}

func hasEnded(s *topology.Snapshot, xid uint64) bool {
	return xid < s.Xmax && !slices.Contains(s.Running, xid)
}
