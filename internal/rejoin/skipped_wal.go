package rejoin

import (
	"context"
	"errors"
	"slices"
)

// Until its first checkpoint, a promoted server keeps the minimum recovery point of its promotion. If it crashes and
// starts with standby.signal, PostgreSQL can follow a later timeline without replaying the server's own WAL, although
// the data files hold some of those changes. Only a base backup removes them afterwards.

var (
	errMaySkipOwnWAL = errors.New("it crashed before its first checkpoint as the leader, and would show wrong rows unless it is rejoined first")
	errSkippedOwnWAL = errors.New("the server has followed a later timeline without undoing its own last changes")
)

// HasSkippedOwnWAL reports whether the former leader of LedTimeline has followed a later timeline, which branches off
// before the end of its own WAL. The server may be running.
func (r *Rejoin) HasSkippedOwnWAL(ctx context.Context) (bool, error) {
	r.setDefaults()
	j, d, err := r.readTimelines(ctx)
	return err == nil && j.hasSkippedOwnWAL(d.history), err
}

// hasSkippedOwnWAL cannot tell once the server has removed the segment with the branch point.
func (j *job) hasSkippedOwnWAL(h history) bool {
	i := slices.IndexFunc(h, func(s timelineSpan) bool { return s.id == j.LedTimeline })
	if i < 0 || h[i].id == h.current() {
		return false
	}
	own := slices.Clone(h[:i+1])
	own[i].end = noEnd
	wal, closeWAL := j.openLocalWAL(own)
	defer closeWAL()
	_, err := wal.readRecord(h[i].end)
	return err == nil
}
