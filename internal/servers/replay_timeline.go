package servers

import (
	"strconv"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// ReplayTimeline finds the timeline of a follower's replay LSN, for the life of one connection. SQL shows only
// the timelines of the WAL receiver and of the latest restartpoint, and either can be another one:
//
//   - Without a receiver, the WAL archive can lead the follower onto a newer timeline.
//   - A follower that has replayed past the start of a timeline can still receive it, but never replays it.
type ReplayTimeline struct {
	known    lsn.Position // the latest result of IDENTIFY_SYSTEM, and the replay LSN before that
	diverged bool         // that position is not in the history of the timeline that the follower received
	failedAt time.Time
	retry    time.Duration // the time to wait after that failure
}

// ReplicationQuery runs a replication command, and returns the second column of its result.
type ReplicationQuery func(command string) (string, error)

// maxReplayRetryDelay is long, because a lasting failure is usually a missing privilege, which the server logs.
const maxReplayRetryDelay = time.Minute

// Correct returns the timeline of the replay LSN in reported, whose own timeline comes from SQL. It is lower
// only if the follower has diverged. If the follower refuses the commands, it is the reported one.
func (r *ReplayTimeline) Correct(reported lsn.Position, streaming bool, query ReplicationQuery) uint32 {
	r.diverged = r.diverged && !(streaming && reported.Timeline <= r.known.Timeline)
	due := reported.LSN != r.known.LSN
	if streaming && !r.diverged { // the usual case, so a follower that keeps refusing is not asked forever
		due = reported.Timeline > max(r.known.Timeline, 1) && r.retry < maxReplayRetryDelay
	}
	switch {
	case !due || time.Since(r.failedAt) < r.retry:
	case r.update(reported, query):
		r.retry = 0
	default:
		r.failedAt, r.retry = time.Now(), min(4*r.retry+50*time.Millisecond, maxReplayRetryDelay)
	}
	if r.diverged {
		return r.known.Timeline
	}
	return max(reported.Timeline, r.known.Timeline)
}

// update asks the follower, and reports whether that succeeded.
func (r *ReplayTimeline) update(reported lsn.Position, query ReplicationQuery) bool {
	text, err := query("IDENTIFY_SYSTEM")
	timeline, parseErr := strconv.ParseUint(text, 10, 32)
	if err != nil || parseErr != nil {
		return false
	}
	replayed := lsn.Position{Timeline: uint32(timeline), LSN: reported.LSN}
	if replayed.Timeline >= reported.Timeline {
		r.known, r.diverged = replayed, r.diverged && replayed.Timeline == r.known.Timeline
		return true
	}
	text, err = query("TIMELINE_HISTORY " + strconv.FormatUint(uint64(reported.Timeline), 10))
	history, parseErr := lsn.ParseHistory(reported.Timeline, []byte(text))
	if err != nil || parseErr != nil {
		return false
	}
	if r.known, r.diverged = replayed, !history.Contains(replayed); !r.diverged {
		r.known.Timeline = reported.Timeline // it is about to replay the switch
	}
	return true
}
