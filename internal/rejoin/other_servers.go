package rejoin

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// A copy of a data directory that was made with cp has the same links as the original.

// findOtherUser returns the data directory, other than data, of a running server of this version that
// has a tablespace or its WAL in dir. It returns "" if this process can see none.
func (h *localServer) findOtherUser(dir, data string) string {
	processes, _ := filepath.Glob("/proc/[0-9]*") // the pattern is well formed
	for _, proc := range processes {
		// Each read fails if the process has ended or is another user's.
		name, _ := os.ReadFile(proc + "/comm")
		cwd := proc + "/cwd"
		if !runsPostgres(proc, strings.TrimSpace(string(name))) || containsDir([]string{cwd}, data) {
			continue
		}
		if major, _ := readMajorVersion(cwd); major != h.major {
			continue
		}
		for _, link := range listLinks(cwd) {
			if target, _ := os.Readlink(link); filepath.IsAbs(target) {
				link = proc + "/root" + target // in a container, the same path is another directory
			}
			if containsDir([]string{link}, dir) {
				other, _ := os.Readlink(cwd)
				return other
			}
		}
	}
	return ""
}

// checkNoOtherUser fails if a running server uses one of this server's tablespace or WAL directories.
// prepareNewTablespaces handles the leader's tablespaces.
func (j *job) checkNoOtherUser() error {
	for _, dir := range j.listSymlinkedDirs(j.data) {
		if other := j.findOtherUser(dir, j.data); other != "" && !j.leader.hasLocalTablespaceIn(dir) {
			return fmt.Errorf("%s is also used by the server that runs in %s: check that %s is the right data directory", dir, other, j.Data)
		}
	}
	return nil
}
