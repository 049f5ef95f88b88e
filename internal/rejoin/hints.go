package rejoin

import (
	"context"
	"errors"
	"math"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// A read marks a row with the outcome of its transaction, and on a primary it marks an index entry of a deleted row as dead.
// If replay has left the page dirty, such a hint reaches the disk without WAL, also after a promotion. A rewind replaces
// only the pages that have changed since the last common checkpoint began, so it can keep hints that are wrong on the leader.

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

// hintCheck collects what the server's WAL since the last common checkpoint says about such hints.
type hintCheck struct {
	divergence
	checkpoint walRecord
	nextXID    uint32 // a transaction before it is old: it may have changed pages before the checkpoint

	lacksImages bool // full_page_writes was off, so replay does not restore the pages that changed during the checkpoint

	allOldEnded bool // before the branch point
	// deleters are the transactions that have deleted or replaced a row version, and have not ended before the branch point.
	// A subtransaction stays there.
	deleters map[uint32]bool

	// These concern the diverged WAL.
	endsOld      bool
	oldestCommit int32 // as a result of sinceCheckpoint
	unlogged     bool  // wal_log_hints may have been turned on, so the hints before that may have no WAL
	restarts     bool  // the server has started as a primary, which a follower does without standby.signal
}

func (c *hintCheck) visit(r walRecord) {
	c.lacksImages = c.lacksImages || r.mayLackPageImages()
	if r.deletesRowVersion() {
		c.deleters[r.xid] = true
	}
	if r.start < c.branch {
		if r.commitsOrAborts() {
			delete(c.deleters, r.xid)
		}
		c.allOldEnded = c.allOldEnded || r.showsNoTransactionBefore(c.nextXID)
		return
	}
	c.endsOld = c.endsOld || r.mayEndTransactionBefore(c.nextXID)
	c.unlogged = c.unlogged || r.changesSettings() && !c.control.hasChecksums()
	if r.endsPreparedTransaction() {
		c.oldestCommit = math.MinInt32
	} else if r.isCommit() {
		c.oldestCommit = min(c.oldestCommit, c.sinceCheckpoint(r.xid))
	}
	if r.isShutdownCheckpoint() && (r.start < c.last.start || r.start == c.last.start && c.control.state != "shut down") {
		c.restarts = true
	}
}

// sinceCheckpoint orders transaction IDs in spite of their wraparound.
func (c *hintCheck) sinceCheckpoint(xid uint32) int32 { return int32(xid - c.nextXID) }

// mayCommitDeletion reports whether a diverged commit may be that of a deleter, or of its parent, which is older.
func (c *hintCheck) mayCommitDeletion() bool {
	for xid := range c.deleters {
		if c.sinceCheckpoint(xid) >= c.oldestCommit {
			return true
		}
	}
	return false
}

// problem returns why the server may have a wrong hint, or nil. ownWAL is the result of findEndOfForeignWAL.
func (c *hintCheck) problem(ownWAL lsn.LSN) error {
	// A promotion aborts the running transactions without a record.
	abortsOld := c.history.current() != c.commonTimeline && !c.checkpoint.isShutdownCheckpoint()
	switch {
	case c.lacksImages:
		return errors.New("full_page_writes has been off since the last common checkpoint began")
	case c.checkpoint.start >= ownWAL && !c.restarts && !c.unlogged: // the server has written all pages in it, and logged each later hint
	case (c.endsOld || abortsOld) && !c.allOldEnded:
		return errors.New("a transaction that may be older than the last common checkpoint may have another outcome on the server than on the leader")
	case c.mayCommitDeletion() && (c.unlogged || c.control.timeline() > c.checkpoint.checkpointTimeline()):
		return errors.New("the server may have been promoted, or have turned on wal_log_hints, since the last common checkpoint, and its indexes may then hide rows that the leader has")
	}
	return nil
}

// checkDivergedHints asks for a base backup if the server could keep a wrong hint.
func (j *job) checkDivergedHints(ctx context.Context, d divergence) error {
	if d.last.end <= d.branch {
		return nil
	}
	wal, closeWAL := j.openLocalWAL(d.history)
	defer closeWAL()
	checkpoint, err := wal.findCheckpointBefore(ctx, d.branch)
	ownWAL := j.findEndOfForeignWAL(d)
	if errors.Is(err, errNoRecord) && ownWAL <= d.branch && d.history.current() == d.commonTimeline {
		return nil // prepareRewind repeats the check when it has restored that WAL
	} else if err != nil {
		return explainMissingWAL(err, "the last common checkpoint")
	}
	c := &hintCheck{divergence: d, checkpoint: checkpoint, nextXID: checkpoint.checkpointXID(j.major), deleters: map[uint32]bool{}, oldestCommit: math.MaxInt32}
	if _, err := wal.readToEnd(ctx, wal.chooseStart(checkpoint.redo(), checkpoint.start), c.visit); err != nil {
		return err
	}
	if err := c.problem(ownWAL); err != nil {
		return cannotRewind(err)
	}
	return nil
}

// checkHintsBeforeTruncation applies to a follower that seems to have replayed no diverged WAL. A hint of an abort does not advance
// the minimum recovery point, so it may have followed a promotion all the same.
func (j *job) checkHintsBeforeTruncation(ctx context.Context, d divergence) error {
	if d.history.current() == d.commonTimeline {
		return nil
	}
	return j.checkDivergedHints(ctx, d)
}
