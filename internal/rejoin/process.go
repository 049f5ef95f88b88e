package rejoin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/pgproc"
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

var errStarted = errors.New("someone has started the server during the rejoin: try again")

// checkStillStopped precedes each change of the server's files. Until the first one, nothing keeps an
// operator or a service manager from starting the server.
func (h *localServer) checkStillStopped() error {
	if h.postmasterPID() != 0 {
		return errStarted
	}
	return CheckNoHiddenServer(h.data)
}

// isServerProcess reports whether a process may be a PostgreSQL server of the given data directory.
func isServerProcess(pid int, data string) bool {
	yes, err := checkServerProcess(pid, data)
	if errors.Is(err, os.ErrPermission) { // another user's process, or this one may not inspect it
		process, err := os.Stat("/proc/" + strconv.Itoa(pid))
		dir, dirErr := os.Stat(data)
		return err == nil && dirErr == nil && process.Sys().(*syscall.Stat_t).Uid == dir.Sys().(*syscall.Stat_t).Uid
	}
	return yes
}

// checkServerProcess reports whether a process runs postgres in the given data directory, which is
// every server process's working directory.
func checkServerProcess(pid int, data string) (bool, error) {
	proc := filepath.Join("/proc", strconv.Itoa(pid))
	name, err := os.ReadFile(filepath.Join(proc, "comm"))
	if err != nil || !runsPostgres(proc, strings.TrimSpace(string(name))) {
		return false, err
	}
	cwd, err := os.Stat(filepath.Join(proc, "cwd")) // a zombie has none
	if err != nil {
		return false, err
	}
	dir, err := os.Stat(data)
	return err == nil && os.SameFile(cwd, dir), err
}

// runsPostgres also accepts a renamed program, but not a script such as an archive_command named postgres-archive.
func runsPostgres(proc, name string) bool {
	switch {
	case name == "postgres", name == "postmaster":
		return true
	case !strings.HasPrefix(name, "postgres"):
		return false
	}
	program, err := os.Readlink(filepath.Join(proc, "exe"))
	return err != nil || strings.HasPrefix(filepath.Base(program), "postgres")
}

// stop shuts the server down in fast mode, and in immediate mode if that times out. It returns when
// all of the server's processes have ended.
func (h *localServer) stop(ctx context.Context) error {
	if !h.holdsUnarchivedWALAsFollower(ctx) { // the restartpoint of a fast shutdown would delete that WAL
		if err := h.signalAndWait(ctx, syscall.SIGINT); err != nil {
			return err
		}
	}
	if err := h.signalAndWait(ctx, syscall.SIGQUIT); err != nil {
		return err
	}
	return h.killOrphans(ctx)
}

// signalAndWait signals the postmaster, if there is one. It waits until that has ended, or until further
// waiting is useless.
func (h *localServer) signalAndWait(ctx context.Context, signal syscall.Signal) error {
	pid := h.postmasterPID()
	if pid == 0 || ctx.Err() != nil {
		return nil
	}
	// A fast shutdown would archive a former leader's last segment. A follower that restores it replays past the branch point.
	archiverStopped := signal == syscall.SIGINT && !h.HasUnarchivedWAL() && pgproc.StopArchiver(pid) != 0
	if err := syscall.Kill(pid, signal); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("could not stop the server: %w", err)
	}
	signaledAt := time.Now()
	lookedAt := signaledAt
	waitWhileArchiving(ctx, h.path("pg_wal"), func() bool {
		if signal != syscall.SIGINT || time.Since(lookedAt) < 500*time.Millisecond {
			return !isServerProcess(pid, h.data)
		}
		lookedAt = time.Now()
		if time.Since(signaledAt) > receiverExitLimit && pgproc.FindAuxiliary(pid, "walreceiver") != 0 {
			return true
		}
		// A standby that does not respond would keep it running for wal_sender_timeout.
		return h.hasShutdownCheckpoint(ctx) && (archiverStopped || !h.HasUnarchivedWAL())
	})
	return nil
}

// receiverExitLimit is how long a WAL receiver may hold up a fast shutdown. On PostgreSQL 15, one that waits for its
// upstream server to catch up ignores the request, and synchronous commits may be waiting for this rejoin.
const receiverExitLimit = 2 * time.Second

