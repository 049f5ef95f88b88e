package rejoin

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// After a rewind, a base backup or a crash, replay runs over files that are newer than the WAL. ALTER DATABASE ... SET TABLESPACE and
// CREATE DATABASE with FILE_COPY log only that a directory is copied. Their replay deletes the destination and copies the
// source as it is then, so the database ends up empty, or with its template's later rows.

// replayCheck looks for WAL records that must not be replayed over newer files.
type replayCheck struct {
	major int
	next  lsn.LSN // the first record that has not been read
	until lsn.LSN // after a crash, the end of the commands that recovery repeats; otherwise noEnd

	copies    map[uint32][]uint32 // by template, the databases that were copied from it
	intact    map[uint32]bool     // for each such database that still exists, whether its template is unchanged
	created   bool                // a tablespace has been created
	dropped   bool                // one has been dropped whose link exists during the replay
	permanent error               // a problem that no later record ends
}

func (j *job) newReplayCheck(from lsn.LSN) *replayCheck {
	return &replayCheck{major: j.major, next: from, until: noEnd, copies: map[uint32][]uint32{}, intact: map[uint32]bool{}}
}

func (c *replayCheck) visit(r walRecord) {
	c.next = r.end
	switch to, from, isCopy := r.databaseCopy(); {
	case (isCopy || r.createsTablespace()) && r.start >= c.until:
	case isCopy && to == from:
		c.permanent = fmt.Errorf("database %d was moved to another tablespace", to)
	case isCopy:
		c.copies[from], c.intact[to] = append(c.copies[from], to), true
	case r.dropsTablespace():
		c.dropped = c.created || c.until == noEnd // a crashed server has removed the link, unless the replay creates it again
	case c.dropped && r.createsTablespace(): // at the same path, the new one's files would keep the old link from being removed
		c.permanent = errors.New("a tablespace was dropped and another created")
	case r.createsTablespace():
		c.created = true
	case r.isHintImage(): // a read causes it, and the copy may have those hints
	default:
		changed := r.changedDatabase(c.major)
		for _, database := range c.copies[changed] {
			if c.intact[database] {
				c.intact[database] = false
			}
		}
		if delete(c.copies, changed); r.createsOrDropsDatabase() && r.start < c.until { // the server would show the database until it replays a later drop
			delete(c.intact, changed)
		}
	}
}

// problem returns what the records that have been read would damage, or nil.
func (c *replayCheck) problem() error {
	for database, intact := range c.intact {
		if !intact {
			return fmt.Errorf("database %d was copied file by file, and its template was then changed or dropped", database)
		}
	}
	return c.permanent
}

// readLocalWAL continues the check in the server's own WAL, which has the given history.
func (c *replayCheck) readLocalWAL(ctx context.Context, j *job, h history) error {
	wal, closeWAL := j.openLocalWAL(h)
	defer closeWAL()
	readPage := wal.readPage
	wal.readPage = func(address uint64) ([]byte, error) {
		if c.permanent != nil || c.next >= c.until && len(c.intact) == 0 { // a delayed standby can have much more WAL
			return nil, nil
		}
		return readPage(address)
	}
	_, err := wal.readToEnd(ctx, c.next, c.visit)
	return err
}

// checkLeadersWAL continues the check up to the present end of the leader's WAL. It asks for a base backup
// if that WAL would damage the server, or if neither the leader nor the archive has all of it.
func (j *job) checkLeadersWAL(ctx context.Context, c *replayCheck) error {
	flushed, err := j.leader.queryFlushLSN(ctx)
	if err != nil {
		return err
	}
	end := uint64(flushed)
	const readSize = 16 << 20 // the leader may be far away
	var start uint64
	var chunk []byte
	complete := false
	wal := &walReader{walFormat: j.walFormat, readPage: func(address uint64) (_ []byte, err error) {
		if complete = address+j.pageSize > end; address >= end {
			return nil, nil
		}
		if address < start || address >= start+uint64(len(chunk)) {
			start = address
			chunk, err = j.leader.readWAL(ctx, j.walFormat, address, min(readSize, end-address+j.pageSize))
			if err == nil && chunk == nil && j.hasArchive && !j.inconsistent { // a rewind replaces the configuration
				chunk, _ = j.sampleArchive(ctx, j.leader.history.segmentName(address/j.segmentSize, j.segmentSize), j.Timeout) // it counts as missing
				chunk = chunk[min(address%j.segmentSize, uint64(len(chunk))):]
			}
		}
		return chunk[address-start : min(address-start+j.pageSize, uint64(len(chunk)))], err
	}}
	if _, err := wal.readToEnd(ctx, c.next, c.visit); err != nil && !errors.Is(err, errNoRecord) {
		return err
	}
	switch {
	case c.problem() != nil:
		return cannotRewind(fmt.Errorf("on the leader, %w", c.problem()))
	case !complete:
		return cannotRewind(fmt.Errorf("could not read the leader's WAL after %v, either there or with restore_command", c.next))
	}
	return nil
}

