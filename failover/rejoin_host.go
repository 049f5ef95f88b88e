package failover

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
)

// localServer is the server that rejoins, as it is found on its host.
type localServer struct {
	*Rejoin
	data     string // the data folder, without symbolic links on the way
	startDir string // what the server is started with as -D: where it looks for pg_hba.conf, too
	major    int    // version of PostgreSQL
	config   string // the configuration file

	// An earlier rewind was cut short: the folder is neither what it was nor what it was to be.
	interruptedRewind bool

	logOffset int64 // of its log, before it was started

	// What the server was started with last, but for the folder and the file above:
	// addresses and names may be given there, too.
	options []string
}

// findServer finds the server and its configuration.
func (r *Rejoin) findServer(ctx context.Context) (*localServer, error) {
	version, err := os.ReadFile(filepath.Join(r.Data, "PG_VERSION"))
	if err != nil {
		return nil, fmt.Errorf("%s is no data folder of a server: %w", r.Data, err)
	}
	h := &localServer{Rejoin: r}
	if h.major, err = strconv.Atoi(strings.TrimSpace(string(version))); err != nil {
		return nil, fmt.Errorf("%s is of a version that is not known: %w", r.Data, err)
	}
	if h.data, err = filepath.Abs(r.Data); err != nil {
		return nil, err
	}
	if h.data, err = filepath.EvalSymlinks(h.data); err != nil {
		return nil, err
	}
	if err := h.restoreLocalFiles(ctx); err != nil {
		return nil, err
	}
	return h, h.findConfig(ctx)
}

