package rejoin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5"
)

// A base backup needs directories for the data, for each tablespace, and for the WAL if pg_wal is a
// link. The new data directory is created next to the current one. The other locations are often
// mount points, so the backup uses a new subdirectory of each. The old data directory thus stays
// complete.

// timestampLayout formats the time in the names of new and replaced directories.
const timestampLayout = "20060102T150405"

var (
	copyDirName      = regexp.MustCompile(`^rejoined-\d{8}T\d{6}$`)
	oldDataDirSuffix = regexp.MustCompile(`\.\d{8}T\d{6}` + oldDataDirMark + `$`)
)

// oldDataDirMark is the suffix that marks a replaced data directory as safe to remove later.
// Directories without the suffix were left by an earlier release, and are never removed.
const oldDataDirMark = "Z"

// timestampedBackupDir returns the timestamped directory into which a base backup writes the new copy of
// dir, a tablespace or WAL directory.
func timestampedBackupDir(dir, timestamp string) string {
	if copyDirName.MatchString(filepath.Base(dir)) {
		dir = filepath.Dir(dir)
	}
	return filepath.Join(dir, "rejoined-"+timestamp)
}

// tablespace is one of the leader's tablespaces, with its directory on this host.
type tablespace struct {
	location string // directory on the leader
	localDir string
	missing  bool   // the local server does not have this tablespace yet
	size     uint64 // in bytes; 0 if the role may not read the size
}

// listTablespaces returns the leader's tablespaces outside its data directory, each with the local
// directory for its copy.
func (s *leaderConn) listTablespaces(ctx context.Context, h *localServer, stamp string) (all []tablespace, err error) {
	rows, err := s.conn.Query(ctx, `SELECT oid, pg_tablespace_location(oid),
 CASE WHEN pg_has_role('pg_read_all_stats', 'USAGE') THEN COALESCE(pg_tablespace_size(oid), 0) ELSE 0 END
 FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%'`)
	if err != nil {
		return nil, err
	}
	var oid uint32
	var t tablespace
	s.tablespaceDirs = nil
	_, err = pgx.ForEachRow(rows, []any{&oid, &t.location, &t.size}, func() error {
		s.tablespaceDirs = append(s.tablespaceDirs, t.location)
		t.localDir, t.missing = s.mapTablespace(t.location), true
		if here, err := readLink(h.path("pg_tblspc/" + strconv.FormatUint(uint64(oid), 10))); err == nil && !s.hasLocalTablespaceIn(here) {
			t.localDir, t.missing = timestampedBackupDir(here, stamp), false
		} else if entries, _ := os.ReadDir(t.localDir); stamp != "" && len(entries) > 0 { // pg_basebackup needs an empty one
			t.localDir = timestampedBackupDir(t.localDir, stamp)
		}
		// One tablespace may be in an earlier copy's directory, and another in its parent.
		if stamp != "" && slices.ContainsFunc(all, func(o tablespace) bool { return o.localDir == t.localDir }) {
			t.localDir = timestampedBackupDir(filepath.Join(filepath.Dir(t.localDir), fmt.Sprint(oid)), stamp)
		}
		all = append(all, t)
		return nil
	})
	return all, err
}

// hasLocalTablespaceIn reports whether the leader runs on this host and has a tablespace in dir.
func (s *leaderConn) hasLocalTablespaceIn(dir string) bool {
	return s.sameHost && slices.Contains(s.tablespaceDirs, dir)
}

// prepareNewTablespaces creates directories for the tablespaces that the leader has and the local
// server lacks. WAL replay can create a tablespace only at the same path as on the leader. If a
// tablespace is mapped to another path, a base backup is needed, and the first result says why.
func (j *job) prepareNewTablespaces(ctx context.Context) (copyReason, err error) {
	all, err := j.leader.listTablespaces(ctx, j.localServer, "")
	for _, t := range all {
		switch {
		case !t.missing:
		case j.leader.hasLocalTablespaceIn(t.localDir):
			return nil, fmt.Errorf("tablespace directory %s is in use by the leader on this host: choose another with --tablespace-mapping", t.location)
		case t.localDir != t.location:
			copyReason = fmt.Errorf("tablespace %s must be relocated to %s", t.location, t.localDir)
		default:
			if err := os.MkdirAll(t.localDir, 0o700); err != nil {
				return nil, fmt.Errorf("could not create a tablespace directory (create it, or choose another with --tablespace-mapping): %w", err)
			}
			if err := j.chown(t.localDir); err != nil {
				return nil, err
			}
		}
	}
	return copyReason, err
}

// mapTablespace returns the local directory for a new tablespace, according to TablespaceMapping.
func (r *Rejoin) mapTablespace(location string) string {
	for _, m := range r.TablespaceMapping {
		if from, to, ok := strings.Cut(m, "="); ok && from == location {
			return to
		}
	}
	return location
}

