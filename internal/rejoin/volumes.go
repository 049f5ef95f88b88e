package rejoin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"golang.org/x/sys/unix"
)

// This process may lack one of the server's volumes, for example in its own container. The mount point is
// then an ordinary directory, and what is written there never reaches the server or the archive.

// ErrMissingVolume means that a tablespace or the WAL directory has none of the server's files.
var ErrMissingVolume = errors.New("mount that volume, also in the agent's container; if they are lost, run lsnproxy clone --replace")

// checkLinkedDirsHaveData returns ErrMissingVolume if the local WAL directory is empty, or a tablespace in which the
// other server has tables. One for temporary files may be on a disk that a reboot empties.
func (s *leaderConn) checkLinkedDirsHaveData(ctx context.Context, h *localServer) error {
	for _, link := range listLinks(h.data) {
		if h.holdsServerData(link) {
			continue
		}
		needed := true
		if link != h.path("pg_wal") {
			if err := s.conn.QueryRow(ctx, hasTablesQuery, filepath.Base(link), fmt.Sprintf("PG_%d_", h.major)).Scan(&needed); err != nil {
				return err
			}
		}
		if needed {
			return newMissingVolumeError(link)
		}
	}
	return nil
}

func newMissingVolumeError(link string) error {
	target, _ := readLink(link) // it may be a mount point instead
	return fmt.Errorf("the server's files in %s are missing: %w", cmp.Or(target, link), ErrMissingVolume)
}

// hasTablesQuery takes a tablespace's OID and the prefix of the version's directory. The names of temporary tables begin with t.
const hasTablesQuery = `SELECT EXISTS (SELECT FROM pg_ls_dir('pg_tblspc/' || $1::text, true, false) AS version,
 pg_ls_dir(CASE WHEN starts_with(version, $2) THEN concat_ws('/', 'pg_tblspc', $1, version) END, true, false) AS db,
 pg_ls_dir(CASE WHEN db ~ '^[0-9]+$' THEN concat_ws('/', 'pg_tblspc', $1, version, db) END, true, false) AS file WHERE file ~ '^[0-9]')`

// findOtherRoot returns the running server's root directory if it has another mount namespace, and otherwise "".
func (h *localServer) findOtherRoot() string {
	proc := fmt.Sprint("/proc/", h.postmasterPID())
	theirs, err := os.Readlink(proc + "/ns/mnt")
	if ours, _ := os.Readlink("/proc/self/ns/mnt"); err != nil || ours == theirs {
		return ""
	}
	return proc + "/root"
}

// checkSharesDirs fails if a tablespace or the WAL directory is another directory for the server, given the
// result of findOtherRoot. Its contents prove nothing, because they may be from before the volume was mounted.
func (h *localServer) checkSharesDirs(serverRoot string) error {
	for _, link := range listLinks(h.data) {
		dir := openDirInRoot(link, serverRoot)
		if dir == nil {
			continue
		}
		theirs, err := dir.Stat()
		_ = dir.Close() // it was not written
		if ours, _ := os.Stat(link); err == nil && !os.SameFile(ours, theirs) {
			target, _ := readLink(link) // it may be a mount point instead
			return fmt.Errorf("the server has another directory at %s, so a rejoin would corrupt it: mount that volume in the agent's container too", cmp.Or(target, link))
		}
	}
	return nil
}

// segmentDir matches an absolute directory before a file name with %f, but not one in a URL or after a host name.
var segmentDir = regexp.MustCompile(`(?:^|[\s'"=>])(/[^\s'"%;&|<>]*)/[^\s/]*%f`)

// checkSeesArchive fails if the command names a directory in which the running server has archived segments
// that this process does not see.
func (h *localServer) checkSeesArchive(command string) error {
	if root := h.findOtherRoot(); root != "" {
		return checkArchiveDirs(command, root)
	}
	return nil
}

// checkArchiveDirs compares the command's directories with the same paths below the server's root directory.
func checkArchiveDirs(command, serverRoot string) error {
	for _, m := range segmentDir.FindAllStringSubmatch(command, -1) {
		if isArchiveHidden(m[1], serverRoot) {
			return fmt.Errorf("archive_command writes to %s, where only the server sees the archive: mount that volume in the agent's container too", m[1])
		}
	}
	return nil
}

// maxArchiveSample is how many entries of an archive are read. It may have millions.
const maxArchiveSample = 100

var segmentPrefix = regexp.MustCompile(`^[0-9A-F]{24}`)

// isArchiveHidden needs two segments as proof, because a directory for temporary files has one and need not be shared.
func isArchiveHidden(dir, serverRoot string) bool {
	theirs := openDirInRoot(dir, serverRoot)
	if theirs == nil {
		return false
	}
	defer theirs.Close()
	names, _ := theirs.Readdirnames(maxArchiveSample) // io.EOF if it is empty
	hidden := map[string]bool{}
	for _, name := range names {
		if segment := segmentPrefix.FindString(name); segment != "" {
			if _, err := os.Lstat(filepath.Join(dir, name)); err == nil {
				return false
			}
			hidden[segment] = true
		}
	}
	return len(hidden) >= 2
}

// openDirInRoot returns nil if root is "", or the directory cannot be opened. Absolute links lead to root.
func openDirInRoot(path, root string) *os.File {
	base, err := unix.Open(root, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(base)
	fd, err := unix.Openat2(base, path, &unix.OpenHow{Flags: unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
	if err != nil {
		return nil
	}
	return os.NewFile(uintptr(fd), path)
}
