package agent

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// findLastWrite returns when a file of the server's tables, WAL or transaction status was last changed.
// It looks at each file, so it is much slower than findLastChange.
func findLastWrite(data string) (last time.Time) {
	for _, pattern := range []string{"base/*/*", "global/*", "pg_wal/*", "pg_xact/*", "pg_tblspc/*/PG_*/*/*"} {
		names, _ := fs.Glob(os.DirFS(data), pattern) // the pattern is valid
		for _, name := range names {
			var st syscall.Stat_t
			if syscall.Stat(filepath.Join(data, name), &st) == nil && st.Mode&syscall.S_IFMT == syscall.S_IFREG {
				last = laterChange(last, &st)
			}
		}
	}
	return last
}

// findLastChange returns when a file was last created, renamed or deleted among the server's tables
// and WAL. It returns false if their directories are missing.
func findLastChange(data string) (last time.Time, complete bool) {
	databases, _ := filepath.Glob(filepath.Join(data, "base", "*")) // a pattern character in data only hides them
	for _, dir := range append(databases, filepath.Join(data, "base"), filepath.Join(data, "global"), filepath.Join(data, "pg_wal")) {
		var st syscall.Stat_t
		if syscall.Stat(dir, &st) != nil {
			return last, false
		}
		last = laterChange(last, &st)
	}
	return last, true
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
