package lagwatch

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// The leader's insert position covers every commit, and with them what open transactions have
// written. Followers get that only when something is flushed. Who asks for the commits alone need
// not wait for it:
//
//   - While the leader's snapshot stays the same no transaction has ended there. So the insert
//     position of the first sample with that snapshot still covers all that have.
//   - A follower may show a commit before it has ended on the leader (shown.go), but none that
//     the leader has not flushed.

// commitsAfter returns a position that covers every commit that anybody could know of when s, a
// sample of a leader, was begun. before is the node's sample before.
func (s *sample) commitsAfter(before *sample) lsn.LSN {
	switch {
	case !before.leader || before.watched != s.watched || before.at.Timeline != s.at.Timeline,
		before.snapshot.Xmax != s.snapshot.Xmax || !slices.Equal(before.snapshot.Running, s.snapshot.Running):
		return s.at.LSN
	case s.received <= before.commits:
		return before.commits
	case s.received%blockSize == 0: // perhaps in the middle of a record, where no replay ever stops
		return s.at.LSN
	}
	return min(s.received, s.at.LSN)
}
