package rejoin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// After a rewind, a base backup or a crash, replay runs over files that are newer than the WAL. ALTER DATABASE ... SET TABLESPACE and
// CREATE DATABASE with FILE_COPY log only that a directory is copied. Their replay deletes the destination and copies the
// source as it is then, so the database ends up empty, or with its template's later rows.

// replayCheck looks for WAL records that must not be replayed over newer files.
type replayCheck struct {
	major int
	next  lsn.LSN // the first record that has not been read
	// mayHaveRun, if not nil, reports whether the files may be newer than the copy of a database into a tablespace.
	mayHaveRun func(database, tablespace uint32) bool

	copies    map[uint32][]uint32 // by template, the databases that were copied from it
	intact    map[uint32]bool     // for each such database that still exists, whether its template is unchanged
	dropped   bool                // a tablespace has been dropped
	permanent error               // a problem that no later record ends
}

func (j *job) newReplayCheck(from lsn.LSN) *replayCheck {
	return &replayCheck{major: j.major, next: from, copies: map[uint32][]uint32{}, intact: map[uint32]bool{}}
}

func (c *replayCheck) visit(r walRecord) {
	c.next = r.end
	switch to, tablespace, from, isCopy := r.databaseCopy(); {
	case isCopy && c.mayHaveRun != nil && !c.mayHaveRun(to, tablespace):
	case isCopy && to == from:
		c.permanent = fmt.Errorf("database %d was moved to another tablespace", to)
	case isCopy:
		c.copies[from], c.intact[to] = append(c.copies[from], to), true
	case r.dropsTablespace():
		c.dropped = true
	case c.dropped && r.createsTablespace(): // at the same path, the new one's files would keep the old link from being removed
		c.permanent = errors.New("a tablespace was dropped and another created")
	default:
		changed := r.changedDatabase(c.major)
		for _, database := range c.copies[changed] {
			if c.intact[database] {
				c.intact[database] = false
			}
		}
		if delete(c.copies, changed); r.createsOrDropsDatabase() {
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
	_, err := wal.readToEnd(ctx, c.next, c.visit)
	return err
}

// readLeadersWAL continues the check up to the present end of the leader's WAL. It returns false if some is missing.
func (c *replayCheck) readLeadersWAL(ctx context.Context, j *job) (complete bool, err error) {
	var end uint64
	if err := j.leader.conn.QueryRow(ctx, "SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint").Scan(&end); err != nil {
		return false, err
	}
	const readSize = 16 << 20 // the leader may be far away
	var start uint64
	var chunk []byte
	complete = true
	wal := &walReader{walFormat: j.walFormat, readPage: func(address uint64) (_ []byte, err error) {
		if address >= end {
			return nil, nil
		}
		if address < start || address >= start+uint64(len(chunk)) {
			start = address
			chunk, err = j.leader.readWAL(ctx, j.walFormat, address, min(readSize, end-address+j.pageSize))
			complete = chunk != nil
		}
		return chunk[address-start : min(address-start+j.pageSize, uint64(len(chunk)))], err
	}}
	if _, err = wal.readToEnd(ctx, c.next, c.visit); errors.Is(err, errNoRecord) {
		return complete && uint64(c.next)+j.pageSize > end, nil
	}
	return complete, err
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

// checkReplayAfterCrash asks for a base backup if the recovery of a crashed server would damage it. A leader has a
// checkpoint after each such record, but a follower, or a leader that was one, may have made no restartpoint there.
func (j *job) checkReplayAfterCrash(ctx context.Context, d divergence) error {
	if strings.HasPrefix(d.control.state, "shut down") {
		return nil
	}
	c := j.newReplayCheck(d.control.redo)
	c.mayHaveRun = j.hasDatabaseDir // a delayed standby has WAL that it has not replayed
	err := c.readLocalWAL(ctx, j, d.history)
	if errors.Is(err, errNoRecord) { // it may be in the archive
		c.next = d.control.checkpoint
		err = c.readLocalWAL(ctx, j, d.history)
	}
	if err := c.problem(); err != nil {
		return cannotRewind(fmt.Errorf("since the crashed server's last checkpoint, %w", err))
	}
	return err
}

// checkReplayBeforeRewind finds the usual reasons for checkReplayAfterRewind while the data directory is unchanged.
// Reading the leader's WAL takes time, so it does that only if a database is new or has moved.
func (j *job) checkReplayBeforeRewind(ctx context.Context, c *replayCheck) error {
	if err := j.checkHasAllDatabases(ctx); !needsBackup(err) {
		return err
	}
	return j.checkLeadersWAL(ctx, c)
}

// checkReplayAfterRewind asks for a base backup if the WAL that pg_rewind has copied, or that the leader has
// written meanwhile, would damage the server.
func (j *job) checkReplayAfterRewind(ctx context.Context, c *replayCheck) error {
	if err := c.readLocalWAL(ctx, j, j.leader.history); err != nil && !errors.Is(err, errNoRecord) {
		return err
	}
	return j.checkLeadersWAL(ctx, c)
}

// checkLeadersWAL completes the check. If the leader has removed that WAL, any database that the server lacks may have been copied.
func (j *job) checkLeadersWAL(ctx context.Context, c *replayCheck) error {
	complete, err := c.readLeadersWAL(ctx, j)
	switch {
	case err != nil:
		return err
	case c.problem() != nil:
		return cannotRewind(fmt.Errorf("on the leader, %w", c.problem()))
	case !complete:
		return j.checkHasAllDatabases(ctx)
	}
	return nil
}

// checkHasAllDatabases asks for a base backup unless the server has each of the leader's databases, in the same tablespace.
// The connection limit -2 marks one whose DROP was interrupted.
func (j *job) checkHasAllDatabases(ctx context.Context) error {
	rows, err := j.leader.conn.Query(ctx, "SELECT datname::text, oid, dattablespace FROM pg_database WHERE datconnlimit <> -2")
	if err != nil {
		return err
	}
	var name string
	var database, tablespace uint32
	_, err = pgx.ForEachRow(rows, []any{&name, &database, &tablespace}, func() error {
		if !j.hasDatabaseDir(database, tablespace) {
			return cannotRewind(fmt.Errorf("the leader has created or moved database %q, and has removed the WAL that shows how", name))
		}
		return nil
	})
	return err
}

// hasDatabaseDir reports whether the server has the database's own files in the tablespace, and not only some of its tables.
func (j *job) hasDatabaseDir(database, tablespace uint32) bool {
	const defaultTablespace = 1663
	dir := fmt.Sprintf("pg_tblspc/%d/PG_%d_*", tablespace, j.major)
	if tablespace == defaultTablespace {
		dir = "base"
	}
	found, _ := fs.Glob(os.DirFS(j.data), fmt.Sprintf("%s/%d/PG_VERSION", dir, database)) // the pattern is well formed
	return len(found) > 0
}
