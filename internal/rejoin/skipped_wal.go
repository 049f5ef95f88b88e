package rejoin

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"slices"
)

// Until its first checkpoint, a promoted server keeps the minimum recovery point of its promotion. If it crashes and
// starts with standby.signal, PostgreSQL can follow a later timeline without replaying the server's own WAL, although
// the data files hold some of those changes. Only a base backup removes them afterwards.

var (
	errMaySkipOwnWAL = errors.New("it crashed before its first checkpoint as the leader, and would show wrong rows unless it is rejoined first")
	errSkippedOwnWAL = errors.New("the server has followed a later timeline, and may not have undone its own last changes")
)

// PromotionRecord is the part of an agent's standby.signal that a rejoin reads.
type PromotionRecord struct {
	// NoCheckpointOn is the timeline that the server leads, until it has a checkpoint on it. Then it is 0.
	NoCheckpointOn uint32 `json:"no_checkpoint_on,omitempty"`
}

// MayHaveSkippedOwnWAL reports whether a former leader without a checkpoint has followed a later timeline, which may
// branch off before the end of its own WAL. The server may be running.
func (r *Rejoin) MayHaveSkippedOwnWAL(ctx context.Context) (bool, error) {
	r.setDefaults()
	j, d, err := r.readTimelines(ctx)
	return err == nil && j.mayHaveSkippedOwnWAL(d.history), err
}

func (j *job) mayHaveSkippedOwnWAL(h history) bool {
	var promotion PromotionRecord
	text, _ := os.ReadFile(j.path("standby.signal")) // only an agent's file has the record
	_ = json.Unmarshal(text, &promotion)
	i := slices.IndexFunc(h, func(s timelineSpan) bool { return s.id == promotion.NoCheckpointOn })
	if i < 0 || h[i].id == h.current() {
		return false
	}
	own, branch := slices.Clone(h[:i+1]), h[i].end
	own[i].end = noEnd
	wal, closeWAL := j.openLocalWAL(own)
	defer closeWAL()
	return !wal.isEmptyFrom(uint64(branch))
}

// isEmptyFrom reports whether the segment with the given position exists, and has no WAL from there on. The lack of a
// whole record proves nothing: PostgreSQL removes the later segments when it follows the next timeline.
func (w *walReader) isEmptyFrom(position uint64) bool {
	if w.loadPage(position/w.segmentSize*w.segmentSize) != nil {
		return false
	}
	err := w.loadPage(position)
	if offset := position % w.pageSize; offset != 0 {
		return err == nil && slices.Max(w.page[offset:]) == 0
	}
	return errors.Is(err, errNoRecord)
}
