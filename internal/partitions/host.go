package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// host is one of the three hosts that have a server.
type host struct {
	*pgcluster.Host
	lab       *lab
	id        int
	namespace string // the target of /proc/PID/ns/net for the host's processes

	services     []*service // all that the host starts when it boots
	proxy, agent *service   // nil if the host has none
	fillers      []string   // the files that fill its disks

	clientsCut   atomic.Bool // clients do not reach the proxy
	oldRelease   atomic.Bool // the proxy is the binary of -old
	isRival      atomic.Bool // a mistake may have made the server writable; it does not count as a leader
	directPaused atomic.Bool // the direct clients write nothing
	server       atomic.Pointer[serverState]
	status       atomic.Pointer[proxyState]
}

func (h *host) String() string { return fmt.Sprint("host ", h.id) }

func (h *host) address(port int) string { return fmt.Sprintf("%s:%d", h.Address, port) }

func (h *host) path(names ...string) string {
	return h.lab.path(fmt.Sprint("host", h.id), filepath.Join(names...))
}

func (h *host) logPath(program string) string {
	return h.lab.path("logs", fmt.Sprintf("%s%d.log", program, h.id))
}

// others returns the other two hosts.
func (h *host) others() []*host {
	return slices.DeleteFunc(slices.Clone(h.lab.hosts), func(o *host) bool { return o == h })
}

// command prepares a program to run as the user, or as root if user is nil.
func (h *host) command(ctx context.Context, user *syscall.Credential, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir = "/"
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + h.lab.Dir, "TMPDIR=" + h.path(), "LC_ALL=C", "TZ=UTC"}
	if user == nil {
		cmd.Env = append(cmd.Env, "LSNPROXY_HTTP_TOKEN="+*h.lab.token.Load())
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: user, Setsid: true}
	cmd.WaitDelay = time.Second
	return cmd
}

// run runs a program on the host and returns its output.
func (h *host) run(user *syscall.Credential, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var out strings.Builder
	cmd := h.command(ctx, user, args...)
	cmd.Stdout, cmd.Stderr = &out, &out
	err := h.Start(cmd)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		err = fmt.Errorf("%s on %s: %w: %s", filepath.Base(args[0]), h, err, strings.TrimSpace(out.String()))
	}
	return out.String(), err
}

func (h *host) mustRun(user *syscall.Credential, args ...string) string {
	out, err := h.run(user, args...)
	h.lab.must(err)
	return out
}

// service is a program that runs for as long as its host does.
type service struct {
	host *host
	name string
	user *syscall.Credential
	args []string

	process      *os.Process
	exited       chan struct{} // nil before the first start
	exitExpected atomic.Bool
}

// addService adds a service to the host without starting it.
func (h *host) addService(name string, user *syscall.Credential, args ...string) *service {
	s := &service{host: h, name: name, user: user, args: args}
	h.services = append(h.services, s)
	return s
}

func (s *service) running() bool {
	select {
	case <-s.exited:
		return false
	default:
		return s.exited != nil
	}
}

func (s *service) start() {
	l := s.host.lab
	log, err := os.OpenFile(s.host.logPath(s.name), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	l.must(err)
	defer log.Close()
	cmd := s.host.command(context.Background(), s.user, s.args...)
	cmd.Stdout, cmd.Stderr = log, log
	l.must(s.host.Start(cmd))
	exited := make(chan struct{})
	s.process, s.exited = cmd.Process, exited
	s.exitExpected.Store(false)
	// The goroutine ends when the process exits.
	go func() {
		defer close(exited)
		if err := cmd.Wait(); !s.exitExpected.Load() {
			l.failf("the %s on %s exited by itself: %v", s.name, s.host, err)
			l.crashed.Store(s)
		}
	}()
}

// signal does nothing if the host has no such service or if it is not running.
func (s *service) signal(signal syscall.Signal) {
	if s != nil && s.running() {
		_ = s.process.Signal(signal) // fails only if the process has just exited
	}
}

// stop sends a signal that ends the service, and waits until it has exited.
func (s *service) stop(signal syscall.Signal) {
	if s == nil || !s.running() {
		return
	}
	s.exitExpected.Store(true)
	s.signal(signal)
	select {
	case <-s.exited:
	case <-time.After(time.Minute):
		s.host.lab.fatalf("the %s on %s did not exit after signal %d", s.name, s.host, signal)
	}
}

func (s *service) kill() { s.stop(syscall.SIGKILL) }

// boot starts or resumes the host's services. It starts the server only if no agent and no Patroni
// is there to do that.
func (h *host) boot() {
	for _, s := range h.services {
		if s.running() {
			s.signal(syscall.SIGCONT)
		} else {
			s.start()
		}
	}
	if h.lab.System == systemLsnproxy && h.agent == nil && len(h.findProcesses("postgres")) == 0 {
		if err := h.startServer(); err != nil {
			h.lab.logf("%v", err)
		}
	}
}

// findProcesses returns the host's processes that have this name, or all if name is empty. /proc
// shows only the processes of this lab.
func (h *host) findProcesses(name string) (pids []int) {
	entries, err := os.ReadDir("/proc")
	h.lab.must(err)
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == os.Getpid() { // a thread of this process enters the host to start programs
			continue
		}
		// Both calls fail for a process that has exited, which then does not match.
		if namespace, _ := os.Readlink("/proc/" + e.Name() + "/ns/net"); namespace != h.namespace {
			continue
		}
		if comm, _ := os.ReadFile("/proc/" + e.Name() + "/comm"); name == "" || string(comm) == name+"\n" {
			pids = append(pids, pid)
		}
	}
	return pids
}

// killProcesses kills what findProcesses returns. It stops the processes first, so that none reacts
// to the death of another or starts a child that would be missed.
func (h *host) killProcesses(name string) {
	for _, signal := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGSTOP, syscall.SIGKILL} {
		for _, pid := range h.findProcesses(name) {
			_ = syscall.Kill(pid, signal) // fails only if the process has just exited
		}
	}
}

// killServer kills PostgreSQL. An agent or Patroni may start it again at once.
func (h *host) killServer() { h.killProcesses("postgres") }

// killServerAndAgent kills PostgreSQL so that it stays down until the heal.
func (h *host) killServerAndAgent() {
	h.agent.kill()
	h.killServer()
}

// crash simulates a power failure of the hosts: their processes end, and no peer is told. Unlike in
// a real one, data that was written but not flushed survives.
func (l *lab) crash(hosts ...*host) {
	for _, h := range hosts {
		l.disconnect(h)
	}
	for _, h := range hosts {
		for _, s := range h.services {
			s.exitExpected.Store(true)
		}
		h.killProcesses("")
	}
	for _, h := range hosts {
		for _, s := range h.services {
			s.kill()
		}
	}
}

// fillDisk uses up the free space of a small disk of the host until the heal.
func (h *host) fillDisk(name string) {
	path := h.path(name, "filler")
	f, err := os.Create(path)
	h.lab.must(err)
	defer f.Close()
	h.fillers = append(h.fillers, path)
	h.lab.must(f.Chown(int(h.lab.owner.Uid), int(h.lab.owner.Gid)))
	for block := make([]byte, 1<<16); err == nil; {
		_, err = f.Write(block)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		h.lab.must(err)
	}
}

func (h *host) freeDisks() {
	for _, path := range h.fillers {
		h.lab.must(os.RemoveAll(path))
	}
	h.fillers = nil
}
