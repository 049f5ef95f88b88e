package rejoin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// replaceWithBackup replaces the data directory with a base backup of the leader. The error
// argument is the reason that a rewind was not possible.
func (j *job) replaceWithBackup(ctx context.Context, rewindErr error) error {
	if err := j.checkStillStopped(); err != nil { // that may be why the rewind failed
		return err
	}
	if rewindErr != errCopyRequested {
		j.Log.Warn("cannot rewind the server; taking a base backup instead", "data", j.Data, "error", rewindErr)
	}
	// Wait for the next second, because an earlier backup may have used the current second in its
	// directory names.
	time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second)))
	stamp := time.Now().UTC().Format(timestampLayout)
	// A mount point cannot be renamed, so its copy is made inside it.
	newDir, inside := j.data+copyDirSuffix, j.isDataDirMountPoint()
	if inside {
		newDir = j.path(copyDirInside)
	}
	spaces, err := j.leader.listTablespaces(ctx, j.localServer, stamp)
	j.mayHaveUniqueData = j.mayHaveUniqueData || checkLeaderHasTablespaces(spaces) != nil
	if err = errors.Join(err, j.checkReplaceable(), j.checkDestinations(spaces, !inside && !j.inconsistent)); err == nil {
		err = os.RemoveAll(newDir)
	}
	if err == nil {
		err = j.makeRoom(ctx, inside, spaces)
	}
	if err != nil {
		return fmt.Errorf("%w; cannot take a base backup either: %w", rewindErr, err)
	}
	err = j.takeBaseBackup(ctx, newDir, stamp, spaces)
	if err == nil && j.inconsistent {
		err = j.writeRewindGuard(newDir)
	}
	if err == nil {
		err = errors.Join(j.writeStandbyConfig(newDir), j.MayGoOn(), j.checkStillStopped())
	}
	if err == nil && inside {
		err = j.replaceWithCopyInside(newDir)
	} else if err == nil {
		if err := j.unlinkServerSpecificFiles(); err != nil {
			j.Log.Warn("the old data directory shares configuration files with the new one", "error", err)
		}
		err = j.swapDataDir(newDir, stamp)
	}
	if err != nil {
		return errors.Join(err, j.removeAbandonedCopy())
	}
	j.copied = true
	j.Log.Info("copied a base backup from the leader", "data", j.Data)
	if j.inconsistent {
		err = j.removeRewindGuard()
	}
	return errors.Join(err, os.Remove(j.copyListFile()))
}

// copyDirSuffix names the directory that receives a base backup. Whatever is there gets removed, so
// it must be a name that no operator would choose.
const copyDirSuffix = ".lsnproxy-copy"

// copyDirInside is where a data directory that is a mount point receives its base backup.
const copyDirInside = OwnFilePrefix + "copy"

// isRedundant reports whether the data directory is known to hold nothing that the leader lacks, and
// may therefore be deleted.
func (j *job) isRedundant() bool {
	return !j.mayHaveUniqueData && (!j.KeepAll || j.DeleteRedundant && !j.wasLeader)
}

// checkRoom fails if a base backup does not fit, even after all that makeRoom may remove. It returns the space
// that the copy needs, and whether the server's own data may be deleted.
func (j *job) checkRoom(ctx context.Context, inside bool, spaces []tablespace) (need spaceNeed, mayDelete bool, err error) {
	mayDelete = inside && j.Keep <= 0 || j.hasDeletedData()
	if inside && !mayDelete {
		return nil, false, fmt.Errorf("%s is a mount point, so the old data cannot be kept next to a base backup: save any data that you need, then retry with --keep 0, which deletes the old data first", j.data)
	} else if inside {
		need, err = j.measureBackup(ctx, j.data, spaces)
		return need, true, cmp.Or(err, need.checkFits(j.listBulkyPaths()...))
	}
	if need, err = j.measureBackup(ctx, filepath.Dir(j.data), spaces); err != nil || need.checkFits() == nil {
		return need, false, err
	}
	deleted, err := j.listPrunedPaths(j.countOlderDirsToKeep())
	// After a restore or pg_resetwal, all followers seem to have only fallen behind, and none streams.
	mayDelete = mayDelete || j.DeleteRedundant && j.isRedundant() && j.leader.hasStreamingFollower(ctx)
	if mayDelete = mayDelete && j.checkDestinations(spaces, false) == nil; mayDelete {
		deleted = append(deleted, j.listBulkyPaths()...)
	}
	return need, mayDelete, cmp.Or(err, need.checkFits(deleted...))
}

