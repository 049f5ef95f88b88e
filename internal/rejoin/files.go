package rejoin

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
)

// Both pg_rewind and pg_basebackup copy everything in the leader's data directory, including its
// configuration, certificates and log files. The code in this file preserves the server's own
// versions of these "local files".

// isServerSpecificFile reports whether an entry of a data directory is specific to the server, such as
// configuration, and not database content.
func isServerSpecificFile(name string) bool {
	switch name {
	case "base", "global", "PG_VERSION", "lost+found", "postmaster.pid", "current_logfiles",
		"backup_label", "backup_label.old", "backup_manifest", "tablespace_map", "tablespace_map.old",
		"standby.signal", "recovery.signal", rejoinedFile, copyDirInside,
		"pg_commit_ts", "pg_dynshmem", "pg_logical", "pg_multixact", "pg_notify", "pg_replslot", "pg_serial", "pg_snapshots",
		"pg_stat", "pg_stat_tmp", "pg_subtrans", "pg_tblspc", "pg_twophase", "pg_wal", "pg_xact",
		"pg_tde": // that extension's keys belong to the tables
		return false
	}
	return true
}

// copyServerSpecificFiles copies the server-specific files, such as configuration and certificates, from one
// directory to another. They replace the files that came from the leader.
func (h *localServer) copyServerSpecificFiles(from, to string) error {
	// Remove the leader's configuration files and its agent's records, even if this server has no such file here.
	entries, err := os.ReadDir(to)
	for _, e := range entries {
		isRecord := strings.HasPrefix(e.Name(), OwnFilePrefix) && isServerSpecificFile(e.Name())
		if isRecord || filepath.Ext(e.Name()) == ".conf" {
			err = errors.Join(err, os.RemoveAll(filepath.Join(to, e.Name())))
		}
	}
	if err != nil {
		return err
	}
	if entries, err = os.ReadDir(from); err != nil {
		return err
	}
	for _, e := range entries {
		if !isServerSpecificFile(e.Name()) {
			continue
		}
		if err := os.RemoveAll(filepath.Join(to, e.Name())); err != nil {
			return err
		}
		if err := h.hardLinkTree(filepath.Join(from, e.Name()), filepath.Join(to, e.Name())); err != nil {
			return err
		}
	}
	return h.sync(to)
}

// hardLinkTree copies a file or a directory tree, using hard links where possible. The caller must sync the parent of to.
func (h *localServer) hardLinkTree(from, to string) error {
	var created []string
	err := filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		next := filepath.Join(to, strings.TrimPrefix(path, from))
		if target, err := os.Readlink(path); err == nil { // a copy would follow the link
			return os.Symlink(target, next)
		}
		if !e.IsDir() {
			return h.linkFile(path, next)
		}
		st, err := e.Info()
		if err != nil {
			return err
		}
		if err := os.Mkdir(next, st.Mode().Perm()); err != nil {
			return err
		}
		created = append(created, next)
		return h.chown(next)
	})
	for _, dir := range created {
		err = errors.Join(err, h.sync(dir))
	}
	return err
}

// walkServerSpecificFiles visits the server-specific files and directories, and everything below them.
func (h *localServer) walkServerSpecificFiles(visit func(path string, e fs.DirEntry) error) error {
	return filepath.WalkDir(h.data, func(path string, e fs.DirEntry, err error) error {
		switch {
		case path == h.data:
			return err
		case errors.Is(err, fs.ErrNotExist): // a running server rotates its logs
			return nil
		case err != nil:
			return err
		case filepath.Dir(path) != h.data || isServerSpecificFile(e.Name()):
			return visit(path, e)
		case e.IsDir():
			return fs.SkipDir
		}
		return nil
	})
}

// maxUnlinkedSize separates configuration files from logs, which are not worth a second copy.
const maxUnlinkedSize = 1 << 20

// unlinkServerSpecificFiles replaces the hard links that copyServerSpecificFiles has left in the data
// directory with copies. Otherwise starting or editing the old directory would change the new one.
func (h *localServer) unlinkServerSpecificFiles() error {
	return h.walkServerSpecificFiles(func(path string, e fs.DirEntry) error {
		st, err := e.Info()
		if err != nil || !st.Mode().IsRegular() || st.Sys().(*syscall.Stat_t).Nlink < 2 || st.Size() > maxUnlinkedSize {
			return err
		}
		return h.copyFile(path, path)
	})
}

// mkdir creates a directory next to or below the data directory, owned by the server's user.
func (h *localServer) mkdir(path string) error {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return err
	}
	for ; filepath.Dir(path) != filepath.Dir(h.data); path = filepath.Dir(path) {
		if err := h.chown(path); err != nil {
			return err
		}
	}
	return h.chown(path)
}