// findConfig finds the configuration: where the server had it when it ran last, in the data
// folder, or where Debian has it. It may stand elsewhere and say where the data is; then -D may
// name its folder.
func (h *localServer) findConfig(ctx context.Context) error {
	last, _ := os.ReadFile(h.path("postmaster.opts")) // it need not have run here
	dir, file, options := parseOptions(string(last))
	h.options = options
	version, cluster := filepath.Base(filepath.Dir(h.data)), filepath.Base(h.data)
	type try struct{ dir, config string }
	tries := []try{
		{dir, file},
		{dir, filepath.Join(dir, "postgresql.conf")},
		{h.data, h.path("postgresql.conf")},
		{h.data, filepath.Join("/etc/postgresql", version, cluster, "postgresql.conf")},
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
	lastErr := errors.New("no configuration is found: name its file (--config)")
	for _, t := range tries {
		if _, err := os.Stat(t.config); err != nil || !filepath.IsAbs(t.dir) {
			continue
		}
		h.startDir, h.config = t.dir, t.config
		data, err := h.readSetting(ctx, "data_directory")
		if home := filepath.Dir(t.config); data == h.data && isDataDir(home) {
			data = home // another server's, which need not say so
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

// isDataDir reports whether a folder is a server's data folder.
func isDataDir(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "PG_VERSION"))
	return err == nil
}

// parseOptions reads postmaster.opts: the program, and each option in quotes. It gives
// the -D and the config_file of the command line, and the rest of it.
func parseOptions(text string) (dir, file string, rest []string) {
	_, text, _ = strings.Cut(strings.TrimSpace(text), ` "`)
	all := strings.Split(strings.TrimSuffix(text, `"`), `" "`)
	for i := 0; i < len(all) && text != ""; i++ {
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
	return dir, file, rest
}

// hasExternalConfig reports whether the configuration is not in the data folder.
func (h *localServer) hasExternalConfig() bool { return filepath.Dir(h.config) != h.data }

// serverArgs are those of the server's command line but for -D, with options of its own.
func (h *localServer) serverArgs(options ...string) []string {
	if h.config == filepath.Join(h.startDir, "postgresql.conf") {
		return options
	}
	return append([]string{"-c", "config_file=" + h.config}, options...)
}

// readSetting asks for the value that a setting has when the server is started.
func (h *localServer) readSetting(ctx context.Context, name string) (string, error) {
	args := append([]string{"-D", h.startDir}, h.serverArgs(h.options...)...)
	out, err := h.runProgramEnv(ctx, nil, "postgres", append(args, "-C", name)...)
	return strings.TrimRight(out.stdout, "\n"), err
}

// readControlFile reads the server's control file, as pg_controldata prints it.
func (h *localServer) readControlFile(ctx context.Context) (map[string]string, error) {
	out, err := h.runProgramEnv(ctx, []string{"LC_ALL=C"}, "pg_controldata", h.data)
	if err != nil {
		return nil, err
	}
	all := make(map[string]string)
	for line := range strings.Lines(out.stdout) {
		name, value, _ := strings.Cut(line, ":")
		all[name] = strings.TrimSpace(value)
	}
	return all, nil
}

func (h *localServer) isRunning(ctx context.Context) bool {
	_, err := h.runProgram(ctx, "pg_ctl", "status", "-D", h.data)
	return err == nil
}

// stop stops the server: at once if it does not stop in time, because then it hangs.
func (h *localServer) stop(ctx context.Context) error {
	if !h.isRunning(ctx) {
		return ctx.Err()
	}
	if _, err := h.runProgram(ctx, "pg_ctl", "stop", "-D", h.data, "-m", "fast", "-w", "-t", "30"); err == nil {
		return nil
	}
	_, err := h.runProgram(ctx, "pg_ctl", "stop", "-D", h.data, "-m", "immediate", "-w", "-t", "30")
	return err
}

// recoverFromCrash has a server that crashed replay its log, without letting anybody in: only one
// that was stopped can be rewound.
func (h *localServer) recoverFromCrash(ctx context.Context) error {
	control, err := h.readControlFile(ctx)
	if err != nil || strings.HasPrefix(control["Database cluster state"], "shut down") {
		return err
	}
	if _, err := os.Stat(h.path("standby.signal")); err != nil {
		args := append([]string{"--single", "-D", h.startDir}, h.serverArgs(h.options...)...)
		_, err := h.runProgram(ctx, "postgres", append(args, "template1")...)
		return err
	}
	// A follower cannot run alone in that way. What it has not replayed does not matter.
	opts, err := os.ReadFile(h.path("postmaster.opts"))
	if err == nil {
		defer func() { _ = h.writeFile(h.path("postmaster.opts"), opts) }()
	}
	args := append(h.serverArgs(h.options...), "-c", "hot_standby=off", "-c", "primary_conninfo=", "-c", "restore_command=", "-c", "archive_mode=off")
	if _, err := h.runProgram(ctx, "pg_ctl", "start", "-D", h.startDir, "-w", "-l", h.path("rejoin.log"), "-o", shellQuote(args)); err != nil {
		return errors.Join(err, h.stop(ctx))
	}
	return h.stop(ctx)
}

// path is that of a file in the data folder.
func (h *localServer) path(name string) string { return filepath.Join(h.data, name) }

// writeFile writes a file in one piece.
func (h *localServer) writeFile(path string, text []byte) error {
	next := path + ".new"
	if err := os.WriteFile(next, text, 0o600); err != nil {
		return err
	}
	if err := h.chown(next); err != nil {
		return err
	}
	return os.Rename(next, path)
}

// chown gives a path to the owner of the data folder, if we are somebody else.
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

// shellQuote is a command line that sh reads as args.
func shellQuote(args []string) string {
	var b strings.Builder
	for _, a := range args {
		b.WriteString(" '" + strings.ReplaceAll(a, "'", `'\''`) + "'")
	}
	return strings.TrimSpace(b.String())
}

// programOutput is what a program has printed.
type programOutput struct {
	stdout   string // on its standard output
	combined string // and on standard error after it
}

// runProgram runs one of PostgreSQL's programs and returns what it printed.
func (r *Rejoin) runProgram(ctx context.Context, program string, args ...string) (string, error) {
	out, err := r.runProgramEnv(ctx, nil, program, args...)
	return out.combined, err
}

// runProgramEnv runs one of PostgreSQL's programs with more in its environment. The program
// dies with us: a server that has gone silent would keep it for ever.
func (r *Rejoin) runProgramEnv(ctx context.Context, env []string, program string, args ...string) (programOutput, error) {
	path := program
	if r.Bin != "" {
		path = filepath.Join(r.Bin, program)
	}
	command := r.Command
	if command == nil {
		command = exec.Command
	}
	cmd := command(path, args...)
	if len(env) > 0 {
		cmd.Env = append(cmd.Environ(), env...)
	}
	var text, notes bytes.Buffer
	cmd.Stdout, cmd.Stderr = &text, &notes
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	runtime.LockOSThread() // whose death it is
	defer runtime.UnlockOSThread()
	if err := cmd.Start(); err != nil {
		return programOutput{}, err
	}
	stop := context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() })
	defer stop()
	err := cmd.Wait()
	if ctx.Err() != nil {
		err = ctx.Err()
	}
	out := programOutput{text.String(), text.String() + notes.String()}
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", program, err, failureReason(out.combined))
	}
	return out, err
}

// failureReason returns what a program gives as the reason of its failure. What it says behind that is how it
// cleans up.
func failureReason(text string) string {
	for line := range strings.Lines(text) {
		if strings.Contains(line, "error: ") || strings.Contains(line, "fatal: ") {
			return strings.TrimSpace(line)
		}
	}
	return lastLine(text)
}

func lastLine(text string) string {
	text = strings.TrimSpace(text)
	return text[strings.LastIndexByte(text, '\n')+1:]
}
