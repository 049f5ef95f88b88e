package rejoin

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// listSurplusDataDirs returns the replaced data directories, except for the given number of newest ones, and those
// in which a server runs. With the KeepAll option it returns none.
func (j *job) listSurplusDataDirs(keep int) (all []string, err error) {
	if j.KeepAll {
		return nil, nil
	}
	entries, err := os.ReadDir(filepath.Dir(j.data))
	for _, e := range entries {
		if base := filepath.Base(j.data); e.IsDir() && oldDataDirSuffix.ReplaceAllString(e.Name(), "") == base && e.Name() != base {
			all = append(all, filepath.Join(filepath.Dir(j.data), e.Name()))
		}
	}
	slices.Sort(all)
	if i := slices.Index(all, j.keptDir); i >= 0 { // it is the newest, even if the clock has been set back
		all = append(slices.Delete(all, i, i+1), j.keptDir)
	}
	return slices.DeleteFunc(all[:max(len(all)-keep, 0)], func(old string) bool { return (&localServer{data: old}).isRunning() }), err
}

// pruneOldDataDirs removes the directories that listSurplusDataDirs returns.
func (j *job) pruneOldDataDirs(keep int) error {
	surplus, err := j.listSurplusDataDirs(keep)
	if err != nil {
		return err
	}
	for _, old := range surplus {
		j.Log.Warn("removing an old data directory", "directory", old)
		err = errors.Join(err, j.removeOldDataDir(old))
	}
	return err
}

// listPrunedPaths returns the files and directories that pruneOldDataDirs would remove.
func (j *job) listPrunedPaths(keep int) ([]string, error) {
	surplus, err := j.listSurplusDataDirs(keep)
	paths := slices.Clone(surplus)
	for _, old := range surplus {
		unshared, listErr := j.listUnsharedDirs(old)
		err = errors.Join(err, listErr)
		for _, dir := range unshared {
			paths = append(paths, listServersEntries(dir, j.major)...)
		}
	}
	return paths, err
}

// removeOldDataDir removes a replaced data directory, and the tablespace and WAL directories that
// only it uses.
func (j *job) removeOldDataDir(old string) error {
	err := checkForMounts(old, isAnyPath)
	if err != nil {
		return err
	}
	unshared, err := j.listUnsharedDirs(old)
	if err != nil {
		return err
	}
	major, _ := readMajorVersion(old) // 0 matches no tablespace
	for _, dir := range unshared {
		err = errors.Join(err, removeServersEntries(dir, major))
		if copyDirName.MatchString(filepath.Base(dir)) {
			_ = syscall.Rmdir(dir) // fails unless it is empty
		}
	}
	return errors.Join(err, os.RemoveAll(old))
}

// removeServersEntries removes a server's files from a tablespace or WAL directory, which may also hold
// newer base backups and other servers' files.
func removeServersEntries(dir string, major int) (err error) {
	for _, path := range listServersEntries(dir, major) {
		err = errors.Join(err, os.RemoveAll(path))
	}
	return err
}

func listServersEntries(dir string, major int) (paths []string) {
	entries, _ := os.ReadDir(dir) // it may no longer exist
	for _, e := range entries {
		if isServersEntry(e.Name(), major) {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths
}

// listUnsharedDirs returns the tablespace and WAL directories that only the given replaced data directory uses.
func (j *job) listUnsharedDirs(old string) ([]string, error) {
	siblings, err := os.ReadDir(filepath.Dir(j.data))
	if err != nil {
		return nil, err
	}
	var inUse []string // by the current data directory, or by one that is kept
	for _, e := range siblings {
		if path := filepath.Join(filepath.Dir(j.data), e.Name()); e.IsDir() && path != old {
			inUse = append(inUse, j.listSymlinkedDirs(path)...)
		}
	}
	running := j.listDirsOfOtherServers(old)
	isShared := func(dir string) bool {
		return containsDir(inUse, dir) || j.leader.hasLocalTablespaceIn(dir) || slices.ContainsFunc(running, func(u usedDir) bool { return u.isAt(dir) })
	}
	return slices.DeleteFunc(j.listSymlinkedDirs(old), isShared), nil
}

// moveOldTablespaces frees the locations of a kept data directory's tablespaces. The replay of CREATE TABLESPACE
// accepts a location that has files, and a new table would then show the rows of a lost one with the same number.
func (j *job) moveOldTablespaces(old, timestamp string) error {
	unshared, err := j.listUnsharedDirs(old)
	links, _ := os.ReadDir(filepath.Join(old, "pg_tblspc")) // a damaged data directory may lack it
	for _, e := range links {
		link := filepath.Join(old, "pg_tblspc", e.Name())
		dir, _ := readLink(link) // empty for a tablespace in place
		if slices.Contains(unshared, dir) && j.holdsServerData(dir) && !copyDirName.MatchString(filepath.Base(dir)) && !leadsThrough(dir, old) {
			err = errors.Join(err, j.removeFromTablespaceMap(old, e.Name()), j.moveTablespace(link, dir, filepath.Join(dir, "replaced-"+timestamp)))
		}
	}
	// The map has the paths of the host where the backup was taken, so the files there may be another server's.
	if rest, _ := os.ReadFile(filepath.Join(old, "tablespace_map")); len(rest) > 0 {
		j.Log.Warn("the old data directory is a backup whose tablespaces may have no links: remove their files by hand before CREATE TABLESPACE uses those paths",
			"tablespace_map", string(rest))
	}
	return err
}

// removeFromTablespaceMap keeps the first start of a restored backup from replacing the tablespace's link.
func (j *job) removeFromTablespaceMap(data, oid string) error {
	path := filepath.Join(data, "tablespace_map")
	text, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	lines := slices.DeleteFunc(strings.SplitAfter(string(text), "\n"), func(line string) bool { return strings.HasPrefix(line, oid+" ") })
	return j.writeFile(path, []byte(strings.Join(lines, "")))
}

func (j *job) moveTablespace(link, from, to string) error {
	j.Log.Info("moving a tablespace of the old data directory", "from", from, "to", to)
	entries, err := os.ReadDir(from)
	if err == nil {
		_, err = j.createNewDirs([]string{to})
	}
	for _, e := range entries {
		if err == nil && tablespaceEntry.MatchString(e.Name()) && isServersEntry(e.Name(), j.major) {
			err = os.Rename(filepath.Join(from, e.Name()), filepath.Join(to, e.Name()))
		}
	}
	if err != nil {
		return err
	}
	return errors.Join(os.Remove(link), os.Symlink(to, link), j.sync(to), j.sync(from), j.sync(filepath.Dir(link)))
}
