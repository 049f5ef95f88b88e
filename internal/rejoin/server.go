package rejoin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// localServer describes the PostgreSQL server on this host that is being rejoined.
type localServer struct {
	*Rejoin
	data     string // the data directory, with symbolic links resolved
	startDir string // the server's -D argument, which is also where it looks for pg_hba.conf
	major    int    // PostgreSQL major version
	config   string // the configuration file

	// interruptedRewind is set if an earlier rewind did not finish, which leaves the data directory
	// inconsistent.
	interruptedRewind bool

	standbySignal []byte // the contents of standby.signal when the rejoin began

	logOffset int64 // size of the server's log file before the server was started

	// options are the command-line options that the server last ran with, without -D and
	// config_file. They may set its addresses and name.
	options []string
}

// findServer locates the server's data directory and configuration, and cleans up after a crash of
// the server or of an earlier rejoin.
func (r *Rejoin) findServer(ctx context.Context) (*localServer, error) {
	h, err := r.cleanUpDataDir(ctx)
	if err != nil {
		return nil, err
	}
	h.inheritEnvironment()
	if err := h.findConfig(ctx); err != nil {
		return h, err
	}
	if err := h.createStatsDir(ctx); err != nil {
		h.Log.Warn("could not create stats_temp_directory, without which crash recovery fails", "error", err)
	}
	return h, nil
}

// createStatsDir does what pg_ctlcluster does for PostgreSQL 14. Debian keeps that directory in /run, which a reboot empties.
func (h *localServer) createStatsDir(ctx context.Context) error {
	const setting = "stats_temp_directory"
	if h.major > 14 || !h.mayBeSet(setting) {
		return nil
	}
	dir, err := h.askServerForSetting(ctx, setting)
	if err != nil || !filepath.IsAbs(dir) || exists(dir) {
		return err
	}
	if err := os.Mkdir(dir, 0o750); err != nil {
		return err
	}
	return h.chown(dir)
}

// cleanUpDataDir is the part of findServer that works without the configuration file.
func (r *Rejoin) cleanUpDataDir(ctx context.Context) (*localServer, error) {
	h, err := r.findDataDir()
	if err != nil {
		return nil, err
	}
	if err := CheckNoHiddenServer(h.data); err != nil {
		return nil, err
	}
	if err := h.removeStaleLockFiles(ctx); err != nil {
		return nil, err
	}
	if h.interruptedRewind, err = h.isInterrupted(); err != nil {
		return nil, err
	}
	if !h.isRunning() {
		if err := errors.Join(h.restoreServerSpecificFiles(), h.removeRecoveryGuard()); err != nil {
			return nil, err
		}
	}
	return h, nil
}

// locateServer is like findServer, but changes nothing.
func (r *Rejoin) locateServer(ctx context.Context) (*localServer, error) {
	r.setDefaults()
	h, err := r.findDataDir()
	if err != nil {
		return nil, err
	}
	return h, h.findConfig(ctx)
}

func (r *Rejoin) findDataDir() (*localServer, error) {
	major, err := readMajorVersion(r.Data)
	if err != nil {
		return nil, err
	}
	h := &localServer{Rejoin: r, major: major}
	h.data, err = resolveDataDir(r.Data)
	return h, err
}

func readMajorVersion(data string) (int, error) {
	version, err := os.ReadFile(filepath.Join(data, "PG_VERSION"))
	if err != nil {
		return 0, fmt.Errorf("%s is not a PostgreSQL data directory: %w", data, err)
	}
	major, err := strconv.Atoi(strings.TrimPrefix(strings.TrimSpace(string(version)), rewindGuard))
	if err != nil {
		return 0, fmt.Errorf("%s has an unrecognized PG_VERSION: %w", data, err)
	}
	return major, nil
}

// resolveDataDir returns the absolute path of a data directory, with symbolic links resolved.
func resolveDataDir(dir string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(dir)
}

// makeAbsolute is like filepath.Abs, but follows a link before "..", as the kernel does. It returns an empty
// path unchanged, and likewise one that it cannot resolve, which then fails where it is used.
func makeAbsolute(path string) string {
	abs := path
	if path != "" && !filepath.IsAbs(path) {
		dir, err := syscall.Getwd() // unlike $PWD, it has no links
		if err != nil {
			return path
		}
		abs = dir + "/" + path
	}
	if i := strings.LastIndex(abs+"/", "/../"); i >= 0 {
		end := i + len("/..")
		parent, err := filepath.EvalSymlinks(abs[:end])
		if err != nil {
			return path
		}
		abs = parent + abs[end:]
	}
	if abs == path {
		return path
	}
	return filepath.Clean(abs)
}

// isDataDir reports whether dir is a PostgreSQL data directory.
func isDataDir(dir string) bool { return exists(filepath.Join(dir, "PG_VERSION")) }

// hasExternalConfig reports whether the configuration file is outside the data directory.
func (h *localServer) hasExternalConfig() bool { return filepath.Dir(h.config) != h.data }

// serverArgs returns the given options, preceded by a config_file option if the server needs one.
func (h *localServer) serverArgs(options ...string) []string {
	if h.config == filepath.Join(h.startDir, defaultConfigName) {
		return options
	}
	return append([]string{"-c", "config_file=" + h.config}, options...)
}

// path returns the path of a file in the data directory.
func (h *localServer) path(name string) string { return filepath.Join(h.data, name) }

// writeFile replaces a file atomically and durably, and gives it to the server's user.
func (h *localServer) writeFile(path string, text []byte) error {
	next := path + ".new"
	if err := os.WriteFile(next, text, 0o600); err != nil {
		return err
	}
	if err := errors.Join(os.Chmod(next, FileMode(h.data)), h.chown(next), h.sync(next)); err != nil {
		return err
	}
	if err := os.Rename(next, path); err != nil {
		return err
	}
	return h.sync(filepath.Dir(path))
}

// FileMode returns the permissions for a file in a data directory, which may allow its group to read.
func FileMode(data string) os.FileMode {
	if st, err := os.Stat(data); err == nil {
		return 0o600 | st.Mode()&0o040
	}
	return 0o600
}

// sync writes a file or a directory to disk, unless the NoSync option is set.
func (h *localServer) sync(path string) error {
	if h.NoSync {
		return nil
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// chown makes the owner of the data directory the owner of path, if this process runs as another
// user.
func (h *localServer) chown(path string) error {
	st, err := os.Stat(h.data)
	if err != nil {
		return err
	}
	owner := st.Sys().(*syscall.Stat_t)
	if int(owner.Uid) == os.Geteuid() {
		return nil
	}
	return os.Lchown(path, int(owner.Uid), int(owner.Gid))
}