// countOlderDirsToKeep returns how many old data directories may stay beside the one that is being replaced.
func (j *job) countOlderDirsToKeep() int { return max(j.Keep-1, 0) }

// hasDeletedData reports whether an earlier attempt has called deleteData.
func (j *job) hasDeletedData() bool {
	_, err := os.Stat(j.path("base"))
	return j.interruptedRewind && errors.Is(err, os.ErrNotExist)
}

// makeRoom fails if a base backup does not fit. If space is short, it removes the old data directories
// that exceed Keep together with the present one, and then the server's own data, if that is allowed.
func (j *job) makeRoom(ctx context.Context, inside bool, spaces []tablespace) error {
	if j.hasDeletedData() {
		j.mayHaveUniqueData, j.wasLeader = false, false
	}
	need, mayDelete, err := j.checkRoom(ctx, inside, spaces)
	if err != nil || !inside && need.checkFits() == nil {
		return err
	}
	if !inside {
		if err := j.pruneOldDataDirs(j.countOlderDirsToKeep()); err != nil {
			return err
		}
		if err := need.checkFits(); err == nil || !mayDelete {
			return err
		}
	}
	return j.deleteData()
}

// listBulkyPaths returns the files and directories that hold the server's tables and WAL.
func (j *job) listBulkyPaths() []string {
	paths := []string{j.path("base")}
	for _, dir := range append(j.listSymlinkedDirs(j.data), j.path("pg_wal")) {
		for _, entry := range listServersEntries(dir, j.major) {
			path, err := filepath.EvalSymlinks(entry)
			if err == nil && !j.leader.hasLocalTablespaceIn(dir) && !slices.Contains(paths, path) {
				paths = append(paths, path)
			}
		}
	}
	return paths
}

// deleteData deletes the server's tables and WAL. The control file and the links stay, so that the
// next attempt can continue after an interruption.
func (j *job) deleteData() error {
	j.Log.Warn("deleting the server's data to make room for the base backup", "data", j.Data)
	if err := j.beginRewind(); err != nil {
		return err
	}
	j.mayHaveUniqueData, j.wasLeader, j.uncompared = false, false, false
	err := os.RemoveAll(j.savedWALDir())
	for _, path := range j.listBulkyPaths() {
		err = errors.Join(err, os.RemoveAll(path))
	}
	return err
}

// takeBaseBackup runs pg_basebackup into newDir and copies the server's own configuration files and
// certificates there. It first lists the directories that it creates, for removeAbandonedCopy.
func (j *job) takeBaseBackup(ctx context.Context, newDir, timestamp string, tablespaces []tablespace) error {
	var dirs []string
	for _, s := range tablespaces {
		if s.localDir == timestampedBackupDir(s.localDir, timestamp) {
			dirs = append(dirs, s.localDir)
		}
	}
	walDir, err := readLink(j.path("pg_wal"))
	if err == nil { // pg_wal is a link to another directory
		walDir = timestampedBackupDir(walDir, timestamp)
		dirs = append(dirs, walDir)
	}
	created, err := j.createNewDirs(dirs)
	if err := errors.Join(err, j.writeFile(j.copyListFile(), []byte(strings.Join(append(created, newDir), "\x00")))); err != nil {
		return err
	}
	began := time.Now()
	if err := j.runBaseBackup(ctx, newDir, walDir, tablespaces); err != nil {
		return err
	}
	if err := j.CheckUnchanged(began); err != nil { // the links below would count as changes
		return err
	}
	own := j.savedFilesDir() // an interrupted rewind may have left the server's own configuration files here
	if _, err := os.Stat(own); err != nil {
		own = j.data
	}
	if err := j.copyServerSpecificFiles(own, newDir); err != nil {
		return err
	}
	return j.resetArchiveRecords(newDir)
}

