package pgcluster

import (
	"bytes"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
)

//go:embed watchdog.sh
var watchdogScript string

// watchdog is a child process that stops the servers and removes their directories when the calling
// process ends. It waits for EOF on a pipe that only the caller can write to, which the kernel
// closes when the caller exits or is killed. A forked child keeps the pipe open until it has
// executed the server program, so no server is missed.
type watchdog struct {
	cmd  *exec.Cmd
	pipe *os.File
	errs bytes.Buffer
}

// startWatchdog starts a watchdog for the servers in the given node directories. Unless keepDirs is
// called, the watchdog removes those directories, and tempDir if that is not empty. It inherits the
// lock file, so the lock stays held until the servers are gone.
func startWatchdog(lock *os.File, tempDir string, nodes []string) (*watchdog, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer r.Close()
	d := &watchdog{pipe: w}
	d.cmd = exec.Command("/bin/sh", append([]string{"-c", watchdogScript, "lsnproxy-watchdog", tempDir}, nodes...)...)
	d.cmd.Dir = "/"
	d.cmd.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C"}
	d.cmd.Stdin = r
	d.cmd.Stderr = &d.errs
	d.cmd.ExtraFiles = []*os.File{lock}
	d.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := d.cmd.Start(); err != nil {
		w.Close()
		return nil, fmt.Errorf("start the watchdog: %w", err)
	}
	return d, nil
}

// keepDirs tells the watchdog to leave the node directories in place.
func (d *watchdog) keepDirs() error {
	_, err := d.pipe.WriteString("keep\n")
	return err
}

// cleanUpAndWait triggers the watchdog's cleanup and waits for it to exit.
func (d *watchdog) cleanUpAndWait() error {
	d.pipe.Close()
	if err := d.cmd.Wait(); err != nil {
		return fmt.Errorf("watchdog: %w: %s", err, strings.TrimSpace(d.errs.String()))
	}
	return nil
}
