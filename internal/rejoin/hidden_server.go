package rejoin

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// The process ID in postmaster.pid means nothing outside the server's PID namespace, so a server in
// another container looks as if it had crashed.

var (
	errHiddenServer = errors.New("a server in another container or PID namespace is using the data directory: stop it first")
	errProcessOne   = errors.New("the server is process 1, so its stop would end this command: stop the container, and run the command in another one with the same volumes")
)

// serverExitLimit is how long the processes of a killed server may take to close their files.
const serverExitLimit = time.Second

// checkNoHiddenServer fails if a server that this process cannot signal runs in the data directory.
func (h *localServer) checkNoHiddenServer(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, serverExitLimit)
	defer cancel()
	if !waitFor(ctx, func() bool { return !h.hasHiddenServer() }) {
		return errHiddenServer
	}
	return nil
}

func (h *localServer) hasHiddenServer() bool {
	if _, err := os.Stat(h.path("postmaster.pid")); err != nil || h.isRunning() {
		return false
	}
	if processes := h.listServerProcesses(); len(processes) > 0 { // those in this namespace have outlived their postmaster
		return slices.ContainsFunc(processes, isInOtherPIDNamespace)
	}
	return hasFileOpenForWriting(h.path("global")) || hasFileOpenForWriting(h.path("pg_wal"))
}

func isInOtherPIDNamespace(pid int) bool {
	own, _ := os.Readlink("/proc/self/ns/pid") // it fails only if the next call does
	other, err := os.Readlink("/proc/" + strconv.Itoa(pid) + "/ns/pid")
	return err == nil && other != own
}

// serverFileName matches relation files and WAL segments. A restore_command that has outlived its server writes neither.
var serverFileName = regexp.MustCompile(`^[0-9A-F]+$`)

// showsOpenFiles reports whether dir is on a file system that refuses a read lease only for a file that is open for
// writing. A network file system refuses it for other reasons too.
func showsOpenFiles(dir string) bool {
	var fs unix.Statfs_t
	local := []uint32{unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC}
	return unix.Statfs(dir, &fs) == nil && slices.Contains(local, uint32(fs.Type))
}

// hasFileOpenForWriting reports whether any process on this host is known to have one of a server's files in dir open for writing.
func hasFileOpenForWriting(dir string) bool {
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
		return errors.Is(err, unix.EAGAIN)
	})
}
