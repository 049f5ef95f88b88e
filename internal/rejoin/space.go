package rejoin

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// checkDiskSpace fails if a base backup does not fit into dir and the tablespaces' directories, even
// after the given paths have been deleted.
func (j *job) checkDiskSpace(ctx context.Context, dir string, tablespaces []tablespace, deleted []string) error {
	size, err := j.leader.sumDatabaseSizes(ctx)
	if err != nil {
		return err
	}
	need, freed := make(map[uint64]uint64), make(map[uint64]uint64) // by device
	at := make(map[uint64]string)
	for _, s := range tablespaces {
		d, path := findDeviceOfPath(s.localDir)
		need[d] += s.size
		at[d] = path
		size -= min(size, s.size)
	}
	d, path := findDeviceOfPath(dir)
	need[d] += size
	at[d] = path
	for _, path := range deleted {
		d, _ := findDeviceOfPath(path)
		freed[d] += findSize(path)
	}
	for d, path := range at {
		free, err := findFreeSpace(path)
		if err != nil {
			return err
		}
		if free += freed[d]; free < need[d] {
			return fmt.Errorf("not enough disk space: %d MB are needed in %s, but only %d MB are free", need[d]>>20, path, free>>20)
		}
	}
	return nil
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

// sumDatabaseSizes returns the size of the databases that the role may measure.
func (s *leaderConn) sumDatabaseSizes(ctx context.Context) (size uint64, err error) {
	err = s.conn.QueryRow(ctx, `SELECT COALESCE(sum(pg_database_size(oid)), 0)::bigint FROM pg_database
 WHERE has_database_privilege(oid, 'CONNECT') OR pg_has_role('pg_read_all_stats', 'USAGE')`).Scan(&size)
	return size, err
}
