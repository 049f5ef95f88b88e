package rejoin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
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
	return h, h.findConfig(ctx)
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

// findConfig locates the configuration file: the one that the server last ran with, the one in the
// data directory, or Debian's. A file outside the data directory may set data_directory, in which
// case -D may name the file's directory.
func (h *localServer) findConfig(ctx context.Context) error {
	last, _ := os.ReadFile(h.path("postmaster.opts")) // missing if the server never ran here
	dir, file, options := parsePostmasterOpts(string(last))
	h.options = options
	type try struct{ dir, config string }
	tries := []try{
		{dir, file},
		{dir, filepath.Join(dir, "postgresql.conf")},
		{h.data, h.path("postgresql.conf")},
		{h.data, h.debianConfig()},
	}
	if h.Config != "" {
		file, err := filepath.Abs(h.Config)
		if err != nil {
			return err
		}
		tries = []try{{h.data, file}}
		if _, err := os.Stat(h.path("pg_hba.conf")); err != nil && filepath.Base(file) == "postgresql.conf" {
			tries = []try{{filepath.Dir(file), file}, {h.data, file}}
		}
	}
	lastErr := errors.New("could not find the server's configuration file: specify it with --config")
	for _, t := range tries {
		if _, err := os.Stat(t.config); err != nil || !filepath.IsAbs(t.dir) {
			continue
		}
		h.startDir, h.config = t.dir, t.config
		data, err := h.readSetting(ctx, "data_directory")
		if home := filepath.Dir(t.config); data == h.data && isDataDir(home) {
			// This configuration file belongs to another data directory, and does not set
			// data_directory.
			data = home
		}
		if err == nil {
			data, err = filepath.EvalSymlinks(data)
		}
		if err == nil && data == h.data {
			return nil
		}
		if lastErr = err; err == nil {
			lastErr = fmt.Errorf("%s is the configuration of %s, not of %s", t.config, data, h.Data)
		}
	}
	if h.Config != "" {
		if _, err := os.Stat(h.Config); err != nil {
			return err
		}
	}
	return lastErr
}

// debianConfig returns where Debian keeps the configuration of a data directory named VERSION/CLUSTER.
func (h *localServer) debianConfig() string {
	return filepath.Join("/etc/postgresql", filepath.Base(filepath.Dir(h.data)), filepath.Base(h.data), "postgresql.conf")
}

// isDataDir reports whether dir is a PostgreSQL data directory.
func isDataDir(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "PG_VERSION"))
	return err == nil
}

// parsePostmasterOpts parses postmaster.opts, which holds the program and then each argument in double
// quotes. It returns the -D directory, the config_file value and the remaining arguments. It omits the
// arguments of a start by pg_upgrade, with which no client could connect.
func parsePostmasterOpts(text string) (dir, file string, rest []string) {
	all := splitPostmasterOpts(text)
	for i := 0; i < len(all); i++ {
		option := []string{all[i]}
		if (all[i] == "-D" || all[i] == "-c") && i+1 < len(all) {
			i++
			option = append(option, all[i])
		}
		last := option[len(option)-1]
		name, value, _ := strings.Cut(strings.TrimPrefix(last, "--"), "=")
		switch {
		case option[0] == "-D":
			dir = last
		case strings.HasPrefix(last, "-D"):
			dir = last[2:]
		case strings.ReplaceAll(name, "-", "_") == "config_file":
			file = value
		default:
			rest = append(rest, option...)
		}
	}
	if slices.Contains(rest, "-b") {
		rest = nil
	}
	return dir, file, rest
}

// splitPostmasterOpts returns the arguments in postmaster.opts, where quotes inside them are not escaped. The server
// takes only options, so a piece that is neither one nor the value of one continues the previous argument.
func splitPostmasterOpts(text string) (args []string) {
	const separator = `" "`
	_, text, found := strings.Cut(strings.TrimSpace(text), ` "`)
	if !found {
		return nil
	}
	for piece := range strings.SplitSeq(strings.TrimSuffix(text, `"`), separator) {
		if last := len(args) - 1; last >= 0 && !strings.HasPrefix(piece, "-") && !shortOptions.MatchString(args[last]) {
			args[last] += separator + piece
		} else {
			args = append(args, piece)
		}
	}
	return args
}

var shortOptions = regexp.MustCompile(`^-[a-zA-Z]+$`)

// hasExternalConfig reports whether the configuration file is outside the data directory.
func (h *localServer) hasExternalConfig() bool { return filepath.Dir(h.config) != h.data }

// serverArgs returns the given options, preceded by a config_file option if the server needs one.
func (h *localServer) serverArgs(options ...string) []string {
	if h.config == filepath.Join(h.startDir, "postgresql.conf") {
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
