package rejoin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// shellQuote quotes args as a command line for sh.
func shellQuote(args []string) string {
	var b strings.Builder
	for _, a := range args {
		b.WriteString(" '" + strings.ReplaceAll(a, "'", `'\''`) + "'")
	}
	return strings.TrimSpace(b.String())
}

// programOutput is the output of a PostgreSQL program.
type programOutput struct {
	stdout   string
	combined string // standard output followed by standard error
}

// runProgram runs a PostgreSQL program and returns its combined output.
func (r *Rejoin) runProgram(ctx context.Context, program string, args ...string) (string, error) {
	out, err := r.runProgramWithEnv(ctx, nil, program, args...)
	return out.combined, err
}

// runProgramWithEnv runs a PostgreSQL program with additional environment variables.
func (r *Rejoin) runProgramWithEnv(ctx context.Context, env []string, program string, args ...string) (programOutput, error) {
	return r.runCommand(ctx, r.buildCommand(program, args...), env, program)
}

func (r *Rejoin) buildCommand(program string, args ...string) *exec.Cmd {
	path := program
	if r.Bin != "" && !filepath.IsAbs(program) {
		path = filepath.Join(r.Bin, program)
	}
	command := r.Command
	if command == nil {
		command = exec.Command
	}
	cmd := command(path, args...)
	cmd.Args[0] = cmd.Path                                 // pg_ctl would look for itself in the server's PATH
	if _, err := os.Getwd(); err != nil && cmd.Dir == "" { // it may have been an old data directory
		cmd.Dir = "/"
	}
	return cmd
}

// runCommand runs a command with additional environment variables. The program is killed if this process
// dies, because it could otherwise wait forever for an unresponsive server.
func (r *Rejoin) runCommand(ctx context.Context, cmd *exec.Cmd, env []string, program string) (programOutput, error) {
	// A server must not send its own state to the caller's systemd unit.
	cmd.Env = slices.DeleteFunc(append(cmd.Environ(), env...), func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return name == "NOTIFY_SOCKET" || strings.HasPrefix(name, "WATCHDOG_")
	})
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if r.Progress != nil {
		cmd.Stderr = io.MultiWriter(&stderr, progressWriter(r.Progress))
	}
	if program == "/bin/sh" { // PostgreSQL does not wait for a command's background job, which keeps the pipes open
		cmd.WaitDelay = time.Second
	}
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	cmd.SysProcAttr.Setpgid = !cmd.SysProcAttr.Setsid // pg_basebackup has a child that must end with it
	runtime.LockOSThread()                            // Pdeathsig fires when the parent thread exits
	defer runtime.UnlockOSThread()
	if err := cmd.Start(); err != nil {
		return programOutput{}, err
	}
	stop := context.AfterFunc(ctx, func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) })
	defer stop()
	if program == "pg_basebackup" { // Pdeathsig does not reach its child, which would stream WAL for ever
		defer killGroupAtExit(cmd.Process.Pid)()
	}
	err := cmd.Wait()
	if errors.Is(err, exec.ErrWaitDelay) {
		err = nil
	} else if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	out := programOutput{stdout.String(), stdout.String() + stderr.String()}
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", program, err, failureReason(out.combined))
	}
	return out, err
}

// killGroupAtExit has a process group killed when this process dies, or when the returned function is called.
// A shell in that group waits for the end of its input. If it cannot be started, nothing is killed.
func killGroupAtExit(group int) (killNow func()) {
	watcher := exec.Command("/bin/sh", "-c", "read _; kill -KILL 0")
	watcher.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: group}
	input, err := watcher.StdinPipe()
	if err != nil || watcher.Start() != nil {
		return func() {}
	}
	return func() {
		_ = input.Close()
		_ = watcher.Wait() // it has killed itself too
	}
}

// failureReason returns the first error line of a program's output, or else the last line. The
// lines after an error only describe the cleanup.
func failureReason(text string) string {
	for line := range strings.Lines(text) {
		if lower := strings.ToLower(line); strings.Contains(lower, "error: ") || strings.Contains(line, "fatal: ") {
			return strings.TrimSpace(line)
		}
	}
	if last := lastLine(text); strings.HasSuffix(last, "contains errors") { // the lines before it name the settings
		return strings.ReplaceAll(strings.TrimSpace(text), "\n", "; ")
	}
	return lastLine(text)
}

func lastLine(text string) string {
	text = strings.TrimSpace(text)
	return text[strings.LastIndexByte(text, '\n')+1:]
}

// progressWriter passes the progress reports in a program's messages to a function. The programs
// write each report at once.
type progressWriter func(copied, total uint64)

var progressReport = regexp.MustCompile(`(\d+)/(\d+) kB \(`)

func (report progressWriter) Write(text []byte) (int, error) {
	for _, m := range progressReport.FindAllSubmatch(text, -1) {
		copied, _ := strconv.ParseUint(string(m[1]), 10, 64) // they are digits
		total, _ := strconv.ParseUint(string(m[2]), 10, 64)
		report(copied<<10, total<<10)
	}
	return len(text), nil
}
