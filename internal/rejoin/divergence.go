package rejoin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// divergence describes how the stopped server's WAL relates to the leader's. pg_rewind cannot be
// asked: it needs a clean shutdown, ignores WAL that was not replayed, and before PostgreSQL 16
// ignores a timeline that has no checkpoint yet.
type divergence struct {
	control controlData
	history history   // of the server's newest WAL
	last    walRecord // the server's last WAL record
	// filesChanged is the end of the last record whose replay may have changed files without a trace in the control file.
	filesChanged lsn.LSN
	hasOrphans   bool   // see orphans.go
	nextOID      uint32 // the first OID that is not reserved at the branch point, or 0 if the server has no WAL there

	commonTimeline uint32  // the last timeline that the server shares with the leader
	branch         lsn.LSN // where they part, or noEnd
	mayBeCopy      bool    // they may part anywhere on the server's newest timeline, as they would if it was restored
	differs        bool    // it has a timeline of its own, or other WAL where the histories agree
}

// rewindMethod is what must be done to a data directory before it can follow the leader.
type rewindMethod int

const (
	changeNothing    rewindMethod = iota // the leader has all of the server's WAL
	truncateWAL                          // the diverged WAL was received, but has changed no file
	rewindDirectly                       // pg_rewind can tell what the server has replayed
	recoverAndRewind                     // crash recovery must first replay all WAL and write a checkpoint
)

// chooseMethod returns the cheapest method that is safe.
func (d divergence) chooseMethod() rewindMethod {
	c := d.control
	// A leader that crashed before its first checkpoint keeps the minimum recovery point of its
	// promotion, although its data files hold later changes. Only a server with a checkpoint on that
	// timeline, or with WAL from a later one, is certain not to be such a leader.
	hasCheckpoint := c.checkpointTimeline == c.minRecoveryTimeline
	replayIsKnown := c.isFollower() && (hasCheckpoint || d.history.current() > c.timeline())
	switch {
	case d.hasOrphans && (c.allowsRewind() || c.state != "shut down"): // the files may be valid, and a switchover must not need a base backup
		return recoverAndRewind
	case max(d.last.end, c.minRecovery) <= d.branch:
		return changeNothing
	case replayIsKnown && c.minRecovery <= d.branch && c.checkpoint < d.branch && c.timeline() <= d.commonTimeline:
		if d.filesChanged > d.branch {
			return recoverAndRewind
		}
		return truncateWAL
	case c.state == "shut down", c.state == "shut down in recovery" && replayIsKnown && hasCheckpoint:
		return rewindDirectly
	}
	return recoverAndRewind
}

func (d *divergence) noteFileChange(r walRecord) {
	if r.changesFilesDirectly() {
		d.filesChanged = r.end
	}
}

// findDivergence reads the stopped server's WAL to its end, and compares it with the leader's.
func (j *job) findDivergence(ctx context.Context) (d divergence, err error) {
	if d.control, err = j.readControlData(ctx); err != nil {
		return d, err
	}
	if d.history, err = j.readLocalHistory(d.control); err != nil {
		return d, cannotRewind(err)
	}
	wal, closeWAL := j.openLocalWAL(d.history)
	defer closeWAL()
	overwritten := false // replay always stops between two records
	d.last, err = wal.readToEnd(ctx, d.control.checkpoint, func(r walRecord) {
		overwritten = overwritten || d.control.isFollower() && r.start < d.control.minRecovery && d.control.minRecovery < r.end
		d.noteFileChange(r)
	})
	if err != nil {
		return d, cmp.Or(j.recallRefusal(), explainMissingWAL(err, "its last checkpoint"))
	}
	d.commonTimeline, d.branch = findBranch(d.history, j.leader.history)
	d.differs = d.commonTimeline != d.history.current()
	if overwritten {
		return d, j.refuseMixedWAL(fmt.Errorf("the WAL that the server has replayed up to %v has been overwritten", d.control.minRecovery))
	}
	if j.judgeSkippedWAL(d) == MayHaveSkipped {
		return d, cannotRewind(errSkippedOwnWAL)
	}
	if d.last.end >= d.branch {
		if d.nextOID, err = j.findNextOID(ctx, wal, d.control, d.branch); err != nil {
			return d, err
		}
		d.hasOrphans = len(j.listOrphanedFiles(d.nextOID)) > 0
	}
	shared := d.last
	if d.last.end > d.branch {
		if shared, err = wal.readRecord(d.branch); err == nil {
			shared, err = wal.readRecord(shared.previous)
		} else if errors.Is(err, errNoRecord) && wal.loadPage(uint64(d.branch)/j.segmentSize*j.segmentSize) == nil { // it has other WAL there, or padding
			d.branch, d.differs = min(d.branch, j.findEndOfSharedWAL(ctx, wal, d.last)), true
			return d, explainMissingWAL(err, "the branch point")
		}
		if errors.Is(err, errNoRecord) && j.hasArchive {
			return d, nil // pg_rewind will restore this WAL
		} else if err != nil {
			return d, explainMissingWAL(err, "the branch point")
		}
	}
	err = j.compareWAL(ctx, wal, &d, shared)
	return d, err
}

// explainMissingWAL turns errNoRecord into a reason for a base backup.
func explainMissingWAL(err error, where string) error {
	if errors.Is(err, errNoRecord) {
		return cannotRewind(fmt.Errorf("the server has %w at %s", err, where))
	}
	return err
}

// readLocalHistory returns the history of the server's newest WAL. A follower may have received WAL
// from a timeline that it has not begun to replay. A history file alone proves nothing, because a
// diverged server also fetches the leader's.
func (j *job) readLocalHistory(c controlData) (history, error) {
	newest, err := readHistory(c.timeline(), j.readWALFile)
	if err != nil || !c.isFollower() {
		return newest, err
	}
	replayed := newest
	segments, err := listSegments(j.path("pg_wal"), j.segmentSize)
	for name := range segments {
		if id := parseTimelineOfFile(name); id > newest.current() {
			if h, err := readHistory(id, j.readWALFile); err == nil {
				if common, at := findBranch(replayed, h); common == c.timeline() && at >= c.minRecovery {
					newest = h
				}
			}
		}
	}
	return newest, err
}

// parseTimelineOfFile returns the timeline in the name of a segment or history file, or else 0.
func parseTimelineOfFile(name string) uint32 {
	id, _ := strconv.ParseUint(name[:min(8, len(name))], 16, 32)
	return uint32(id)
}

// openLocalWAL returns a reader of the server's WAL with the given history, and a function that
// closes it.
func (j *job) openLocalWAL(h history) (*walReader, func()) {
	var file *os.File
	var segment uint64
	page := make([]byte, j.pageSize)
	readPage := func(address uint64) (_ []byte, err error) {
		if n := address / j.segmentSize; file == nil || n != segment {
			_ = file.Close() // a nil file only returns an error
			segment = n
			if file, err = os.Open(j.path("pg_wal/" + h.segmentName(n, j.segmentSize))); errors.Is(err, os.ErrNotExist) {
				return nil, nil
			} else if err != nil {
				return nil, err
			}
		}
		n, err := file.ReadAt(page, int64(address%j.segmentSize))
		if errors.Is(err, io.EOF) {
			err = nil
		}
		return page[:n], err
	}
	return &walReader{walFormat: j.walFormat, readPage: readPage}, func() { _ = file.Close() }
}