// checkDiskSpace fails if a base backup does not fit into dir and the tablespaces' directories, even
// after the given paths have been deleted.
func (j *job) checkDiskSpace(ctx context.Context, dir string, tablespaces []tablespace, deleted []string) error {
	var size uint64
	err := j.leader.conn.QueryRow(ctx, "SELECT COALESCE(sum(pg_database_size(oid)), 0)::bigint FROM pg_database WHERE has_database_privilege(oid, 'CONNECT')").Scan(&size)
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

// pruneOldDataDirs removes the replaced data directories, except for the given number of newest
// ones. With the KeepAll option it removes nothing.
func (j *job) pruneOldDataDirs(keep int) error {
	if j.KeepAll {
		return nil
	}
	entries, err := os.ReadDir(filepath.Dir(j.data))
	if err != nil {
		return err
	}
	var all []string
	for _, e := range entries {
		if base := filepath.Base(j.data); e.IsDir() && oldDataDirSuffix.ReplaceAllString(e.Name(), "") == base && e.Name() != base {
			all = append(all, filepath.Join(filepath.Dir(j.data), e.Name()))
		}
	}
	slices.Sort(all)
	for _, old := range all[:max(len(all)-keep, 0)] {
		j.Log.Warn("removing an old data directory", "directory", old)
		err = errors.Join(err, j.removeOldDataDir(old))
	}
	return err
}

// removeOldDataDir removes a replaced data directory, and the tablespace and WAL directories that
// only it uses.
func (j *job) removeOldDataDir(old string) error {
	err := checkForMounts(old, isAnyPath)
	if err != nil {
		return err
	}
	siblings, err := os.ReadDir(filepath.Dir(j.data))
	if err != nil {
		return err
	}
	var inUse []string // by the current data directory, or by one that is kept
	for _, e := range siblings {
		if path := filepath.Join(filepath.Dir(j.data), e.Name()); e.IsDir() && path != old {
			inUse = append(inUse, j.listSymlinkedDirs(path)...)
		}
	}
	major, _ := readMajorVersion(old) // 0 matches no tablespace
	for _, dir := range j.listSymlinkedDirs(old) {
		if containsDir(inUse, dir) || j.leader.hasLocalTablespaceIn(dir) {
			continue
		}
		// The directory may also hold newer base backups, and other servers' files.
		entries, _ := os.ReadDir(dir) // it may no longer exist
		for _, e := range entries {
			if isServersEntry(e.Name(), major) {
				err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
			}
		}
		if copyDirName.MatchString(filepath.Base(dir)) {
			_ = syscall.Rmdir(dir) // fails unless it is empty
		}
	}
	return errors.Join(err, os.RemoveAll(old))
}

// containsDir reports whether one of the paths leads to dir, perhaps through links.
func containsDir(paths []string, dir string) bool {
	want, err := os.Stat(dir)
	return err == nil && slices.ContainsFunc(paths, func(path string) bool {
		st, err := os.Stat(path)
		return err == nil && os.SameFile(st, want)
	})
}

// isInDir reports whether path is dir or lies below it.
func isInDir(path, dir string) bool {
	path, err := filepath.EvalSymlinks(path)
	var ancestors []string
	for ; err == nil && !slices.Contains(ancestors, path); path = filepath.Dir(path) {
		ancestors = append(ancestors, path)
	}
	return containsDir(ancestors, dir)
}

var (
	walEntry        = regexp.MustCompile(`^([0-9A-F]{24}(\..*)?|[0-9A-F]{8}\.history|archive_status|summaries)$`)
	tablespaceEntry = regexp.MustCompile(`^PG_(\d+)(\.\d+)?_\d+$`)
)

// isServersEntry reports whether a server of the given version creates an entry of a tablespace or WAL
// directory. Servers of different versions can share a tablespace directory.
func isServersEntry(name string, major int) bool {
	m := tablespaceEntry.FindStringSubmatch(name)
	return walEntry.MatchString(name) || m != nil && m[1] == strconv.Itoa(major)
}

// checkLinkedDirsAreOwn fails if a tablespace or WAL directory also has other data, which pg_rewind would delete.
func (j *job) checkLinkedDirsAreOwn() error {
	dirs := j.listSymlinkedDirs(j.data)
	for i, dir := range dirs {
		for k, other := range append(slices.Clone(dirs), j.data) {
			if k != i && isInDir(other, dir) {
				return cannotRewind(fmt.Errorf("pg_rewind would delete the files in %s as part of %s", other, dir))
			}
		}
		entries, _ := os.ReadDir(dir) // pg_rewind reports that error
		for _, e := range entries {
			if copyDirName.MatchString(e.Name()) || tablespaceEntry.MatchString(e.Name()) && !isServersEntry(e.Name(), j.major) {
				return cannotRewind(fmt.Errorf("pg_rewind would delete %s", filepath.Join(dir, e.Name())))
			}
		}
	}
	return nil
}

// checkNewTablespacesAreFree fails if pg_rewind would link the server to data that is already there.
func (j *job) checkNewTablespacesAreFree(ctx context.Context) error {
	all, err := j.leader.listTablespaces(ctx, j.localServer, "")
	for _, t := range all {
		entries, _ := os.ReadDir(t.localDir) // prepareNewTablespaces has created it
		if t.missing && slices.ContainsFunc(entries, func(e os.DirEntry) bool { return isServersEntry(e.Name(), j.major) }) {
			return cannotRewind(fmt.Errorf("the leader's tablespace %s holds other data on this host", t.location))
		}
	}
	return err
}

// listSymlinkedDirs returns the targets of a data directory's tablespace links and pg_wal link.
func (j *job) listSymlinkedDirs(data string) (all []string) {
	links, _ := filepath.Glob(filepath.Join(data, "pg_tblspc", "*")) // the pattern is well formed
	for _, link := range append(links, filepath.Join(data, "pg_wal")) {
		if dir, err := readLink(link); err == nil {
			all = append(all, dir)
		}
	}
	return all
}

// readLink is like os.Readlink, but resolves a relative target, and removes a trailing slash.
func readLink(link string) (string, error) {
	target, err := os.Readlink(link)
	if err != nil {
		return "", err
	}
	if filepath.IsAbs(target) {
		return filepath.Clean(target), nil
	}
	return filepath.Join(filepath.Dir(link), target), nil
}
