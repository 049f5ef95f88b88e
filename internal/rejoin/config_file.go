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

	"github.com/lsnproxy/lsnproxy/internal/pgproc"
)

// A data directory often still has initdb's files although the server uses others. A start with those would change its
// authentication, archiving and synchronous replication, so they do not stand in for a file that is invalid or missing.
// The exception is an operator's command on a data directory that may have been moved or copied: see Rejoin.Unattended.

const defaultConfigName = "postgresql.conf"

var errNoConfig = errors.New("could not find the server's configuration file: specify it with --config or agent.pg_config_file")

// configLocation holds the absolute paths that a start gives as -D and config_file. An empty one is unknown.
// By default the server looks for pg_hba.conf in dir.
type configLocation struct{ dir, file string }

// findConfig locates the configuration file: the one that the server last ran with, the one in the
// data directory, or Debian's. A file outside the data directory may set data_directory, in which
// case -D may name the file's directory.
func (h *localServer) findConfig(ctx context.Context) error {
	env := h.Env
	if pid := h.postmasterPID(); len(env) == 0 && pid != 0 {
		env = pgproc.ReadEnvironment(pid)
	}
	return h.findConfigGiven(ctx, env)
}

// readLastStart returns the -D, config_file and other options of the server's last start. They are empty if it never ran here.
func (h *localServer) readLastStart() (dir, file string, options []string) {
	text, _ := os.ReadFile(h.path("postmaster.opts"))
	return parsePostmasterOpts(string(text))
}

// findConfigGiven takes the variables of the server's last start, or nil if they are unknown.
func (h *localServer) findConfigGiven(ctx context.Context, env []string) error {
	dir, file, options := h.readLastStart()
	h.options = options
	candidates, err := h.listConfigCandidates(dir, file, env)
	if err != nil {
		return err
	}
	lastErr := errNoConfig
	for _, c := range candidates {
		if !exists(c.file) {
			continue
		}
		h.startDir, h.config = c.dir, c.file
		data, err := h.readSetting(ctx, "data_directory")
		if home := filepath.Dir(c.file); data == h.data && isDataDir(home) && isSameFile(c.dir, h.data) {
			data = home // the result may only repeat -D, and the file is that directory's
		}
		if err == nil {
			data, err = filepath.EvalSymlinks(data)
		}
		switch {
		case err == nil && data == h.data:
			return nil
		case err == nil:
			lastErr = fmt.Errorf("%s is the configuration of %s, not of %s", c.file, data, h.Data)
		case !h.Unattended && (h.isOtherDataDir(c.dir) || h.isOtherDataDir(filepath.Dir(c.file))) && !h.mayBeSet("data_directory"):
			lastErr = err // whatever its error, the file cannot lead here
		default:
			return err
		}
	}
	return lastErr
}

// listConfigCandidates returns where to look, given the -D, config_file and variables of the last start.
// A copy of a data directory has those of its original.
func (h *localServer) listConfigCandidates(dir, file string, env []string) ([]configLocation, error) {
	dir = cmp.Or(dir, lookUpVariable(env, "PGDATA"))
	isNamed := file != "" && (dir == "" || filepath.Clean(file) != filepath.Join(dir, defaultConfigName))
	last := configLocation{resolveServerPath(dir, env), resolveServerPath(file, env)}
	if !isNamed && last.dir != "" {
		last.file = filepath.Join(last.dir, defaultConfigName)
	}
	recorded, isGone := []configLocation{last}, isMissingOrEmpty(last.dir)
	if isGone {
		recorded = h.guessLocations(last.file)
	}
	if h.Config != "" {
		given, err := filepath.Abs(h.Config)
		if err == nil {
			_, err = os.Stat(given)
		}
		if !isGone && isSameFile(given, last.file) {
			return append([]configLocation{{last.dir, given}}, h.guessLocations(given)...), err
		}
		return h.guessLocations(given), err
	}
	defaults := []configLocation{{h.data, h.path(defaultConfigName)}, {h.data, h.debianConfig()}}
	if last.file == "" && !isNamed {
		return defaults, nil
	}
	isExternal, ranHere := !isSameFile(filepath.Dir(last.file), h.data), h.hasLockFileOfItsOwn()
	// Such a -D was either the data directory before a move or a copy, or a directory for the configuration.
	mayHaveMoved := !ranHere && !h.Unattended && (last.dir != "" && isGone || h.isOtherDataDir(last.dir))
	switch {
	case !mayHaveMoved && (last.file == "" || isExternal && !exists(last.file)):
		return nil, fmt.Errorf("%w; it last ran with %s", errNoConfig, cmp.Or(last.file, file))
	case ranHere && isExternal:
		return recorded, nil
	}
	return append(recorded, defaults...), nil
}

