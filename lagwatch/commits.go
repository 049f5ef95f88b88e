package lagwatch

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// The leader's insert LSN covers every commit, but also the WAL of open transactions, which
// followers receive only after a flush. A read that needs only the commits can use a lower LSN, by
// these rules:
//
//   - While the leader's snapshot is unchanged, no transaction has ended there. So the insert LSN
//     of the first health check that saw this snapshot still covers all ended transactions.
//   - A commit can be visible on a follower before its transaction has ended on the leader (see
//     visibility.go), but only after the leader has flushed it.
//   - The watcher's own transaction that forces a WAL flush is ignored; it is flushed before it
//     ends. Otherwise each forced flush would move the LSN to the unflushed WAL of an open
//     transaction, and so cause another forced flush.

// transactionID identifies a transaction by the server's start time (topology.Node.Run) and the
// xid.
type transactionID struct {
	run int64
	xid uint64
}

// latestCommitLSN returns an LSN that covers every commit that any client could have known of when this
// sample of the leader began. The argument is the same node's preceding sample.
func (s *sample) latestCommitLSN(previous *sample) lsn.LSN {
	switch {
	case !previous.leader || previous.connOpenedAt != s.connOpenedAt || previous.position.Timeline != s.position.Timeline,
		s.hasTransactionEndedSince(&previous.snapshot):
		return s.position.LSN
	case s.received <= previous.commits:
		return previous.commits
	case s.received%blockSize == 0: // an LSN at a page boundary may be in the middle of a record, and replay never stops there
		return s.position.LSN
	}
	return min(s.received, s.position.LSN)
}

// hasTransactionEndedSince reports whether a transaction has ended between the previous snapshot
// and this sample's snapshot. The watcher's own last transaction to force a WAL flush does not
// count.
func (s *sample) hasTransactionEndedSince(previous *topology.Snapshot) bool {
	now := &s.snapshot
	if now.Xmax == previous.Xmax && slices.Equal(now.Running, previous.Running) {
		return false
	}
	nudge := s.lastNudge.xid
	if s.lastNudge.run != s.run || now.Xmax < previous.Xmax || !hasTransactionEnded(now, nudge) || hasTransactionEnded(previous, nudge) {
		return true
	}
	open := previous.Behind(now.Xmax, len(now.Running)+1)
	return !slices.Equal(slices.DeleteFunc(open, func(xid uint64) bool { return xid == nudge }), now.Running)
}

// hasTransactionEnded reports whether transaction xid has committed or aborted according to snapshot s.
func hasTransactionEnded(s *topology.Snapshot, xid uint64) bool {
	return xid < s.Xmax && !slices.Contains(s.Running, xid)
}
