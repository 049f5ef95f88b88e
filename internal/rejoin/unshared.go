package rejoin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"regexp"
	"syscall"

	"golang.org/x/sys/unix"
)

// This process may lack one of the server's volumes, for example in its own container. The mount point is
// then an ordinary directory, and what is written there never reaches the server or the archive.

// findServerRoot returns the path of the server's root directory: "/" if the server has this process's
// mount namespace, and "" if it is stopped.
func (h *localServer) findServerRoot() string {
	proc := fmt.Sprint("/proc/", h.postmasterPID())
	theirs, err := os.Readlink(proc + "/ns/mnt")
	if err != nil {
		return ""
	}
	if ours, _ := os.Readlink("/proc/self/ns/mnt"); ours == theirs {
		return "/"
	}
	return proc + "/root"
}

// checkKeepsVolumes fails if the server would lose a volume if this process started it.
func (h *localServer) checkKeepsVolumes(ctx context.Context) error {
	command, _ := h.readCommand(ctx, "archive_command") // the start reports that
	root := h.findServerRoot()
	return cmp.Or(h.checkSharesDirs(root), h.checkSeesArchive(command, root))
}

// checkSharesDirs fails if a tablespace or the WAL directory is another directory for the server, given the
// result of findServerRoot. Its contents prove nothing, because they may be from before the volume was mounted.
func (h *localServer) checkSharesDirs(serverRoot string) error {
	var first error
	for _, link := range listLinks(h.data) { // each finding must be stored
		if err := h.checkSharesDir(link, serverRoot, func(*os.File) bool { return true }); err != nil && first == nil {
			target, _ := readLink(link) // it may be a mount point instead
			first = fmt.Errorf("the server has another directory at %s: %w", cmp.Or(target, link), err)
		}
	}
	return first
}

// segmentDir matches an absolute directory before a file name with %f, but not one in a URL or after a host name.
var segmentDir = regexp.MustCompile(`(?:^|[\s'"=>])(/[^\s'"%;&|<>]*)/[^\s/]*%f`)

// checkSeesArchive fails if the command names a directory in which the server has archived segments
// that this process does not see.
func (h *localServer) checkSeesArchive(command, serverRoot string) error {
	var first error
	for _, m := range segmentDir.FindAllStringSubmatch(command, -1) {
		if err := h.checkSharesDir(m[1], serverRoot, func(theirs *os.File) bool { return hasHiddenSegments(theirs, m[1]) }); err != nil && first == nil {
			first = fmt.Errorf("archive_command writes to %s, where only the server sees the archive: %w", m[1], err)
		}
	}
	return first
}

// checkSharesDir fails if the server has another directory at the path, and that one matters. Only a running
// server can be compared, but a stopped one is rejoined, so a finding is stored with the identity of the
// server's directory. It stands until this process sees that directory, or a comparison refutes it.
func (h *localServer) checkSharesDir(path, serverRoot string, matters func(theirs *os.File) bool) error {
	const advice = "mount that volume in the agent's container too"
	name := fmt.Sprintf("%sunshared-%08x", OwnFilePrefix, crc32.ChecksumIEEE([]byte(path)))
	stored := string(ReadOwnFile(h.data, name))
	refute := func() error {
		if stored == "" {
			return nil
		}
		return os.RemoveAll(h.path(name))
	}
	if serverRoot == "/" { // without opening the directory, whose volume may hang
		return refute()
	}
	theirs, err := openInRoot(path, serverRoot, unix.O_DIRECTORY)
	if err != nil {
		if stored == "" || stored == identifyFile(os.Stat(path)) {
			return nil
		}
		return fmt.Errorf("%s; if it is mounted, delete %s", advice, h.path(name)) // a reboot can renumber the device
	}
	defer theirs.Close()
	id := identifyFile(theirs.Stat())
	if id == "" || id == identifyFile(os.Stat(path)) || !matters(theirs) {
		return refute()
	}
	if id != stored {
		if err := h.writeFile(h.path(name), []byte(id)); err != nil {
			return fmt.Errorf("%s: %w", advice, err)
		}
	}
	return errors.New(advice)
}

// identifyFile takes the result of Stat, and returns "" for an error.
func identifyFile(info os.FileInfo, err error) string {
	if err != nil {
		return ""
	}
	st := info.Sys().(*syscall.Stat_t)
	return fmt.Sprintln(st.Dev, st.Ino)
}

// maxArchiveSample is how many entries of an archive are read. It may have millions.
const maxArchiveSample = 100

var segmentInName = regexp.MustCompile(`[0-9A-F]{24}`)

// hasHiddenSegments needs two segments as proof, because a directory for temporary files has one and need not be shared.
func hasHiddenSegments(theirs *os.File, ours string) bool {
	names, _ := theirs.Readdirnames(maxArchiveSample) // io.EOF if it is empty
	hidden := map[string]bool{}
	for _, name := range names {
		if segment := segmentInName.FindString(name); segment != "" {
			if _, err := os.Lstat(filepath.Join(ours, name)); err != nil {
				hidden[segment] = true
			}
		}
	}
	return len(hidden) >= 2
}

// openInRoot opens a path as a process with that root directory would. It fails if root is "".
func openInRoot(path, root string, flags uint64) (*os.File, error) {
	base, err := unix.Open(root, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(base)
	fd, err := unix.Openat2(base, path, &unix.OpenHow{Flags: flags | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), path), nil
}
