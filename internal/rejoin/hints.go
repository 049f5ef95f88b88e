package rejoin

import (
	"context"
	"errors"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// A read marks a row with the outcome of its transaction. If replay has left the page dirty, that hint reaches the disk
// without WAL, also after a promotion. A rewind replaces only the pages that have changed since the last common
// checkpoint began. So the earlier changes of a transaction would keep an outcome that it does not have on the leader.

// findEndOfForeignWAL returns where the WAL ends that the server has replayed as a follower, and not written itself.
// It returns noEnd if the server has not led its newest timeline.
func (j *job) findEndOfForeignWAL(d divergence) lsn.LSN {
	i := len(d.history) - 1
	switch {
	case d.control.isFollower() && d.history[i].id != j.LedTimeline:
		return noEnd
	case i == 0:
		return 0
	}
	return d.history[i-1].end
}

// checkDivergedHints asks for a base backup if a rewind could keep hints of a discarded outcome. It must run before
// crash recovery, after which a follower looks like a former leader.
func (j *job) checkDivergedHints(ctx context.Context, d divergence) error {
	if d.last.end <= d.branch {
		return nil
	}
	wal, closeWAL := j.openLocalWAL(d.history)
	defer closeWAL()
	checkpoint, err := wal.findCheckpointBefore(ctx, d.branch)
	switch ownWAL := j.findEndOfForeignWAL(d); {
	case errors.Is(err, errNoRecord) && ownWAL <= d.branch && d.history.current() == d.commonTimeline:
		return nil // prepareRewind repeats the check when it has restored that WAL
	case err != nil:
		return explainMissingWAL(err, "the last common checkpoint")
	case checkpoint.start >= ownWAL: // it has written all pages, and each later hint was logged
		return nil
	}
	next := checkpoint.checkpointXID(j.major)
	// A promotion aborts the running transactions without a record.
	differs, allEnded := d.history.current() != d.commonTimeline && !checkpoint.isShutdownCheckpoint(), false
	_, err = wal.readToEnd(ctx, wal.chooseStart(checkpoint.redo(), checkpoint.start), func(r walRecord) {
		if r.start >= d.branch {
			differs = differs || r.mayEndTransactionBefore(next)
		} else {
			allEnded = allEnded || r.showsNoTransactionBefore(next)
		}
	})
	if differs && !allEnded {
		return cannotRewind(errors.New("a transaction that may be older than the last common checkpoint may have another outcome on the server than on the leader"))
	}
	return explainMissingWAL(err, "the last common checkpoint")
}
