package agent

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// listServerDirs returns the directories of the server's tables, WAL and transaction status, relative to data.
func listServerDirs(data string) []string {
	dirs, own := []string{"base", "global", "pg_wal"}, "pg_tblspc/*/"+versionDirPattern(data)
	for _, pattern := range []string{"base/*", "pg_xact", "pg_multixact/*", "pg_twophase", "pg_tblspc", own, own + "/*"} {
		dirs = append(dirs, globIn(data, pattern)...)
	}
	return dirs
}

// versionDirPattern matches the server's own directory in a tablespace, whose location a server of another version may share.
func versionDirPattern(data string) string {
	version, _ := os.ReadFile(filepath.Join(data, "PG_VERSION")) // without it, no tablespace is found
	return "PG_" + strings.TrimSpace(string(version)) + "_*"
}

func globIn(dir, pattern string) []string {
	names, _ := fs.Glob(os.DirFS(dir), pattern) // a damaged PG_VERSION matches nothing
	return names
}

// knownDirs remembers the directories that may be on other volumes. An unmount, or the rename of a
// parent, replaces their files without changing the time of any of them.
type knownDirs struct {
	pid        int                    // the latest postmaster
	rejoinedAt time.Time              // see rejoiner.RejoinedAt
	byEntry    map[string]os.FileInfo // for a tablespace's link, the server's own directory there
}

// update reports whether a directory of the stopped server has vanished or been replaced. PostgreSQL would start, and replay
// would create empty tables there. A tablespace that was never seen may be only for temporary files, on a disk that a reboot empties.
func (k *knownDirs) update(data string, pid int) (changed bool) {
	if at := rejoiner.RejoinedAt(data); k.byEntry == nil || pid != 0 && pid != k.pid || !at.Equal(k.rejoinedAt) {
		*k = knownDirs{pid, at, map[string]os.FileInfo{}}
	}
	entries := append(globIn(data, "pg_tblspc/*"), "base", "pg_wal")
	maps.DeleteFunc(k.byEntry, func(entry string, _ os.FileInfo) bool { return !slices.Contains(entries, entry) })
	for _, entry := range entries {
		if was, known := k.byEntry[entry]; !known {
			if now := statOwnDir(data, entry); now != nil {
				k.byEntry[entry] = now
			}
		} else if pid == 0 { // a volume that hangs must not hold up the repairs of a running server
			changed = changed || !os.SameFile(was, statOwnDir(data, entry))
		}
	}
	return changed
}

// statOwnDir returns nil if the directory is missing.
func statOwnDir(data, entry string) os.FileInfo {
	if strings.HasPrefix(entry, "pg_tblspc/") {
		entry += "/" + versionDirPattern(data)
	}
	for _, name := range globIn(data, entry) {
		if info, err := os.Stat(filepath.Join(data, name)); err == nil {
			return info
		}
	}
	return nil
}

// findLastWrite returns when a file in the server's directories was last changed.
// It looks at each file, so it is much slower than findLastChange.
func findLastWrite(data string) (last time.Time) {
	for _, dir := range listServerDirs(data) {
		entries, _ := os.ReadDir(filepath.Join(data, dir)) // findLastChange reports a missing one
		for _, e := range entries {
			var st syscall.Stat_t
			if (dir != "pg_wal" || walFileName.MatchString(e.Name())) && syscall.Stat(filepath.Join(data, dir, e.Name()), &st) == nil && st.Mode&syscall.S_IFMT == syscall.S_IFREG {
				last = laterChange(last, &st)
			}
		}
	}
	return last
}

// findLastChange returns when a file was last created, renamed or deleted in the server's directories, except in pg_wal.
// It returns false if one of them is missing.
func findLastChange(data string) (last time.Time, complete bool) {
	for _, dir := range listServerDirs(data) {
		var st syscall.Stat_t
		if syscall.Stat(filepath.Join(data, dir), &st) != nil {
			return last, false
		}
		if dir != "pg_wal" {
			last = laterChange(last, &st)
		}
	}
	return last, true
}

// walFileName matches segments and history files. Other files in pg_wal may come from a restore_command or
// an archive_command that has outlived the server.
var walFileName = regexp.MustCompile(`^([0-9A-F]{24}(\.partial)?|[0-9A-F]{8}\.history)$`)

// hasForeignWALChange reports whether another program has created, renamed or deleted a WAL file.
func (r *repairer) hasForeignWALChange() bool {
	dir := filepath.Join(r.Data, "pg_wal")
	var st syscall.Stat_t
	var names []string
	entries, _ := os.ReadDir(dir) // findLastChange reports a missing one
	for _, e := range entries {
		if walFileName.MatchString(e.Name()) {
			names = append(names, e.Name())
		}
	}
	if syscall.Stat(dir, &st) == nil && !r.isForeignChange(laterChange(time.Time{}, &st)) {
		r.walFiles = names
	}
	return !slices.Equal(names, r.walFiles)
}

// laterChange returns the later of last and a file's change time. It ignores a time in the future, which is
// from before the clock was set back.
func laterChange(last time.Time, st *syscall.Stat_t) time.Time {
	if at := time.Unix(st.Ctim.Unix()); at.After(last) && !at.After(time.Now()) {
		return at
	}
	return last
}

// findUntouchedPID returns the next value of untouchedPID. Only a start by the agent passes it on to another postmaster.
func (s *situation) findUntouchedPID() int {
	switch {
	case s.server.writable && s.server.ready:
		return s.server.pid
	case s.tampered, s.busy, s.server.pid != 0 && s.server.pid != s.untouchedPID:
		return 0
	}
	return s.untouchedPID
}

func (r *repairer) setUntouchedPID(pid int) {
	r.situation.untouchedPID = pid
	r.update(func(s *state) bool { s.untouchedPID = pid; return false })
}
