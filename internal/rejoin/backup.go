package rejoin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// replaceWithBackup replaces the data directory with a base backup of the leader. The error
// argument is the reason that a rewind was not possible.
func (j *job) replaceWithBackup(ctx context.Context, rewindErr error) error {
	j.Log.Warn("cannot rewind the server; taking a base backup instead", "data", j.Data, "error", rewindErr)
	// Wait for the next second, because an earlier backup may have used the current second in its
	// directory names.
	time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second)))
	stamp := time.Now().UTC().Format(timestampLayout)
	spaces, err := j.leader.listTablespaces(ctx, j.localServer, stamp)
	if err == nil {
		err = j.ensureDiskSpace(ctx, spaces)
	}
	if err != nil {
		return fmt.Errorf("%w; cannot take a base backup either: %w", rewindErr, err)
	}
	newDir := j.data + ".new"
	if j.isDataDirMountPoint() {
		if newDir, err = j.data, j.emptyDataDir(); err != nil {
			return err
		}
	}
	created, err := j.takeBaseBackup(ctx, newDir, stamp, spaces)
	if err == nil {
		err = j.writeStandbyConfig(newDir)
	}
	if err == nil && newDir != j.data {
		err = j.swapDataDir(newDir, j.data+"."+stamp+oldDataDirMark)
	}
	if err != nil {
		for _, path := range created {
			err = errors.Join(err, os.RemoveAll(path))
		}
		return err
	}
	j.copied, j.inconsistent = true, false
	j.Log.Info("copied a base backup from the leader", "data", j.Data)
	return j.discardSavedFiles()
}

// takeBaseBackup runs pg_basebackup into newDir and copies the server's own configuration files and
// certificates there. It returns the directories that the caller must remove if the rejoin fails.
func (j *job) takeBaseBackup(ctx context.Context, newDir, timestamp string, tablespaces []tablespace) (created []string, err error) {
	args := []string{"--pgdata=" + newDir, "--checkpoint=fast", "--write-recovery-conf"}
	if j.NoSync {
		args = append(args, "--no-sync")
	}
	if newDir != j.data {
		created = append(created, newDir)
		if err := os.RemoveAll(newDir); err != nil {
			return nil, err
		}
	}
	escape := strings.NewReplacer("=", `\=`)
	for _, s := range tablespaces {
		if s.localDir != s.location {
			args = append(args, "--tablespace-mapping="+escape.Replace(s.location)+"="+escape.Replace(s.localDir))
		}
		if copyDirName.MatchString(filepath.Base(s.localDir)) {
			created = append(created, s.localDir)
		}
	}
	if walDir, err := os.Readlink(j.path("pg_wal")); err == nil { // pg_wal is a link to another directory
		walDir = timestampedBackupDir(walDir, timestamp)
		created = append(created, walDir)
		args = append(args, "--waldir="+walDir)
	}
	if _, err := j.leader.runClientProgram(ctx, "pg_basebackup", "--dbname", args...); err != nil {
		return created, err
	}
	own := j.savedFilesDir() // an interrupted rewind may have left the server's own configuration files here
	if _, err := os.Stat(own); err != nil {
		own = j.data
	}
	return created, j.copyServerSpecificFiles(own, newDir)
}

// swapDataDir moves the current data directory aside, to the given path, and puts newDir in its
// place. It keeps the replaced directory only if it may hold data that no other server has.
func (j *job) swapDataDir(newDir, oldDirPath string) error {
	if err := os.Rename(newDir, oldDirPath); err != nil {
		return err
	}
	if err := exchangeDirs(j.data, oldDirPath); err != nil {
		return errors.Join(err, os.Rename(oldDirPath, newDir))
	}
	if err := j.sync(filepath.Dir(j.data)); err != nil {
		j.Log.Warn("could not sync the parent of the data directory", "error", err)
	}
	if !j.mayHaveUniqueData && !j.KeepAll {
		return j.removeOldDataDir(oldDirPath)
	}
	if err := j.pruneOldDataDirs(max(j.Keep, 0)); err != nil {
		return err
	}
	if j.Keep > 0 {
		j.Log.Warn("keeping the old data directory, which may contain lost transactions", "folder", oldDirPath)
	}
	return nil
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
func (j *job) isDataDirMountPoint() bool {
	here, _ := findDeviceOfPath(j.data)
	above, _ := findDeviceOfPath(filepath.Dir(j.data))
	return here != above
}

// emptyDataDir saves the server's own configuration files and certificates, and deletes the
// contents of the data directory. It fails if the Keep option requires the old data to be kept.
func (j *job) emptyDataDir() error {
	if j.Keep > 0 {
		return fmt.Errorf("%s is a mount point, so the old data cannot be kept next to a base backup: save any data that you need, then retry with --keep 0, which deletes the old data first", j.data)
	}
	if _, err := os.Stat(j.savedFilesDir()); err != nil {
		if err := j.saveServerSpecificFiles(); err != nil {
			return err
		}
	}
	j.inconsistent = true
	entries, err := os.ReadDir(j.data)
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(j.path(e.Name())))
	}
	return err
}
