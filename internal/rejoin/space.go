package rejoin

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/jackc/pgx/v5"
)

// spaceNeed is the space that a base backup needs, by device.
type spaceNeed map[uint64]deviceNeed

type deviceNeed struct {
	path  string // an existing path on the device
	bytes uint64
}

func (n spaceNeed) add(path string, bytes uint64) {
	d, path := findDeviceOfPath(path)
	n[d] = deviceNeed{path, n[d].bytes + bytes}
}

// measureBackup returns the space that a base backup needs in dir and in the tablespaces' directories.
func (j *job) measureBackup(ctx context.Context, dir string, tablespaces []tablespace) (spaceNeed, error) {
	size, err := j.leader.sumDatabaseSizes(ctx)
	if err != nil {
		return nil, err
	}
	omitted := j.leader.sumOmittedSizes(ctx, j.major)
	for _, bytes := range omitted {
		size -= min(size, bytes)
	}
	need := make(spaceNeed)
	for _, s := range tablespaces {
		copied := s.size - min(s.size, omitted[filepath.Base(s.link)])
		need.add(s.localDir, copied)
		size -= min(size, copied)
	}
	need.add(dir, size)
	return need, nil
}

// checkFits fails if the space is not free, even after the given paths have been deleted.
func (n spaceNeed) checkFits(deleted ...string) error {
	freed := make(map[uint64]uint64)
	for _, path := range deleted {
		d, _ := findDeviceOfPath(path)
		freed[d] += findSize(path)
	}
	for d, need := range n {
		free, err := findFreeSpace(need.path)
		if err != nil {
			return err
		}
		if free += freed[d]; free < need.bytes {
			return fmt.Errorf("not enough disk space: %d MB are needed in %s, but only %d MB are free", need.bytes>>20, need.path, free>>20)
		}
	}
	return nil
}

// checkDiskSpace fails if a base backup does not fit into dir and the tablespaces' directories.
func (j *job) checkDiskSpace(ctx context.Context, dir string, tablespaces []tablespace) error {
	need, err := j.measureBackup(ctx, dir, tablespaces)
	return cmp.Or(err, need.checkFits())
}

// findSize returns the size of the readable files at and below path.
func findSize(path string) (size uint64) {
	_ = filepath.Walk(path, func(_ string, st fs.FileInfo, err error) error { // the function returns no error
		if err == nil {
			size += uint64(st.Size())
		}
		return nil
	})
	return size
}

// findDeviceOfPath returns the device number and the path of the closest existing ancestor of path, which
// may be path itself.
func findDeviceOfPath(path string) (uint64, string) {
	for {
		st, err := os.Stat(path)
		if err == nil {
			return st.Sys().(*syscall.Stat_t).Dev, path
		}
		if path == filepath.Dir(path) {
			return 0, path
		}
		path = filepath.Dir(path)
	}
}

const mayMeasureDatabase = "has_database_privilege(oid, 'CONNECT') OR pg_has_role('pg_read_all_stats', 'USAGE')"

// sumDatabaseSizes returns the size of the databases that the role may measure.
func (s *leaderConn) sumDatabaseSizes(ctx context.Context) (size uint64, err error) {
	err = s.conn.QueryRow(ctx, `SELECT COALESCE(sum(pg_database_size(oid)), 0)::bigint FROM pg_database WHERE `+mayMeasureDatabase).Scan(&size)
	return size, err
}

// omittedSizesQuery finds unlogged relations by their init fork, and temporary ones by their name, as a base backup does.
const omittedSizesQuery = `WITH spaces AS (
 SELECT '' AS space, 'base' AS dir UNION ALL
 SELECT oid::text, concat('pg_tblspc/', oid, '/', version) FROM pg_tablespace, pg_ls_dir('pg_tblspc/' || oid, true, false) AS version
 WHERE starts_with(version, $1)
), files AS (
 SELECT space, concat(dir, '/', oid, '/', name) AS path, name, bool_or(name LIKE '%\_init') OVER (PARTITION BY dir, oid, substring(name FROM '^[0-9]+')) AS unlogged
 FROM spaces, pg_database, pg_ls_dir(concat(dir, '/', oid), true, false) AS name WHERE ` + mayMeasureDatabase + `
)
SELECT space, COALESCE(sum((pg_stat_file(path, true)).size), 0)::bigint FROM files WHERE unlogged OR name ~ '^t[0-9]' GROUP BY space`

// sumOmittedSizes returns the size of the relations that a base backup omits, by the OID of their tablespace, or "" for the default one.
func (s *leaderConn) sumOmittedSizes(ctx context.Context, major int) map[string]uint64 {
	sizes := make(map[string]uint64)
	var space string
	var size uint64
	rows, _ := s.conn.Query(ctx, omittedSizesQuery, fmt.Sprintf("PG_%d_", major)) // ForEachRow returns the error
	if _, err := pgx.ForEachRow(rows, []any{&space, &size}, func() error { sizes[space] = size; return nil }); err != nil {
		s.Log.Warn("could not measure the leader's unlogged tables, so they count toward the size of a base backup", "error", err)
	}
	return sizes
}

// hasStreamingFollower reports whether some follower replays the leader's WAL. Backups and proxies report no replay LSN.
func (s *leaderConn) hasStreamingFollower(ctx context.Context) (yes bool) {
	err := s.conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_stat_replication r WHERE state = 'streaming' AND replay_lsn IS NOT NULL
 AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = r.pid AND slot_type = 'logical'))`).Scan(&yes)
	return err == nil && yes
}