// createNewDirs fails if a directory exists: another server's rejoin may have chosen its name in the same second.
func (j *job) createNewDirs(dirs []string) (created []string, err error) {
	mode := os.FileMode(0o700)
	if FileMode(j.data) != 0o600 { // the cluster allows group access
		mode = 0o750
	}
	for _, dir := range dirs {
		if containsDir(created, dir) { // the WAL and a tablespace can share one
			continue
		}
		if err := cmp.Or(os.MkdirAll(filepath.Dir(dir), mode), os.Mkdir(dir, mode)); err != nil {
			return created, err
		}
		created = append(created, dir)
		if err := errors.Join(os.Chmod(dir, mode), j.chown(dir)); err != nil {
			return created, err
		}
	}
	return created, nil
}

// runBaseBackup runs pg_basebackup. If walDir is not empty, pg_wal becomes a link to it.
func (j *job) runBaseBackup(ctx context.Context, dir, walDir string, tablespaces []tablespace) error {
	// With a slot of its own, pg_basebackup reports a flush LSN, and so can become a synchronous standby.
	// --write-recovery-conf would store the password, even one from a password file.
	args := []string{"--pgdata=" + dir, "--checkpoint=fast", "--no-slot"}
	if j.NoSync {
		args = append(args, "--no-sync")
	}
	if j.Progress != nil {
		args = append(args, "--progress")
	}
	if walDir != "" {
		args = append(args, "--waldir="+walDir)
	}
	escape := strings.NewReplacer("=", `\=`)
	for _, s := range tablespaces {
		if s.localDir != s.location {
			args = append(args, "--tablespace-mapping="+escape.Replace(s.location)+"="+escape.Replace(s.localDir))
		}
	}
	var out string
	err := j.leader.releaseWALWhile(ctx, filepath.Join(dir, "pg_wal"), func() (err error) {
		source := &leaderConn{Rejoin: j.Rejoin, conn: j.leader.conn, info: withWarnings(j.leader.info)}
		out, err = source.runClientProgram(ctx, "pg_basebackup", "--dbname", args...)
		return err
	})
	if err != nil {
		return err
	}
	warnings, err := checkSkippedFiles(out, os.DirFS(dir))
	for _, warning := range warnings {
		j.Log.Warn("the base backup omits a symbolic link or other special file", "warning", warning)
	}
	if err == nil {
		err = j.checkReplayOfBackup(ctx, dir)
	}
	if err != nil {
		for _, s := range tablespaces { // pg_basebackup has found them empty
			err = errors.Join(err, removeServersEntries(s.localDir, j.major))
		}
		return err
	}
	return (&localServer{Rejoin: j.Rejoin, data: dir}).markCopiedWAL()
}

// copyListFile lists the directories of the base backup in progress, separated by zero bytes.
func (h *localServer) copyListFile() string { return filepath.Join(h.workDir(), "copy") }

// removeAbandonedCopy removes the directories of a base backup that failed or was killed, except for
// those that the data directory has begun to use.
func (j *job) removeAbandonedCopy() error {
	list, err := os.ReadFile(j.copyListFile())
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	inUse := j.listSymlinkedDirs(j.data)
	for dir := range strings.SplitSeq(string(list), "\x00") {
		if isOurs := copyDirName.MatchString(filepath.Base(dir)) || dir == j.data+copyDirSuffix || dir == j.path(copyDirInside); isOurs && !containsDir(inUse, dir) {
			err = errors.Join(err, os.RemoveAll(dir))
		}
	}
	if err != nil {
		return err
	}
	return os.Remove(j.copyListFile())
}

// swapDataDir moves the current data directory aside, under the given timestamp, and puts newDir in its
// place.
func (j *job) swapDataDir(newDir, timestamp string) (err error) {
	oldDirPath := j.data + "." + timestamp + oldDataDirMark
	if j.newDirLock, err = lockDir(newDir); err != nil {
		return err
	}
	if err := os.Rename(newDir, oldDirPath); err != nil {
		return err
	}
	if err := exchangeDirs(j.data, oldDirPath); err != nil {
		return errors.Join(err, os.Rename(oldDirPath, newDir))
	}
	if err := j.sync(filepath.Dir(j.data)); err != nil {
		j.Log.Warn("could not sync the parent of the data directory", "error", err)
	}
	if err := j.disposeOfOldDataDir(oldDirPath, timestamp); err != nil { // the copy is in place, and can be started
		j.Log.Warn("could not remove an old data directory", "error", err)
	}
	return nil
}

