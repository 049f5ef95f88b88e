package rejoin

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// usedDir is a tablespace or WAL directory of a running server. A copy of its data directory that was made
// with cp has the same links.
type usedDir struct {
	data, path string // as that server sees them; in a container, the same path is another directory
	info       os.FileInfo
}

func (u usedDir) isAt(path string) bool {
	info, err := os.Stat(path)
	return err == nil && os.SameFile(info, u.info)
}

// listDirsOfOtherServers returns the linked directories of the running servers of this version that this
// process can see, except for the server in data.
func (h *localServer) listDirsOfOtherServers(data string) (all []usedDir) {
	seen := []string{data}
	processes, _ := filepath.Glob("/proc/[0-9]*") // the pattern is well formed
	for _, proc := range processes {
		// Each read fails if the process has ended or is another user's.
		name, _ := os.ReadFile(proc + "/comm")
		cwd := proc + "/cwd"
		if !runsPostgres(proc, strings.TrimSpace(string(name))) || containsDir(seen, cwd) {
			continue
		}
		if major, _ := readMajorVersion(cwd); major != h.major {
			continue
		}
		seen = append(seen, cwd)
		other, _ := os.Readlink(cwd)
		for _, link := range listLinks(cwd) {
			path, err := os.Readlink(link)
			if err != nil {
				continue
			}
			if !filepath.IsAbs(path) {
				path = filepath.Join(other, strings.TrimPrefix(filepath.Dir(link), cwd), path)
			}
			if info, err := statInRoot(proc+"/root", path); err == nil {
				all = append(all, usedDir{other, filepath.Clean(path), info})
			}
		}
	}
	return all
}

// statInRoot is like os.Stat for a process with the given root directory.
func statInRoot(root, path string) (os.FileInfo, error) {
	dir, err := os.Open(root)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	fd, err := unix.Openat2(int(dir.Fd()), path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
	if err != nil { // before Linux 5.6; an absolute link on the way then leads into this process's root
		return os.Stat(root + path)
	}
	f := os.NewFile(uintptr(fd), path)
	defer f.Close()
	return f.Stat()
}

// checkNoOtherUser fails if a running server has a tablespace or its WAL among this server's files.
func (j *job) checkNoOtherUser() error {
	// prepareNewTablespaces handles the leader's tablespaces.
	dirs := append(slices.DeleteFunc(j.listSymlinkedDirs(j.data), j.leader.hasLocalTablespaceIn), j.path("pg_wal"))
	for _, u := range j.listDirsOfOtherServers(j.data) {
		if slices.ContainsFunc(dirs, u.isAt) || u.isAt(u.path) && leadsThrough(u.path, j.data) {
			return fmt.Errorf("%s is also used by the server that runs in %s: if %s is the right data directory, "+
				"stop its server, and run lsnproxy clone with a new directory and --tablespace-mapping", u.path, u.data, j.Data)
		}
	}
	return nil
}
