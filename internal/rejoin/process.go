package rejoin

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// PostgreSQL's programs only check that the process named in postmaster.pid exists. After a reboot
// that process ID may belong to another process, which pg_ctl would then signal, and which would
// keep the server from starting.

// postmasterPID returns the process ID of the running server, or 0 if there is none.
func (h *localServer) postmasterPID() int {
	lock, _ := os.ReadFile(h.path("postmaster.pid")) // missing if the server is stopped
	line, _, _ := strings.Cut(string(lock), "\n")
	pid, err := strconv.Atoi(strings.TrimPrefix(line, "-")) // negative in single-user mode
	if err != nil || !isServerProcess(pid, h.data) {
		return 0
	}
	return pid
}

// isServerProcess reports whether a process may be a PostgreSQL server of the given data directory,
// which is every server process's working directory.
func isServerProcess(pid int, data string) bool {
	proc := filepath.Join("/proc", strconv.Itoa(pid))
	name, err := os.ReadFile(filepath.Join(proc, "comm"))
	if err != nil || !strings.HasPrefix(string(name), "post") { // postgres or postmaster
		return false
	}
	cwd, err := os.Stat(filepath.Join(proc, "cwd")) // a zombie has none
	if err != nil {
		return errors.Is(err, os.ErrPermission)
	}
	dir, err := os.Stat(data)
	return err == nil && os.SameFile(cwd, dir)
}

func (h *localServer) isRunning() bool { return h.postmasterPID() != 0 }

// removeStaleLockFiles removes postmaster.pid and the socket's lock file if the process that they
// name exists but is not the server. PostgreSQL handles a process that no longer exists. It also
// finds a dead server's remaining backends without these files, through their shared memory.
func (h *localServer) removeStaleLockFiles() error {
	lock, _ := os.ReadFile(h.path("postmaster.pid")) // missing if the server is stopped
	lines := strings.Split(string(lock), "\n")
	pid, err := strconv.Atoi(strings.TrimPrefix(lines[0], "-"))
	if err != nil {
		return nil
	}
	if _, err := os.Stat("/proc/" + strconv.Itoa(pid)); err != nil || isServerProcess(pid, h.data) {
		return nil
	}
	if len(lines) > 4 && filepath.IsAbs(lines[4]) { // the port and the socket directory
		path := filepath.Join(lines[4], ".s.PGSQL."+lines[3]+".lock")
		if text, _ := os.ReadFile(path); strings.HasPrefix(string(text), lines[0]+"\n"+lines[1]+"\n") {
			err = os.Remove(path)
		}
	}
	return errors.Join(err, os.Remove(h.path("postmaster.pid")))
}
