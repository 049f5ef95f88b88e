package rejoin

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
)

// A base backup needs directories for the data, for each tablespace, and for the WAL if pg_wal is a
// link. The new data directory is created next to the current one. The other locations are often
// mount points, so the backup uses a new subdirectory of each. The old data directory thus stays
// complete.

// timestampLayout formats the time in the names of new and replaced directories.
const timestampLayout = "20060102T150405"

var (
	copyDirName      = regexp.MustCompile(`^(rejoined|replaced)-\d{8}T\d{6}$`)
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
	link     string // the local server's entry in pg_tblspc
	wiped    bool   // the leader's directory is empty or missing, as on a volume that is not mounted
}

// listTablespaces returns the leader's tablespaces outside its data directory, each with the local
// directory for its copy.
func (s *leaderConn) listTablespaces(ctx context.Context, h *localServer, stamp string) (all []tablespace, err error) {
	rows, err := s.conn.Query(ctx, `SELECT oid, pg_tablespace_location(oid),
 CASE WHEN pg_has_role('pg_read_all_stats', 'USAGE') THEN COALESCE(pg_tablespace_size(oid), 0) ELSE 0 END,
 NOT EXISTS (SELECT FROM pg_ls_dir('pg_tblspc/' || oid, true, false) AS entry WHERE starts_with(entry, $1))
 FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%'`, fmt.Sprintf("PG_%d_", h.major))
	if err != nil {
		return nil, err
	}
	var oid uint32
	var t tablespace
	s.tablespaceDirs = nil
	_, err = pgx.ForEachRow(rows, []any{&oid, &t.location, &t.size, &t.wiped}, func() error {
		s.tablespaceDirs = append(s.tablespaceDirs, t.location)
		t.localDir, t.missing = s.mapTablespace(t.location), true
		t.link = h.path("pg_tblspc/" + strconv.FormatUint(uint64(oid), 10))
		if here, err := readLink(t.link); err == nil && !s.hasLocalTablespaceIn(here) {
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
	return s.sameHost && (slices.Contains(s.tablespaceDirs, dir) || containsDir(s.tablespaceDirs, dir))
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
		if from, to, ok := strings.Cut(m, "="); ok && filepath.Clean(from) == filepath.Clean(location) {
			return to
		}
	}
	return location
}
