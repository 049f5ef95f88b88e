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

// Run runs cmd with this process's standard streams and waits for it. A nonzero exit is returned as
// an ExitStatus. Run forwards signals to the command, except an interrupt from the terminal, which
// reaches the command directly.
func Run(cmd *exec.Cmd, signals <-chan os.Signal) error {
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	if err := cmd.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	// The goroutine ends when the command exits.
	go func() { ended <- cmd.Wait() }()
	for {
		select {
		case s := <-signals:
			if s != os.Interrupt || !inForeground() {
				_ = cmd.Process.Signal(s) // the command may already have exited
			}
		case err := <-ended:
			return ToExitStatus(err)
		}
	}
}

// inForeground reports whether this process is in the terminal's foreground process group, all
// members of which receive the SIGINT from Ctrl-C.
func inForeground() bool {
	tty, err := os.Open("/dev/tty")
	if err != nil {
		return false
	}
	defer tty.Close()
	group, err := unix.IoctlGetInt(int(tty.Fd()), unix.TIOCGPGRP)
	return err == nil && group == unix.Getpgrp()
}

// ToExitStatus converts an *exec.ExitError to the ExitStatus that a shell would report, which is
// 128 plus the signal number for a killed command. It returns other errors unchanged.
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

// ExitStatus is an error that makes the program exit with this status without printing a message.
type ExitStatus int

func (s ExitStatus) Error() string { return fmt.Sprintf("exit status %d", int(s)) }
