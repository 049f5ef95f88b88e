package agent

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// listServerDirs returns the directories of the server's tables, WAL and transaction status. It returns false if one
// that the server needs is missing. PostgreSQL starts without a tablespace's files, and replay then creates them empty.
func listServerDirs(data string) (dirs []string, complete bool) {
	version, _ := os.ReadFile(filepath.Join(data, "PG_VERSION")) // without it, no tablespace is found
	own := "/PG_" + strings.TrimSpace(string(version)) + "_*"    // a server of another version may share the location
	glob := func(pattern string) []string {
		names, _ := fs.Glob(os.DirFS(data), pattern) // a damaged PG_VERSION matches nothing
		return names
	}
	links := glob("pg_tblspc/[0-9]*")
	complete = !slices.ContainsFunc(links, func(link string) bool { return len(glob(link+own)) == 0 })
	dirs = []string{"base", "global", "pg_wal"}
	for _, pattern := range []string{"base/*", "pg_xact", "pg_multixact/*", "pg_twophase", "pg_tblspc", "pg_tblspc/*" + own, "pg_tblspc/*" + own + "/*"} {
		dirs = append(dirs, glob(pattern)...)
	}
	return dirs, complete
}

// findLastWrite returns when a file in the server's directories was last changed.
// It looks at each file, so it is much slower than findLastChange.
func findLastWrite(data string) (last time.Time) {
	dirs, _ := listServerDirs(data)
	for _, dir := range dirs {
		entries, _ := os.ReadDir(filepath.Join(data, dir)) // findLastChange reports a missing one
		for _, e := range entries {
			var st syscall.Stat_t
			if syscall.Stat(filepath.Join(data, dir, e.Name()), &st) == nil && st.Mode&syscall.S_IFMT == syscall.S_IFREG {
				last = laterChange(last, &st)
			}
		}
	}
	return last
}

// findLastChange returns when a file was last created, renamed or deleted in the server's directories.
// It returns false if one of them is missing.
func findLastChange(data string) (last time.Time, complete bool) {
	dirs, complete := listServerDirs(data)
	for _, dir := range dirs {
		var st syscall.Stat_t
		if syscall.Stat(filepath.Join(data, dir), &st) != nil {
			return last, false
		}
		last = laterChange(last, &st)
	}
	return last, complete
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