func (h *localServer) hasShutdownCheckpoint(ctx context.Context) bool {
	control, err := h.readControlData(ctx)
	return err == nil && control.state == "shut down"
}

// waitWhileArchiving repeats waitFor for as long as the archiver makes progress. Ending the archiver
// could leave a partial file in the archive.
func waitWhileArchiving(ctx context.Context, walDir string, done func() bool) {
	for {
		backlog := len(listReadyFiles(walDir))
		if waitFor(ctx, done) || len(listReadyFiles(walDir)) >= backlog {
			return
		}
	}
}

// killOrphans ends the processes that outlived a killed postmaster. They could still write WAL, and
// they keep a new server from starting.
func (h *localServer) killOrphans(ctx context.Context) error {
	if h.isRunning() {
		return errors.Join(errors.New("the server is still running"), ctx.Err())
	}
	gone := waitFor(ctx, func() bool {
		processes := h.listServerProcesses()
		for _, pid := range processes {
			if !h.isRunning() {
				_ = syscall.Kill(pid, syscall.SIGKILL) // it may have ended meanwhile
			}
		}
		return len(processes) == 0 && !h.isRunning()
	})
	if !gone && ctx.Err() == nil {
		return errors.New("processes of the stopped server are still running")
	}
	return ctx.Err()
}

// listServerProcesses returns the PostgreSQL processes that are known to run in the data directory.
func (h *localServer) listServerProcesses() []int {
	return slices.DeleteFunc(pgproc.List(), func(pid int) bool {
		yes, _ := checkServerProcess(pid, h.data)
		return !yes
	})
}

// waitFor polls a condition for up to 30 seconds, and reports whether it became true.
func waitFor(ctx context.Context, done func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for !done() {
		select {
		case <-ctx.Done():
			return false
		case <-time.After(5 * time.Millisecond):
		}
	}
	return true
}

func (h *localServer) isRunning() bool { return h.postmasterPID() != 0 }

// removeStaleLockFiles removes the lock files of a server that has crashed. PostgreSQL handles postmaster.pid if the process
// no longer exists, and it finds the server's remaining backends without that file, through their shared memory. The
// sockets' lock files are removed in either case, because the ID may be reused after postmaster.pid is gone.
func (h *localServer) removeStaleLockFiles(ctx context.Context) error {
	lock, _ := os.ReadFile(h.path("postmaster.pid")) // missing if the server is stopped
	lines := strings.Split(string(lock), "\n")
	pid, err := strconv.Atoi(strings.TrimPrefix(lines[0], "-"))
	if err != nil || isServerProcess(pid, h.data) {
		return nil
	}
	// Lines 3 and 4 have the port and the first socket directory. A copy has the file of its original, which may be running.
	if len(lines) > 4 && !isServerProcess(pid, lines[1]) {
		for _, dir := range append(h.listSocketDirs(ctx), lines[4]) {
			path := filepath.Join(dir, ".s.PGSQL."+lines[3]+".lock")
			if !filepath.IsAbs(path) {
				path = h.path(path)
			}
			if text, _ := os.ReadFile(path); strings.HasPrefix(string(text), lines[0]+"\n"+lines[1]+"\n") {
				err = errors.Join(err, os.Remove(path))
			}
		}
	}
	if _, statErr := os.Stat("/proc/" + strconv.Itoa(pid)); statErr != nil || h.isRunning() { // someone may have started it meanwhile
		return nil // a lock file that remains does no harm yet
	}
	return errors.Join(err, os.Remove(h.path("postmaster.pid")))
}

// listSocketDirs returns unix_socket_directories, or nothing if the configuration cannot be read.
func (h *localServer) listSocketDirs(ctx context.Context) (dirs []string) {
	if h.findConfig(ctx) != nil {
		return nil
	}
	list, _ := h.readSetting(ctx, "unix_socket_directories") // the start reports an invalid configuration
	for dir := range strings.SplitSeq(list, ",") {
		dirs = append(dirs, strings.Trim(dir, ` "`))
	}
	return dirs
}