// disposeOfOldDataDir keeps the replaced directory only if it may hold data that no other server has.
func (j *job) disposeOfOldDataDir(oldDirPath, timestamp string) error {
	if j.isRedundant() && !(j.uncompared && j.Keep > 0) { // the leader may have been restored, or had its WAL reset
		return j.removeOldDataDir(oldDirPath)
	}
	if err := j.moveOldTablespaces(oldDirPath, timestamp); err != nil {
		j.Log.Warn("could not move the old data directory's tablespaces; create no tablespace at their paths", "error", err)
	}
	old := &localServer{Rejoin: j.Rejoin, data: oldDirPath}
	if err := errors.Join(old.markAllArchived(j.unshared), os.RemoveAll(old.path(otherWALGuard))); err != nil {
		j.Log.Warn("could not prepare the old data directory for a start", "error", err)
	}
	if j.Keep > 0 {
		j.Log.Warn("keeping the old data directory, which may contain lost transactions", "directory", oldDirPath)
	}
	// A directory that is kept as a precaution must not displace one with lost transactions. It may be the result
	// of an interrupted command if a copy is requested again, or if it has not been started since a copy or a rewind.
	_, err := os.Stat(old.path("backup_label"))
	mayBeEarlierResult := errors.Is(j.copyReason, errCopyRequested) || err == nil
	if j.isRedundant() || mayBeEarlierResult && j.Keep > 0 {
		return nil
	}
	j.keptDir = oldDirPath
	return j.pruneOldDataDirs(max(j.Keep, 0))
}

// replaceWithCopyInside replaces the rest of a deleted data directory with the copy inside it.
func (j *job) replaceWithCopyInside(newDir string) error {
	old, err := os.ReadDir(j.data)
	for _, e := range old {
		if !slices.Contains([]string{copyDirInside, "PG_VERSION", "global", "lost+found"}, e.Name()) {
			err = errors.Join(err, os.RemoveAll(j.path(e.Name())))
		}
	}
	if err != nil {
		return err
	}
	return j.moveCopyIntoPlace(newDir)
}

// moveCopyIntoPlace moves the files of a copy into the data directory that holds it. The server
// cannot start until PG_VERSION is replaced, and the next attempt needs a control file until then.
func (j *job) moveCopyIntoPlace(newDir string) error {
	entries, err := os.ReadDir(newDir)
	if err = errors.Join(err, exchangeDirs(j.path("global"), filepath.Join(newDir, "global"))); err != nil {
		return err
	}
	for _, e := range entries {
		if !slices.Contains([]string{"PG_VERSION", "global", "lost+found", "base"}, e.Name()) {
			err = errors.Join(err, mergeInto(filepath.Join(newDir, e.Name()), j.path(e.Name())))
		}
	}
	for _, name := range []string{"base", "PG_VERSION"} {
		if err == nil {
			err = errors.Join(j.sync(j.data), os.Rename(filepath.Join(newDir, name), j.path(name)))
		}
	}
	if err != nil {
		return err
	}
	return errors.Join(j.sync(j.data), os.RemoveAll(newDir))
}

// mergeInto renames a file or a directory. If the target is a directory already, that keeps its other files.
func mergeInto(from, to string) error {
	if st, err := os.Lstat(to); err != nil || !st.IsDir() {
		return os.Rename(from, to)
	}
	entries, err := os.ReadDir(from)
	for _, e := range entries {
		err = errors.Join(err, mergeInto(filepath.Join(from, e.Name()), filepath.Join(to, e.Name())))
	}
	return err
}

// exchangeDirs swaps two directories, atomically if the file system can do that.
func exchangeDirs(a, b string) error {
	if unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_EXCHANGE) == nil {
		return nil
	}
	aside := b + ".swap"
	if err := os.Rename(a, aside); err != nil {
		return err
	}
	if err := os.Rename(b, a); err != nil {
		return errors.Join(err, os.Rename(aside, a))
	}
	return os.Rename(aside, b)
}

// isDataDirMountPoint reports whether the data directory is a mount point, which cannot be renamed.
func (h *localServer) isDataDirMountPoint() bool {
	here, _ := findDeviceOfPath(h.data)
	above, _ := findDeviceOfPath(filepath.Dir(h.data))
	var st unix.Statx_t // a bind mount can be on the same device
	return here != above || unix.Statx(unix.AT_FDCWD, h.data, 0, 0, &st) == nil && st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}
