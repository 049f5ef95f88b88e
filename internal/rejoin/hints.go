package rejoin

import (
	"context"
	"errors"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// A read marks a row with the outcome of its transaction. A follower logs no such hint, but may write it to disk.
// A rewind replaces only the pages that have changed since the last common checkpoint began. So the earlier changes
// of a transaction would keep an outcome that the leader never had.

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
	until := j.findEndOfForeignWAL(d)
	if min(until, d.last.end) <= d.branch {
		return nil
	}
	wal, closeWAL := j.openLocalWAL(d.history)
	defer closeWAL()
	checkpoint, err := wal.findCheckpointBefore(ctx, d.branch)
	found := false
	if err == nil {
		next := checkpoint.checkpointXID(j.major)
		_, err = wal.readToEnd(ctx, d.branch, func(r walRecord) { found = found || r.start < until && r.mayEndTransactionBefore(next) })
	}
	if found {
		return cannotRewind(errors.New("the server has followed the end of a transaction that the leader lacks, and that may be older than their last common checkpoint"))
	}
	return explainMissingWAL(err, "the last common checkpoint")
}
