package rejoin

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/internal/pgproc"
)

// The process ID in postmaster.pid means nothing outside the server's PID namespace, so a server in
// another container looks as if it had crashed.

var (
	errHiddenServer  = errors.New("a server in another container or PID namespace is using the data directory: stop it first")
	errEndsContainer = errors.New("the server's stop would end its container and this command: stop the container, and run the command in another one with the same volumes")
)

// serverExitLimit is how long the processes of a killed server may take to close their files.
const serverExitLimit = 300 * time.Millisecond

// CheckNoHiddenServer fails if a server that this process cannot signal is seen to run in the data directory.
func CheckNoHiddenServer(data string) error {
	h := &localServer{data: data}
	if !h.seesHiddenServer() {
		return nil
	}
	if time.Sleep(serverExitLimit); !h.seesHiddenServer() {
		return nil
	}
	return errHiddenServer
}

// seesHiddenServer looks several times, because a WAL receiver has no file open between two segments. It does not
// repeat a slow look at a large pg_wal, which would turn a leader's restart into a failover.
func (h *localServer) seesHiddenServer() bool {
	began := time.Now()
	for range 4 {
		if _, err := os.Stat(h.path("postmaster.pid")); err != nil || h.isRunning() {
			return false
		}
		if processes := h.listServerProcesses(); len(processes) > 0 { // those in this namespace have outlived their postmaster
			return slices.ContainsFunc(processes, isInOtherPIDNamespace)
		}
		if hasHiddenWriter(h.path("global")) || hasHiddenWriter(h.path("pg_wal")) {
			return true
		}
		if time.Since(began) > 100*time.Millisecond {
			break
		}
		time.Sleep(5 * time.Millisecond)
	}
	return false
}

func isInOtherPIDNamespace(pid int) bool {
	own, _ := os.Readlink("/proc/self/ns/pid") // it fails only if the next call does
	other, err := os.Readlink("/proc/" + strconv.Itoa(pid) + "/ns/pid")
	return err == nil && other != own
}

// serverFileName matches relation files and WAL segments.
var serverFileName = regexp.MustCompile(`^[0-9A-F]+$`)

// showsOpenFiles reports whether dir is on a file system that refuses a read lease only for a file that is open for
// writing. A network file system refuses it for other reasons too.
func showsOpenFiles(dir string) bool {
	var fs unix.Statfs_t
	local := []uint32{unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC}
	return unix.Statfs(dir, &fs) == nil && slices.Contains(local, uint32(fs.Type))
}

// hasHiddenWriter reports whether a process outside this PID namespace is known to have one of a server's files in dir open for writing.
func hasHiddenWriter(dir string) bool {
	if !showsOpenFiles(dir) {
		return false
	}
	entries, _ := os.ReadDir(dir) // a later step reports an unreadable directory
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		if !e.Type().IsRegular() || !serverFileName.MatchString(e.Name()) {
			return false
		}
		f, err := os.Open(filepath.Join(dir, e.Name()))
		if err != nil {
			return false
		}
		defer f.Close() // this ends the lease
		_, err = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_RDLCK)
		return errors.Is(err, unix.EAGAIN) && !isOpenInThisNamespace(f)
	})
}

// isOpenInThisNamespace reports whether another process in this PID namespace has the file open. Before PostgreSQL 16, a
// program that the server runs inherits its files, and can outlive it.
func isOpenInThisNamespace(f *os.File) bool {
	file, err := f.Stat()
	return err == nil && slices.ContainsFunc(pgproc.List(), func(pid int) bool {
		if pid == os.Getpid() || isInOtherPIDNamespace(pid) {
			return false
		}
		descriptors, _ := filepath.Glob("/proc/" + strconv.Itoa(pid) + "/fd/*") // the pattern is valid
		return slices.ContainsFunc(descriptors, func(path string) bool {
			if target, _ := os.Readlink(path); filepath.Base(target) != file.Name() { // Stat could hang on a network file system
				return false
			}
			other, err := os.Stat(path)
			return err == nil && os.SameFile(file, other)
		})
	})
}