// guessLocations is for a configuration file whose -D is unknown. The file's directory can be that only if the file sets data_directory.
func (h *localServer) guessLocations(file string) []configLocation {
	home, inData := filepath.Dir(file), configLocation{h.data, file}
	hasHBAFile := func(dir string) bool { return exists(filepath.Join(dir, "pg_hba.conf")) }
	if filepath.Base(file) == defaultConfigName && home != h.data && (hasHBAFile(home) || !hasHBAFile(h.data)) {
		return []configLocation{{home, file}, inData}
	}
	return []configLocation{inData}
}

// resolveServerPath returns the absolute form of a path on the server's command line, or "" if that is unknown.
func resolveServerPath(path string, env []string) string {
	if path == "" || filepath.IsAbs(path) {
		return path
	}
	start := lookUpVariable(env, "PWD")
	if path = filepath.Join(start, path); !filepath.IsAbs(start) || !exists(path) { // only a shell keeps PWD up to date
		return ""
	}
	return path
}

func isMissingOrEmpty(dir string) bool {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return !exists(dir)
	}
	return !slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() != "lost+found" })
}

// hasLockFileOfItsOwn reports whether a server runs in the data directory, or has crashed there.
func (h *localServer) hasLockFileOfItsOwn() bool {
	lock, _ := os.ReadFile(h.path("postmaster.pid")) // missing after a shutdown
	return isSameFile(parseLockedDataDir(string(lock)), h.data)
}

// parseLockedDataDir returns the data directory that the text of postmaster.pid names, or "".
func parseLockedDataDir(lock string) string {
	_, rest, _ := strings.Cut(lock, "\n")
	dir, _, _ := strings.Cut(rest, "\n")
	return dir
}

func (h *localServer) isOtherDataDir(dir string) bool {
	return dir != "" && isDataDir(dir) && !isSameFile(dir, h.data)
}

// debianConfig returns where Debian keeps the configuration of a data directory named VERSION/CLUSTER.
func (h *localServer) debianConfig() string {
	return filepath.Join("/etc/postgresql", filepath.Base(filepath.Dir(h.data)), filepath.Base(h.data), defaultConfigName)
}

// CheckKeepsConfig fails if only the running server's variables show which configuration it uses. They are unknown after a reboot.
func (r *Rejoin) CheckKeepsConfig(ctx context.Context) error {
	r.setDefaults()
	h, err := r.findDataDir()
	if err != nil || !h.isRunning() {
		return err
	}
	if dir, file, _ := h.readLastStart(); filepath.IsAbs(dir) && (file == "" || filepath.IsAbs(file)) {
		return nil
	}
	if err := h.findConfig(ctx); err != nil {
		return err
	}
	rebooted := *h
	if rebooted.findConfigGiven(ctx, nil) == nil && isSameFile(h.config, rebooted.config) {
		now, nowErr := h.readSetting(ctx, "hba_file")
		later, laterErr := rebooted.readSetting(ctx, "hba_file")
		if err := cmp.Or(nowErr, laterErr); err != nil || now == later || isSameFile(now, later) {
			return err
		}
	}
	return fmt.Errorf("after a reboot, %s or its pg_hba.conf would not be found: start the server with absolute paths for -D and config_file", h.config)
}
