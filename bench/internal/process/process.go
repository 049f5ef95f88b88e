// Package process starts the servers of a benchmark and measures their CPU time
// and memory.
package process

import (
	"os"
	"os/exec"
	"os/user"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Process is a running server. Its measurements include its children and its Peers.
type Process struct {
	// Peers are further processes of the same system. They are measured and stopped with this
	// process.
	Peers []*Process

	cmd  *exec.Cmd
	log  string
	done chan struct{}
}

// Start runs cmd and writes its output to the given log file. The command runs with the given
// credential, unless that is nil. The kernel kills it if this program ends first.
func Start(cmd *exec.Cmd, as *syscall.Credential, log string) (*Process, error) {
	out, err := os.Create(log)
	if err != nil {
		return nil, err
	}
	defer out.Close()
	cmd.Stdout, cmd.Stderr = out, out
	// A separate process group keeps Ctrl-C from the child, so the caller decides when it stops.
	// The kernel sends Pdeathsig when the starting thread ends, and the Go runtime keeps its
	// threads until the program ends.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL, Credential: as}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &Process{cmd: cmd, log: log, done: make(chan struct{})}
	// This goroutine ends when the process exits; Stop waits for it.
	go func() {
		cmd.Wait()
		close(p.done)
	}()
	return p, nil
}

// Unprivileged returns nil unless this program runs as root. Then it returns the
// user postgres, or nobody if there is no such user.
func Unprivileged() (*syscall.Credential, error) {
	if os.Geteuid() != 0 {
		return nil, nil
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		if u, err = user.Lookup("nobody"); err != nil {
			return nil, err
		}
	}
	uid, err := strconv.ParseUint(u.Uid, 10, 32)
	if err != nil {
		return nil, err
	}
	gid, err := strconv.ParseUint(u.Gid, 10, 32)
	if err != nil {
		return nil, err
	}
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, nil
}

// PID returns the process ID.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Stop ends the process, its children and its peers. It may be called again.
func (p *Process) Stop() {
	for _, peer := range p.Peers {
		peer.Stop()
	}
	// SIGINT comes first, so that the server can remove its shared memory.
	p.cmd.Process.Signal(syscall.SIGINT)
	select {
	case <-p.done:
	case <-time.After(time.Second):
	}
	syscall.Kill(-p.PID(), syscall.SIGKILL)
	<-p.done
}

// Running reports whether the process still exists.
func (p *Process) Running() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// LogTail returns the end of the process's output.
func (p *Process) LogTail() string {
	text, err := os.ReadFile(p.log)
	if err != nil {
		return err.Error()
	}
	const limit = 2000
	return strings.TrimSpace(string(text[max(0, len(text)-limit):]))
}
