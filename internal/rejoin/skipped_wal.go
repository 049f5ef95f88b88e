package rejoin

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"slices"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// Until its first checkpoint, a promoted server keeps the minimum recovery point of its promotion. If it crashes and
// starts with standby.signal, PostgreSQL can follow a later timeline without replaying the server's own WAL, although
// the data files hold some of those changes. Only a base backup removes them afterwards.

var (
	errMaySkipOwnWAL = errors.New("it crashed before its first checkpoint as the leader, and would show wrong rows unless it is rejoined first")
	errSkippedOwnWAL = errors.New("the server has started without a checkpoint of its own timeline, and may not have undone its last changes")
)

// PromotionRecord is the part of an agent's standby.signal that a rejoin reads.
type PromotionRecord struct {
	// NoCheckpointOn is the timeline that the server leads, until it has a checkpoint on it. Then it is 0.
	NoCheckpointOn uint32 `json:"no_checkpoint_on,omitempty"`
}

// SkipVerdict says whether a former leader without a checkpoint has skipped its own WAL.
type SkipVerdict int

// The verdicts of CheckSkippedWAL.
const (
	MayHaveSkipped SkipVerdict = iota // its tables may hold changes that its WAL does not show
	HasNotFollowed                    // it is still on its own timeline, or has no PromotionRecord
	CannotSkip                        // it has a checkpoint after all, or the later timeline has all its WAL
)

// CheckSkippedWAL changes nothing. The server may be running.
func (r *Rejoin) CheckSkippedWAL(ctx context.Context) (SkipVerdict, error) {
	r.setDefaults()
	j, d, err := r.readTimelines(ctx)
	if err != nil {
		return MayHaveSkipped, err
	}
	j.hasArchive = true
	if j.judgeSkippedWAL(d) == MayHaveSkipped && j.findConfig(ctx) == nil { // otherwise the setting does not matter, or is unknown
		command, err := j.readSetting(ctx, "restore_command")
		j.hasArchive = command != "" || err != nil
	}
	return j.judgeSkippedWAL(d), nil
}

// HasNoWALToSkip reports whether a stopped server is still on the given timeline, and has written nothing after
// branch. Once it has followed the next timeline, its files may no longer show that.
func (r *Rejoin) HasNoWALToSkip(ctx context.Context, timeline uint32, branch lsn.LSN) bool {
	r.setDefaults()
	j, d, _ := r.findEndOfTimeline(ctx, timeline) // an error proves nothing
	if j == nil {
		return false
	}
	j.hasArchive = true // the safe assumption
	return d.last.end <= branch && !j.mayBeShorterCopy(d.history, uint64(d.last.end))
}

func (h *localServer) readPromotionRecord() (record PromotionRecord) {
	text, _ := os.ReadFile(h.path("standby.signal")) // only an agent's file has the record
	_ = json.Unmarshal(text, &record)
	return record
}

func (j *job) judgeSkippedWAL(d divergence) SkipVerdict {
	promotion := j.readPromotionRecord()
	i := slices.IndexFunc(d.history, func(s timelineSpan) bool { return s.id == promotion.NoCheckpointOn })
	switch {
	case d.control.checkpointTimeline == promotion.NoCheckpointOn: // the agent did not see it, as in a shutdown
		return CannotSkip
	case i < 0:
		return HasNotFollowed
	case i == len(d.history)-1:
		if d.last.end != 0 && d.last.end <= d.branch && j.mayBeShorterCopy(d.history, uint64(d.last.end)) { // only a rejoin knows both
			return MayHaveSkipped
		}
		return HasNotFollowed
	}
	own := slices.Clone(d.history[:i+1])
	own[i].end = noEnd
	wal, closeWAL := j.openLocalWAL(own)
	defer closeWAL()
	branch := uint64(d.history[i].end)
	if !j.mayBeShorterCopy(own, branch) && wal.isEmptyFrom(branch) {
		return CannotSkip
	}
	return MayHaveSkipped
}

// mayBeShorterCopy reports whether restore_command may have replaced the segment with the given position by a follower's copy,
// which ends at the branch point. PostgreSQL gives a restored segment an archive status, which an unfinished one lacks.
func (j *job) mayBeShorterCopy(h history, position uint64) bool {
	return j.hasArchive && !j.isUnmarked(h.segmentName(position/j.segmentSize, j.segmentSize))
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
