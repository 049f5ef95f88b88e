package rejoin

import (
	"context"
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// HasWALUpTo reports whether the server's newest timeline is the given one, and has all WAL up to
// end. It changes nothing.
func (r *Rejoin) HasWALUpTo(ctx context.Context, timeline uint32, end lsn.LSN) (bool, error) {
	r.setDefaults()
	j, d, err := r.findEndOfTimeline(ctx, timeline)
	if j == nil {
		return false, err
	}
	wal, closeWAL := j.openLocalWAL(d.history)
	defer closeWAL()
	// A server flushes and sends whole pages of a record that it has not finished writing.
	return d.last.end >= end || uint64(end)%j.pageSize == 0 && wal.loadPage(uint64(end)-1) == nil, nil
}

var errMayHaveChangedFiles = errors.New("the server may have changed files for WAL that a leader change gave up, so it needs a rejoin, and thus a leader with a free connection: " +
	`see "Files that a crash leaves behind" in docs/rejoin.md`)

// CheckStart is for a stopped server that is to start without a rejoin, although another server has left the given
// timeline at branch. PostgreSQL can then follow that server, and remove the server's later WAL. So CheckStart
// returns ErrRefused where a rejoin would, and otherwise keeps that WAL. It needs no connection to the leader.
func (r *Rejoin) CheckStart(ctx context.Context, timeline uint32, branch lsn.LSN) error {
	return r.withLock(func() error {
		j, d, err := r.findEndOfTimeline(ctx, timeline)
		if errors.Is(err, errNoRecord) {
			return nil // the start fails, or restores that WAL from the archive
		} else if j == nil || d.last.end <= branch {
			return err
		}
		d.branch = branch
		if err := j.checkDivergedCommits(ctx, d); err != nil {
			return err
		}
		hasLed := r.LedTimeline == timeline || j.readPromotionRecord().NoCheckpointOn == timeline
		if hasLed && d.control.checkpointTimeline < timeline {
			return errMaySkipOwnWAL
		}
		willFollow := d.control.isFollower() && d.control.checkpoint < branch && d.control.minRecovery <= branch
		if willFollow && d.filesChanged > branch {
			return errMayHaveChangedFiles
		}
		if d.control.checkpoint < branch { // otherwise it cannot follow, and may lack the WAL to summarize again
			if err := j.removeDivergedSummaries(d); err != nil {
				return err
			}
		}
		if willFollow {
			if err := j.removeLogicalSlots(); err != nil {
				return err
			}
		}
		if err := j.keepDivergedWAL(ctx, d); err != nil && ctx.Err() == nil { // a failover may be waiting for the server
			r.Log.Warn("the server may discard commits that a leader change gave up", "error", err)
		}
		return ctx.Err()
	})
}

// FindArchivedBranch returns where the next timeline in the WAL archive leaves the given one. The result is 0 if
// restore_command does not find such a timeline within the limit.
func (r *Rejoin) FindArchivedBranch(ctx context.Context, timeline uint32, limit time.Duration) lsn.LSN {
	h, err := r.locateServer(ctx)
	if err != nil {
		return 0 // a start reports that
	}
	text, _ := h.sampleArchive(ctx, historyFileName(timeline+1), limit) // the server may be able to run a command that the agent cannot
	next, _ := parseHistory(timeline+1, string(text))                   // PostgreSQL does not follow an invalid one
	for _, s := range next {
		if s.id == timeline {
			return s.end
		}
	}
	return 0
}

// findEndOfTimeline adds the last record to the result of readTimelines. The job is nil after an error, or if the
// server's newest timeline is not the given one.
func (r *Rejoin) findEndOfTimeline(ctx context.Context, timeline uint32) (*job, divergence, error) {
	j, d, err := r.readTimelines(ctx)
	if err != nil || d.history.current() != timeline {
		return nil, d, err
	}
	wal, closeWAL := j.openLocalWAL(d.history)
	defer closeWAL()
	if d.last, err = wal.readToEnd(ctx, d.control.checkpoint, d.noteFileChange); err != nil {
		return nil, d, err
	}
	return j, d, nil
}

// readTimelines returns a job without a leader, and a divergence with only the control file and the history.
func (r *Rejoin) readTimelines(ctx context.Context) (j *job, d divergence, err error) {
	h, err := r.findDataDir() // a postmaster that still runs can resume in spite of an error in its configuration
	if err != nil {
		return nil, d, err
	}
	if d.control, err = h.readControlData(ctx); err != nil {
		return nil, d, err
	}
	j = &job{localServer: h, walFormat: d.control.walFormat}
	d.history, err = j.readLocalHistory(d.control)
	return j, d, err
}
