package failover

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
)

// Both pg_rewind and pg_basebackup bring all that is in the leader's data folder, its
// configuration, certificates and logs, too. Those of the server are kept.

// isLocalFile reports whether an entry of a data folder is the server's own and no data.
func isLocalFile(name string) bool {
	switch name {
	case "pg_hba.conf", "pg_ident.conf", "pg_log", "postmaster.opts":
		return true
	case "base", "global", "PG_VERSION", "lost+found", "postmaster.pid", "current_logfiles",
		"backup_label", "backup_label.old", "backup_manifest", "tablespace_map", "tablespace_map.old",
		"standby.signal", "recovery.signal":
		return false
	}
	return !strings.HasPrefix(name, "pg_")
}

// copyLocalFiles has the server's own files of one folder in another one, in place of those that
// came from the leader.
func (h *localServer) copyLocalFiles(from, to string) error {
	// Where the leader has its configuration is not where this server is to look.
	for _, name := range []string{"postgresql.conf", "pg_hba.conf", "pg_ident.conf"} {
		if err := os.RemoveAll(filepath.Join(to, name)); err != nil {
			return err
		}
	}
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if !isLocalFile(e.Name()) {
			continue
		}
		if err := os.RemoveAll(filepath.Join(to, e.Name())); err != nil {
			return err
		}
		if err := h.linkTree(filepath.Join(from, e.Name()), filepath.Join(to, e.Name())); err != nil {
			return err
		}
	}
	return nil
}

// linkTree makes a copy of a file, or of a folder with all that is in it.
func (h *localServer) linkTree(from, to string) error {
	return filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		next := filepath.Join(to, strings.TrimPrefix(path, from))
		if !e.IsDir() {
			return linkFile(path, next)
		}
		st, err := e.Info()
		if err != nil {
			return err
		}
		if err := os.Mkdir(next, st.Mode().Perm()); err != nil {
			return err
		}
		return h.chown(next)
	})
}

// linkFile gives a file a second name, or makes a copy if that is on another disk.
func linkFile(from, to string) error {
	err := os.Link(from, to)
	if errors.Is(err, syscall.EXDEV) {
		return copyFile(from, to)
	}
	return err
}

func copyFile(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	st, err := in.Stat()
	if err != nil {
		return err
	}
	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, st.Mode().Perm())
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

// mkdir makes a folder that the server's programs can read.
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

// workDir is the folder for what a rewind must not touch. It is gone when all is done, or
// nothing was begun.
func (h *localServer) workDir() string { return h.data + ".rejoin" }

// saveLocalFiles takes the server's own files out of the data folder for the time of a rewind, which
// would write into them.
func (h *localServer) saveLocalFiles() error {
	own, next := filepath.Join(h.workDir(), "own"), filepath.Join(h.workDir(), "own.new")
	err := os.RemoveAll(next)
	if err == nil {
		err = h.mkdir(next)
	}
	if err == nil {
		err = h.copyLocalFiles(h.data, next)
	}
	if err == nil {
		err = os.Rename(next, own) // from here on a rewind is unfinished
	}
	if err != nil {
		return err
	}
	entries, err := os.ReadDir(h.data)
	for _, e := range entries {
		if err == nil && isLocalFile(e.Name()) {
			err = os.RemoveAll(h.path(e.Name()))
		}
	}
	return err
}

// restoreLocalFiles brings back what an earlier run has set aside that was cut short.
func (h *localServer) restoreLocalFiles(ctx context.Context) error {
	own := filepath.Join(h.workDir(), "own")
	if _, err := os.Stat(own); err != nil {
		return nil
	}
	h.interruptedRewind = true
	if h.isRunning(ctx) {
		return nil
	}
	return h.copyLocalFiles(own, h.data)
}

// removeWorkDir removes what was set aside, unless it is still needed.
func (h *localServer) removeWorkDir() {
	if _, err := os.Stat(filepath.Join(h.workDir(), "own")); err == nil {
		return
	}
	if err := os.RemoveAll(h.workDir()); err != nil {
		h.Log.Warn("a folder is left that nobody needs", "folder", h.workDir(), "error", err)
	}
}

var settingLine = regexp.MustCompile(`^\s*([A-Za-z_.]+)\s*=\s*'(.*)'\s*$`)

// standbyAutoConf is what postgresql.auto.conf says when the server follows by primary_conninfo and a
// slot. All else that was set there is the server's own and stays, but for what keeps it
// from following and what the proxies have set for a moment: an old leader is made
// read-only, and a follower that is promoted is not delayed.
func standbyAutoConf(conf, conninfo, slot string) string {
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
	quote := strings.NewReplacer(`\`, `\\`, `'`, `''`)
	b.WriteString("primary_conninfo = '" + quote.Replace(conninfo) + "'\n")
	b.WriteString("primary_slot_name = '" + quote.Replace(slot) + "'\n")
	return b.String()
}
