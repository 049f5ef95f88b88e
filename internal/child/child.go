// Package child runs a command as a child process, forwards signals to it and reports its exit
// status as a shell does.
package child

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"
)

// Run runs a command in the caller's place and answers with its exit
// status. It ends when the command does. Signals are passed on to it, except an
// interrupt from the terminal, which reaches it by itself.
func Run(cmd *exec.Cmd, signals <-chan os.Signal) error {
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	if err := cmd.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	// Ends with the command, which is waited for here.
	go func() { ended <- cmd.Wait() }()
	for {
		select {
		case s := <-signals:
			if s != os.Interrupt || !inForeground() {
				_ = cmd.Process.Signal(s) // it may have ended meanwhile
			}
		case err := <-ended:
			return ToExitStatus(err)
		}
	}
}

// inForeground reports whether we belong to the terminal's foreground process
// group, all of which gets the interrupt key's signal.
func inForeground() bool {
	tty, err := os.Open("/dev/tty")
	if err != nil {
		return false
	}
	defer tty.Close()
	group, err := unix.IoctlGetInt(int(tty.Fd()), unix.TIOCGPGRP)
	return err == nil && group == unix.Getpgrp()
}

// ToExitStatus is the exit status that a shell would give: 128 and the signal's
// number for a command that a signal has ended.
func ToExitStatus(err error) error {
	var exit *exec.ExitError
	if !errors.As(err, &exit) {
		return err
	}
	if w, ok := exit.Sys().(syscall.WaitStatus); ok && w.Signaled() {
		return ExitStatus(128 + int(w.Signal()))
	}
	return ExitStatus(exit.ExitCode())
}

// ExitStatus ends the process with a status and says nothing more: what there
// was to say was said.
type ExitStatus int

func (s ExitStatus) Error() string { return fmt.Sprintf("exit status %d", int(s)) }