// checkDivergedMoves asks for a base backup if the WAL that a rewind would discard moves a database or replaces a tablespace.
// pg_rewind finds changed blocks by their path, so it misses those of a database that was moved away and back.
func (j *job) checkDivergedMoves(ctx context.Context, d divergence) error {
	c := j.newReplayCheck(d.branch)
	if err := c.readLocalWAL(ctx, j, d.history); err != nil && !errors.Is(err, errNoRecord) { // pg_rewind fails if it needs that WAL
		return err
	}
	if c.permanent != nil {
		return cannotRewind(fmt.Errorf("in the server's diverged WAL, %w", c.permanent))
	}
	return nil
}

// checkReplayOfBackup fails if the WAL of the base backup in dir would damage it.
func (j *job) checkReplayOfBackup(ctx context.Context, dir string) error {
	backup := &job{localServer: &localServer{Rejoin: j.Rejoin, data: dir}}
	control, err := backup.readControlData(ctx)
	if err != nil {
		return err
	}
	backup.walFormat = control.walFormat
	c := j.newReplayCheck(control.redo)
	if err := c.readLocalWAL(ctx, backup, history{{id: control.checkpointTimeline, end: noEnd}}); err != nil {
		return fmt.Errorf("could not read the WAL of the base backup: %w", err)
	}
	if err := c.problem(); err != nil {
		return fmt.Errorf("the base backup must be repeated, because meanwhile %w", err)
	}
	return nil
}

// checkReplayAfterCrash asks for a base backup if the recovery of a crashed server would damage it. Only records before the
// minimum recovery point count: a leader makes a checkpoint before it commits such a command, and a follower advances
// that point when it replays the commit.
func (j *job) checkReplayAfterCrash(ctx context.Context, d divergence) error {
	if strings.HasPrefix(d.control.state, "shut down") {
		return nil
	}
	c := j.newReplayCheck(d.control.redo)
	c.until = d.control.minRecovery
	if d.history.current() == j.LedTimeline { // a recovery with standby.signal moves that point past the leader's own WAL
		c.until = j.findEndOfForeignWAL(d)
	}
	err := c.readLocalWAL(ctx, j, d.history)
	if errors.Is(err, errNoRecord) { // it may be in the archive
		c.next = d.control.checkpoint
		err = c.readLocalWAL(ctx, j, d.history)
	}
	if err := c.problem(); err != nil {
		return cannotRewind(fmt.Errorf("since the crashed server's last checkpoint, %w", err))
	}
	if errors.Is(err, errNoRecord) {
		return nil
	}
	return err
}

// ErrWouldDamage means that the server's recovery from a crash could damage a database.
var ErrWouldDamage = errors.New("a start could damage a database")

// CheckCrashRecovery returns ErrWouldDamage, or the reason that ctx has ended, or nil. It changes nothing. Until its first
// checkpoint, a leader is at risk too, because it recovers from its last restartpoint.
func (r *Rejoin) CheckCrashRecovery(ctx context.Context) error {
	r.setDefaults()
	j, d, err := r.readTimelines(ctx)
	if err == nil {
		err = j.checkReplayAfterCrash(ctx, d)
	}
	if needsBackup(err) {
		return fmt.Errorf(`%w, so the server needs a rejoin, with a leader that has a free connection (see "Moved and copied databases" in docs/rejoin.md): %w`, ErrWouldDamage, err)
	}
	return context.Cause(ctx) // a start reports unreadable files
}

// checkReplayAfterRewind continues checkLeadersWAL with the WAL that the leader has written since. pg_rewind has copied most of it.
func (j *job) checkReplayAfterRewind(ctx context.Context, c *replayCheck) error {
	if err := c.readLocalWAL(ctx, j, j.leader.history); err != nil && !errors.Is(err, errNoRecord) {
		return err
	}
	return j.checkLeadersWAL(ctx, c)
}
