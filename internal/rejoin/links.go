package rejoin

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
)

// containsDir reports whether one of the paths leads to dir, perhaps through links.
func containsDir(paths []string, dir string) bool {
	return slices.ContainsFunc(paths, func(path string) bool { return isSameFile(path, dir) })
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func isSameFile(a, b string) bool {
	first, err := os.Stat(a)
	if err != nil {
		return false
	}
	second, err := os.Stat(b)
	return err == nil && os.SameFile(first, second)
}

// maxPathSteps ends the search through a cycle of links.
const maxPathSteps = 1000

// leadsThrough reports whether path is dir, or needs an entry of dir to reach its target.
func leadsThrough(path, dir string) bool {
	steps := []string{path}
	for i := 0; i < min(len(steps), maxPathSteps); i++ {
		parent := filepath.Dir(steps[i])
		realParent, _ := filepath.EvalSymlinks(parent) // empty if it does not exist
		target, _ := readLink(filepath.Join(cmp.Or(realParent, parent), filepath.Base(steps[i])))
		for _, next := range []string{parent, target} {
			if next != "" && !slices.Contains(steps, next) {
				steps = append(steps, next)
			}
		}
	}
	return containsDir(steps, dir)
}

var (
	walEntry        = regexp.MustCompile(`^([0-9A-F]{24}(\..*)?|[0-9A-F]{8}\.history|archive_status|summaries)$`)
	tablespaceEntry = regexp.MustCompile(`^PG_(\d+)(\.\d+)?_\d+$`)
)

// isServersEntry reports whether a server of the given version creates an entry of a tablespace or WAL
// directory. Servers of different versions can share a tablespace directory.
func isServersEntry(name string, major int) bool {
	m := tablespaceEntry.FindStringSubmatch(name)
	return walEntry.MatchString(name) || m != nil && m[1] == strconv.Itoa(major)
}

// checkLinkedDirsAreOwn fails if a tablespace or WAL directory also has other data, which pg_rewind would delete.
func (h *localServer) checkLinkedDirsAreOwn() error {
	dirs := h.listSymlinkedDirs(h.data)
	for i, dir := range dirs {
		if err := h.checkOutsideDataDir(dir); err != nil {
			return err
		}
		for k, other := range append(slices.Clone(dirs), h.data) {
			if k != i && leadsThrough(other, dir) {
				return cannotRewind(fmt.Errorf("pg_rewind would delete the files in %s as part of %s", other, dir))
			}
		}
		entries, _ := os.ReadDir(dir) // pg_rewind reports that error
		for _, e := range entries {
			if copyDirName.MatchString(e.Name()) || tablespaceEntry.MatchString(e.Name()) && !isServersEntry(e.Name(), h.major) {
				return cannotRewind(fmt.Errorf("pg_rewind would delete %s", filepath.Join(dir, e.Name())))
			}
		}
	}
	return nil
}

// checkOutsideDataDir fails for a tablespace or WAL directory that a rewind would move aside with the server's own files.
func (h *localServer) checkOutsideDataDir(dir string) error {
	if leadsThrough(dir, h.data) {
		return cannotRewind(fmt.Errorf("%s is inside the data directory", dir))
	}
	return nil
}

// checkDestinations fails if a base backup would write a tablespace or the WAL into the data directory that it
// replaces. If ownFilesInPlace is set, the server's own files go from there to the copy, and take that data along.
func (h *localServer) checkDestinations(tablespaces []tablespace, ownFilesInPlace bool) error {
	dirs := h.listSymlinkedDirs(h.data)
	for _, t := range tablespaces {
		dirs = append(dirs, t.localDir)
	}
	entries, err := os.ReadDir(h.data)
	for _, dir := range dirs {
		isKept := ownFilesInPlace && !slices.ContainsFunc(entries, func(e os.DirEntry) bool {
			entry := h.path(e.Name()) // pg_wal may be the link to dir itself
			return !isServerSpecificFile(e.Name()) && (e.IsDir() && leadsThrough(dir, entry) || leadsThrough(filepath.Dir(dir), entry))
		})
		if !isKept && leadsThrough(dir, h.data) {
			return fmt.Errorf("%s is inside the data directory: move it, or use --tablespace-mapping for a new tablespace", dir)
		}
	}
	return err
}

// checkLinkedDirsSurvived fails if pg_rewind has emptied a tablespace or WAL directory. checkLinkedDirsAreOwn
// cannot see every way in which one lies inside another, such as a bind mount.
func (h *localServer) checkLinkedDirsSurvived(tablespaces []tablespace) error {
	for _, dir := range h.listSymlinkedDirs(h.data) {
		isWiped := slices.ContainsFunc(tablespaces, func(t tablespace) bool { target, _ := readLink(t.link); return t.wiped && target == dir })
		if !isWiped && !h.holdsServerData(dir) {
			return cannotRewind(fmt.Errorf("pg_rewind has deleted the contents of %s", dir))
		}
	}
	return nil
}

// checkLeaderHasTablespaces fails if the server has tables in a tablespace whose files the leader has lost.
// They may be the only copy.
func checkLeaderHasTablespaces(tablespaces []tablespace) error {
	for _, t := range tablespaces {
		if !t.wiped {
			continue
		}
		if files, _ := fs.Glob(os.DirFS(t.link), "PG_*/[0-9]*/[0-9]*"); len(files) > 0 { // the pattern is valid
			return cannotRewind(fmt.Errorf("the leader has lost the files of tablespace %s, which this server has", t.location))
		}
	}
	return nil
}

// holdsServerData reports whether dir has a tablespace of the server's version, or WAL.
func (h *localServer) holdsServerData(dir string) bool {
	entries, _ := os.ReadDir(dir) // it may not exist
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool { return isServersEntry(e.Name(), h.major) })
}

// checkNewTablespacesAreFree fails if pg_rewind would link the server to data that is already there.
func (j *job) checkNewTablespacesAreFree(tablespaces []tablespace) error {
	for _, t := range tablespaces {
		if err := j.checkOutsideDataDir(t.localDir); t.missing && err != nil {
			return err
		}
		if t.missing && j.holdsServerData(t.localDir) {
			return cannotRewind(fmt.Errorf("the leader's tablespace %s holds other data on this host", t.location))
		}
	}
	return nil
}

// listSymlinkedDirs returns the targets of a data directory's tablespace links and pg_wal link.
func (h *localServer) listSymlinkedDirs(data string) (all []string) {
	for _, link := range listLinks(data) {
		if dir, err := readLink(link); err == nil {
			all = append(all, dir)
		}
	}
	return all
}

// listLinks returns the entries of a data directory that may be links to a tablespace or to the WAL.
func listLinks(data string) (links []string) {
	entries, _ := os.ReadDir(filepath.Join(data, "pg_tblspc")) // a damaged data directory may lack it
	for _, e := range entries {
		links = append(links, filepath.Join(data, "pg_tblspc", e.Name()))
	}
	return append(links, filepath.Join(data, "pg_wal"))
}

// readLink is like os.Readlink, but resolves a relative target, and removes a trailing slash.
func readLink(link string) (string, error) {
	target, err := os.Readlink(link)
	if err != nil {
		return "", err
	}
	if filepath.IsAbs(target) {
		return filepath.Clean(target), nil
	}
	return filepath.Join(filepath.Dir(link), target), nil
}
