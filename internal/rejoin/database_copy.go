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
	major     int
	next      lsn.LSN         // the first record that has not been read
	templates map[uint32]bool // the databases that have been copied
	dropped   bool            // a tablespace has been dropped
	problem   error
}

func (j *job) newReplayCheck(from lsn.LSN) *replayCheck {
	return &replayCheck{major: j.major, next: from, templates: map[uint32]bool{}}
}

func (c *replayCheck) visit(r walRecord) {
	c.next = r.end
	switch to, from, isCopy := r.databaseCopy(); {
	case c.problem != nil:
	case isCopy && to == from:
		c.problem = fmt.Errorf("database %d was moved to another tablespace", to)
	case isCopy:
		c.templates[from] = true
	case c.templates[r.changedDatabase(c.major)]:
		c.problem = fmt.Errorf("database %d was copied file by file and then changed", r.changedDatabase(c.major))
	case r.dropsTablespace():
		c.dropped = true
	case c.dropped && r.createsTablespace(): // at the same path, the new one's files would keep the old link from being removed
		c.problem = errors.New("a tablespace was dropped and another created")
	}
}

// checkReplayOfBackup fails if the WAL of the base backup in dir would damage it.
func (j *job) checkReplayOfBackup(ctx context.Context, dir string) error {
	backup := &job{localServer: &localServer{Rejoin: j.Rejoin, data: dir, major: j.major}}
	control, err := backup.readControlData(ctx)
	if err != nil {
		return err
	}
	backup.walFormat = control.walFormat
	problem, err := backup.findProblemInLocalWAL(ctx, history{{id: control.checkpointTimeline, end: noEnd}}, control.redo)
	if err != nil {
		return fmt.Errorf("could not read the WAL of the base backup: %w", err)
	}
	if problem != nil {
		return fmt.Errorf("the base backup must be repeated, because meanwhile %w", problem)
	}
	return nil
}

// checkReplayAfterCrash asks for a base backup if the recovery of a crashed server would damage it. A leader has a
// checkpoint after each such record, but a follower, or a leader that was one, may have made no restartpoint there.
func (j *job) checkReplayAfterCrash(ctx context.Context, d divergence) error {
	if strings.HasPrefix(d.control.state, "shut down") {
		return nil
	}
	problem, err := j.findProblemInLocalWAL(ctx, d.history, d.control.redo)
	if errors.Is(err, errNoRecord) { // it may be in the archive
		problem, err = j.findProblemInLocalWAL(ctx, d.history, d.control.checkpoint)
	}
	if problem != nil {
		return cannotRewind(fmt.Errorf("since the crashed server's last checkpoint, %w", problem))
	}
	return err
}

func (j *job) findProblemInLocalWAL(ctx context.Context, h history, from lsn.LSN) (problem, err error) {
	wal, closeWAL := j.openLocalWAL(h)
	defer closeWAL()
	c := j.newReplayCheck(from)
	_, err = wal.readToEnd(ctx, from, c.visit)
	return c.problem, err
}

// checkReplayAfterRewind asks for a base backup if the leader's WAL from c.next on would damage a rewound
// server. If the leader has removed that WAL, any database that the server lacks may have been copied.
func (j *job) checkReplayAfterRewind(ctx context.Context, c *replayCheck) error {
	var end int64
	if err := j.leader.conn.QueryRow(ctx, "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint").Scan(&end); err != nil {
		return err
	}
	unread := false // the newest segment and page may not be written yet
	wal := j.leader.openWALForScan(ctx, j.walFormat, func(address uint64) { unread = address/j.segmentSize < uint64(end)/j.segmentSize })
	if _, err := wal.readToEnd(ctx, c.next, c.visit); errors.Is(err, errNoRecord) {
		unread = unread || c.next+lsn.LSN(j.pageSize) <= lsn.LSN(end)
	} else if err != nil {
		return err
	}
	if c.problem != nil {
		return cannotRewind(fmt.Errorf("on the leader, %w", c.problem))
	}
	if !unread {
		return nil
	}
	c.next = lsn.LSN(end)
	return j.checkHasAllDatabases(ctx)
}

// checkHasAllDatabases asks for a base backup unless the server has each of the leader's databases, in the same tablespace.
// The connection limit -2 marks one whose DROP was interrupted.
func (j *job) checkHasAllDatabases(ctx context.Context) error {
	rows, err := j.leader.conn.Query(ctx, `SELECT datname::text, CASE dattablespace WHEN 1663 THEN 'base/'
 ELSE 'pg_tblspc/' || dattablespace || '/PG_*/' END || oid || '/PG_VERSION' FROM pg_database WHERE datconnlimit <> -2`)
	if err != nil {
		return err
	}
	var name, pattern string
	_, err = pgx.ForEachRow(rows, []any{&name, &pattern}, func() error {
		if found, _ := fs.Glob(os.DirFS(j.data), pattern); len(found) == 0 { // the pattern is well formed
			return cannotRewind(fmt.Errorf("the leader has created or moved database %q, and has removed the WAL that shows how", name))
		}
		return nil
	})
	return err
}

// openWALForScan is like openWAL, but reads ahead, and calls missing for a page whose file the leader lacks.
func (s *leaderConn) openWALForScan(ctx context.Context, f walFormat, missing func(address uint64)) *walReader {
	const readSize = 1 << 20
	var start uint64
	var chunk []byte
	return &walReader{walFormat: f, readPage: func(address uint64) (_ []byte, err error) {
		if address < start || address >= start+uint64(len(chunk)) {
			start = address
			if chunk, err = s.readWAL(ctx, f, address, readSize); chunk == nil && err == nil {
				missing(address)
			}
		}
		return chunk[address-start : min(address-start+f.pageSize, uint64(len(chunk)))], err
	}}
}