// workDir returns the directory that holds the server's saved configuration files and WAL during a
// rewind. It is removed afterwards, unless the rewind was interrupted.
func (h *localServer) workDir() string { return h.data + ".rejoin" }

// checkWorkDirIsOurs fails if someone else has a directory of that name, which a rejoin would use and then remove.
func (h *localServer) checkWorkDirIsOurs() error {
	entries, _ := os.ReadDir(h.workDir()) // one that cannot be read cannot be removed either
	for _, e := range entries {
		path := filepath.Join(h.workDir(), strings.TrimSuffix(e.Name(), ".new"))
		if !slices.Contains([]string{h.savedFilesDir(), h.savedWALDir(), h.copyListFile()}, path) {
			return fmt.Errorf("a rejoin needs the name %s, but that directory has other files, such as %q: rename it", h.workDir(), e.Name())
		}
	}
	return nil
}

// savedFilesDir returns the directory that holds the server-specific files during a rewind.
func (h *localServer) savedFilesDir() string { return filepath.Join(h.workDir(), "own") }

// saveServerSpecificFiles moves the server-specific files, such as configuration and certificates, out of
// the data directory, because pg_rewind would overwrite them. It calls beforeChange once they are copied,
// so that a lack of space leaves the data directory as it was.
func (h *localServer) saveServerSpecificFiles(beforeChange func() error) error {
	own, next := h.savedFilesDir(), h.savedFilesDir()+".new"
	err := os.RemoveAll(next)
	if err == nil {
		err = h.mkdir(next)
	}
	if err == nil {
		err = h.copyServerSpecificFiles(h.data, next)
	}
	if err == nil {
		err = beforeChange()
	}
	if err == nil {
		err = os.Rename(next, own) // from now on, this directory marks a rewind as unfinished
	}
	if err == nil {
		err = errors.Join(h.sync(h.workDir()), h.sync(filepath.Dir(h.data)))
	}
	if err != nil {
		return err
	}
	entries, err := os.ReadDir(h.data)
	for _, e := range entries {
		if err == nil && isServerSpecificFile(e.Name()) {
			err = os.RemoveAll(h.path(e.Name()))
		}
	}
	return err
}

// restoreServerSpecificFiles puts back the configuration files and certificates that an interrupted
// rewind has saved.
func (h *localServer) restoreServerSpecificFiles() error {
	if _, err := os.Stat(h.savedFilesDir()); err != nil {
		return nil
	}
	return h.copyServerSpecificFiles(h.savedFilesDir(), h.data)
}

// discardSavedFiles removes the saved configuration files. It renames their directory first, so that
// an incomplete set is never restored.
func (h *localServer) discardSavedFiles() error {
	old := h.savedFilesDir() + ".new"
	if err := os.RemoveAll(old); err != nil {
		return err
	}
	if err := os.Rename(h.savedFilesDir(), old); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return errors.Join(h.sync(h.workDir()), os.RemoveAll(old))
}

// removeWorkDir removes the temporary work directory, unless the next attempt needs the server's
// saved configuration files, or the list of an abandoned copy.
func (h *localServer) removeWorkDir() {
	for _, path := range []string{h.savedFilesDir(), h.copyListFile()} {
		if _, err := os.Stat(path); err == nil {
			return
		}
	}
	h.discardWorkDir()
}

func (h *localServer) discardWorkDir() {
	if err := os.RemoveAll(h.workDir()); err != nil {
		h.Log.Warn("could not remove the work directory", "directory", h.workDir(), "error", err)
	}
}

var settingLine = regexp.MustCompile(`^\s*([A-Za-z_.]+)[\s=]+'?([^'\s#]*)`)

// buildStandbyAutoConf returns the given contents of postgresql.auto.conf with primary_conninfo and
// primary_slot_name replaced. It removes recovery targets, which would end recovery. It also
// removes two overrides that a failover may have left: default_transaction_read_only, and a
// recovery_min_apply_delay of 0. All other settings are kept.
func buildStandbyAutoConf(conf, conninfo, slot string) string {
	var b strings.Builder
	for line := range strings.Lines(conf) {
		if m := settingLine.FindStringSubmatch(line); m != nil {
			name := strings.ToLower(m[1])
			switch {
			case slices.Contains([]string{"primary_conninfo", "primary_slot_name", "default_transaction_read_only"}, name),
				name == "recovery_min_apply_delay" && m[2] == "0",
				strings.HasPrefix(name, "recovery_target"):
				continue
			}
		}
		b.WriteString(strings.TrimRight(line, "\n") + "\n")
	}
	return b.String() + formatSetting("primary_conninfo", conninfo) + formatSetting("primary_slot_name", slot)
}

// formatSetting returns a line for a configuration file.
func formatSetting(name, value string) string {
	return name + " = '" + strings.NewReplacer(`\`, `\\`, `'`, `''`).Replace(value) + "'\n"
}
