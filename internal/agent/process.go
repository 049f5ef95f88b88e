package agent

import (
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/internal/pgproc"
)

// directory identifies a data directory. The path is not enough, because a container can have another
// directory at the same path. Its methods read only /proc and cached attributes, so a hung disk cannot block them.
type directory struct {
	path string
	id   fileID // zero if the file system has failed; the server must still be fenced then
}

type fileID struct{ device, inode uint64 }

func identifyDirectory(path string) directory {
	id, _ := readFileID(path) // zero after an error
	return directory{path, id}
}

func readFileID(path string) (fileID, error) {
	var st unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, path, unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &st); err != nil {
		return fileID{}, err
	}
	return fileID{unix.Mkdev(st.Dev_major, st.Dev_minor), st.Ino}, nil
}

// findServerProcesses returns the processes of the directory's server, including backends that have
// outlived their postmaster.
func (d directory) findServerProcesses() []int {
	return slices.DeleteFunc(pgproc.List(), func(pid int) bool { return !d.isServerProcess(pid) })
}

// isServerProcess reports whether a process is a PostgreSQL process that works in the directory.
func (d directory) isServerProcess(pid int) bool {
	proc := "/proc/" + strconv.Itoa(pid)
	if dir, err := os.Readlink(proc + "/cwd"); err != nil || dir != d.path {
		return false
	}
	if id, err := readFileID(proc + "/cwd"); errors.Is(err, os.ErrNotExist) || err == nil && d.id != (fileID{}) && id != d.id {
		return false
	}
	name, _ := os.ReadFile(proc + "/comm") // empty if the process has exited
	return string(name) == "postgres\n" || string(name) == "postmaster\n"
}

// isOrphan reports whether a server process has outlived its postmaster. postmaster.pid cannot show that,
// because it has another number for a postmaster in its own PID namespace.
func (d directory) isOrphan(pid int) bool {
	return !d.hasPostmaster(pid) && strings.HasPrefix(pgproc.ReadTitle(pid), "postgres: ")
}

func (d directory) hasPostmaster(pid int) bool {
	parent, _ := strconv.Atoi(readProcessStatus(pid, "PPid")) // 0 if the process has exited
	return d.isServerProcess(parent)
}

func isProcessSuspended(pid int) bool { return strings.HasPrefix(readProcessStatus(pid, "State"), "T") }

// isProcessIdle reports whether a process neither runs, nor waits for a disk or a child. It lists the children
// twice, because one can begin or end while the state is read.
func isProcessIdle(pid int) bool {
	hadChild := len(pgproc.ListChildren(pid)) > 0
	state := readProcessStatus(pid, "State")
	return !hadChild && !strings.HasPrefix(state, "R") && !strings.HasPrefix(state, "D") && len(pgproc.ListChildren(pid)) == 0
}

// readProcessStatus returns a field of /proc/PID/status other than the first, or "" if the process has exited.
func readProcessStatus(pid int, field string) string {
	status, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/status")
	_, rest, _ := strings.Cut(string(status), "\n"+field+":\t")
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

// hasPendingShutdownSignal reports whether a suspended postmaster has been sent one of the signals of pg_ctl stop.
func hasPendingShutdownSignal(pid int) bool {
	const signals = 1<<(syscall.SIGTERM-1) | 1<<(syscall.SIGINT-1) | 1<<(syscall.SIGQUIT-1)
	pending, err := strconv.ParseUint(readProcessStatus(pid, "ShdPnd"), 16, 64)
	return err == nil && pending&signals != 0
}
