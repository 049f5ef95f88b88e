package rejoin

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
)

// This process may lack one of the server's volumes, for example in its own container. The mount point is
// then an ordinary directory, and what is written there never reaches the server or the archive.

// checkSeesLinkedDirs fails if a tablespace or the WAL directory has none of the server's files.
func (h *localServer) checkSeesLinkedDirs() error {
	for _, dir := range h.listSymlinkedDirs(h.data) {
		if !h.holdsServerData(dir) {
			return fmt.Errorf("the server's files in %s are missing: mount that volume, also in the agent's container; if they are lost, run lsnproxy rejoin", dir)
		}
	}
	return nil
}

// segmentDir matches an absolute directory before a file name with %f, but not one in a URL or after a host name.
var segmentDir = regexp.MustCompile(`(?:^|[\s'"=>])(/[^\s'"%;&|<>]*)/[^\s/]*%f`)

// checkSeesArchive fails if the command names a directory in which the running server has archived segments
// that this process does not see.
func (h *localServer) checkSeesArchive(command string) error {
	proc := fmt.Sprint("/proc/", h.postmasterPID())
	theirs, err := os.Readlink(proc + "/ns/mnt")
	if ours, _ := os.Readlink("/proc/self/ns/mnt"); err != nil || ours == theirs {
		return nil
	}
	return checkArchiveDirs(command, proc+"/root")
}

// checkArchiveDirs compares the command's directories with the same paths below the server's root directory.
func checkArchiveDirs(command, serverRoot string) error {
	for _, m := range segmentDir.FindAllStringSubmatch(command, -1) {
		if isArchiveHidden(m[1], serverRoot+m[1]) {
			return fmt.Errorf("archive_command writes to %s, where only the server sees the archive: mount that volume in the agent's container too", m[1])
		}
	}
	return nil
}

// maxArchiveSample is how many entries of an archive are read. It may have millions.
const maxArchiveSample = 100

var segmentPrefix = regexp.MustCompile(`^[0-9A-F]{24}`)

// isArchiveHidden needs two segments as proof, because a directory for temporary files has one and need not be shared.
func isArchiveHidden(ours, theirs string) bool {
	dir, err := os.Open(theirs)
	if err != nil {
		return false
	}
	names, _ := dir.Readdirnames(maxArchiveSample) // without names, nothing is proved
	_ = dir.Close()                                // it was only read
	hidden := map[string]bool{}
	for _, name := range names {
		if segment := segmentPrefix.FindString(name); segment != "" {
			if _, err := os.Lstat(filepath.Join(ours, name)); err == nil {
				return false
			}
			hidden[segment] = true
		}
	}
	return len(hidden) >= 2
}
