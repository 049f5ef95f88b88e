package pgcluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	neturl "net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Node is one server of a Cluster: its data directory, its address and, while it runs, its process.
// Its role may change. It is safe for concurrent use.
type Node struct {
	cluster *Cluster
	name    string
	dir     string // the node's directory; the data directory is dir/data
	port    int
	link    *Link // nil unless Options.Faults
	host    *Host // nil unless Options.Hosts

	mu     sync.Mutex
	server *server // the most recently started postmaster, or nil before the first start; guarded by mu
}

// server is one postmaster process of a node, from its start to its exit.
type server struct {
	process    *os.Process
	done       chan struct{} // closed when the process has exited and been reaped
	shmSegment atomic.Int64  // ID of the System V shared memory segment; -1 until the server is ready
}

func (s *server) hasEnded() bool {
	if s == nil {
		return true
	}
	select {
	case <-s.done:
		return true
	default:
		return false
	}
}

// Mode says how a server is stopped ("Shutting Down the Server" in the manual).
type Mode int

// The shutdown modes, named as in pg_ctl.
const (
	Fast      Mode = iota // ends every session, then writes a checkpoint
	Immediate             // exits without a checkpoint, as in a crash, but frees shared memory
	Smart                 // waits until every client has left
)

func (m Mode) signal() os.Signal {
	return [...]os.Signal{syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM}[m]
}

// Name returns the node's name: node1, node2 and so on. This is also its cluster_name, its
// application_name as a follower and the name of the slot that it streams from.
func (n *Node) Name() string { return n.name }

// Addr returns the host:port that clients use: the address of the node's Link if it has one,
// otherwise ServerAddr.
func (n *Node) Addr() string {
	if n.link != nil {
		return n.link.Addr()
	}
	return n.ServerAddr()
}

// ServerAddr returns the host:port of the server itself.
func (n *Node) ServerAddr() string { return net.JoinHostPort(n.hostAddress(), strconv.Itoa(n.port)) }

// Host returns the host that the node runs on, or nil unless Options.Hosts is set.
func (n *Node) Host() *Host { return n.host }

// hostAddress returns the IP address on which the server listens.
func (n *Node) hostAddress() string {
	if n.host != nil {
		return n.host.Address
	}
	return loopbackHost
}

// URL returns a connection string for the superuser, through Addr.
func (n *Node) URL(database string) string { return n.cluster.url(n.Addr(), database) }

func (c *Cluster) url(address, database string) string {
	user, encryption := superuser, "sslmode=disable"
	if c.passwords {
		user += ":" + Password
	}
	if c.tls {
		encryption = "sslmode=verify-full&sslrootcert=" + neturl.PathEscape(c.CAFile())
	}
	return "postgres://" + user + "@" + address + "/" + database + "?" + encryption
}

// LogFile returns the path of the server's log file, or "" if Options.Log is set.
func (n *Node) LogFile() string {
	if n.cluster.log != nil {
		return ""
	}
	return filepath.Join(n.dir, "log")
}

// DataDir returns the server's data directory.
func (n *Node) DataDir() string { return filepath.Join(n.dir, "data") }

// Network returns the fault-injecting Link in front of the node, or nil unless Options.Faults is
// set.
func (n *Node) Network() *Link { return n.link }

// Running reports whether the server's process exists, even if another program started it.
func (n *Node) Running() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return !n.currentServer().hasEnded()
}

// WriteFile writes a file, such as pg_hba.conf or a TLS key, into the data directory, readable only
// by the server. Call Reload to make the server read it.
func (n *Node) WriteFile(name string, content []byte) error {
	path := filepath.Join(n.DataDir(), name)
	if err := os.WriteFile(path, content, 0o600); err != nil {
		return err
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return err
	}
	return n.cluster.account.chown(path)
}

// Start starts the server and waits until it accepts connections. It fails if the server is already
// running, or exits during start-up; the error then includes the end of its log file. If ctx ends
// first, the server continues to start.
func (n *Node) Start(ctx context.Context) error {
	s, err := n.launch()
	if err != nil {
		return fmt.Errorf("start %s: %w", n.name, err)
	}
	if err := n.awaitReady(ctx, s); err != nil {
		return fmt.Errorf("start %s: %w", n.name, err)
	}
	return nil
}

// launch starts the postmaster and does not wait for it.
func (n *Node) launch() (*server, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.currentServer().hasEnded() {
		return nil, errors.New("server is already running")
	}
	if n.cluster.stopped.Load() {
		return nil, errors.New("the cluster was stopped")
	}
	// Node-specific settings go on the command line, so that they survive pg_rewind, which copies
	// another node's configuration files.
	cmd := n.cluster.account.command(n.DataDir(), n.cluster.Program("postgres"), "-D", n.DataDir(),
		"-c", "listen_addresses="+n.hostAddress(),
		"-c", "port="+strconv.Itoa(n.port),
		"-c", "unix_socket_directories=",
		"-c", "cluster_name="+n.name,
		"-c", "primary_slot_name="+n.name)
	cmd.Env = append(cmd.Env, "LD_BIND_NOW=1") // otherwise every backend resolves the same symbols again
	var output io.Writer = n.cluster.log
	if output == nil {
		f, err := os.OpenFile(n.LogFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		output = f
	}
	cmd.Stdout, cmd.Stderr = output, output
	cmd.WaitDelay = time.Second // a child may hold the log's pipe a little longer
	start := cmd.Start
	if n.host != nil {
		start = func() error { return n.host.Start(cmd) }
	}
	if err := start(); err != nil {
		return nil, err
	}
	s := &server{process: cmd.Process, done: make(chan struct{})}
	s.shmSegment.Store(-1)
	// The goroutine ends when the server exits, after Stop, Kill or the watchdog's signal.
	go func() {
		_ = cmd.Wait() // the server's log shows why it exited
		close(s.done)
	}()
	n.server = s
	return s, nil
}

// awaitReady waits until the server accepts connections. Like pg_ctl, it reads the status from
// postmaster.pid, whose lines are described in miscadmin.h.
func (n *Node) awaitReady(ctx context.Context, s *server) error {
	pid := strconv.Itoa(s.process.Pid)
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return fmt.Errorf("server is not accepting connections yet: %w%s", context.Cause(ctx), n.logTail())
		case <-s.done:
			return &exitError{log: n.logTail()}
		case <-tick.C:
		}
		file, _ := os.ReadFile(filepath.Join(n.DataDir(), "postmaster.pid")) // the file does not exist at first
		lines := strings.Split(string(file), "\n")
		if len(lines) <= 7 || lines[0] != pid || strings.TrimSpace(lines[7]) != "ready" {
			continue
		}
		var key, segment int64
		if _, err := fmt.Sscan(lines[6], &key, &segment); err == nil {
			s.shmSegment.Store(segment)
		}
		return nil
	}
}

// exitError reports that a server exited during start-up.
type exitError struct{ log string }

func (e *exitError) Error() string { return "server exited during startup" + e.log }

// logTail returns a newline followed by the end of the server's log file, or "" if the file cannot
// be read.
func (n *Node) logTail() string {
	const most = 2000
	log, err := os.ReadFile(n.LogFile())
	if err != nil {
		return ""
	}
	return "\n" + strings.TrimSpace(string(log[max(0, len(log)-most):]))
}

// Stop stops the server and waits until it has exited. Fast and Smart wait until the followers have
// received all WAL; Smart also waits for all clients to disconnect.
func (n *Node) Stop(mode Mode) error {
	n.mu.Lock()
	s := n.currentServer()
	n.mu.Unlock()
	if s.hasEnded() {
		return fmt.Errorf("stop %s: server is not running", n.name)
	}
	if err := s.process.Signal(mode.signal()); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("stop %s: %w", n.name, err)
	}
	<-s.done
	return nil
}

// Restart stops the server in mode Fast and starts it again.
func (n *Node) Restart(ctx context.Context) error {
	if err := n.Stop(Fast); err != nil {
		return err
	}
	return n.Start(ctx)
}

// Kill ends the postmaster and all its children with SIGKILL, as when the
// machine fails, and waits until they are gone.
func (n *Node) Kill() error {
	n.mu.Lock()
	s := n.currentServer()
	n.mu.Unlock()
	if s.hasEnded() {
		return fmt.Errorf("kill %s: server is not running", n.name)
	}
	if err := s.process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("kill %s: %w", n.name, err)
	}
	for {
		ended := s.hasEnded() // check this before listing the processes, because an exited postmaster forks no more children
		children, err := processesIn(n.DataDir())
		if err != nil {
			return fmt.Errorf("kill %s: %w", n.name, err)
		}
		if ended && len(children) == 0 {
			break
		}
		for _, pid := range children {
			_ = syscall.Kill(pid, syscall.SIGKILL) // the process may have exited meanwhile
		}
		time.Sleep(time.Millisecond)
	}
	// Remove the shared memory segment, as a machine failure would. It would leak if the server is
	// never started again.
	if segment := s.shmSegment.Load(); segment >= 0 {
		_, _ = unix.SysvShmCtl(int(segment), unix.IPC_RMID, nil) // the segment may be gone already
	}
	return nil
}

// Command prepares a program to run as the server's user, in the node's directory.
func (n *Node) Command(program string, args ...string) *exec.Cmd {
	return n.cluster.account.command(n.dir, program, args...)
}

// Freeze suspends the server's processes with SIGSTOP, to simulate a hung machine: connections stay
// open but get no response. Thaw resumes the processes. Kill and the watchdog also work on a frozen
// server.
func (n *Node) Freeze() error { return n.signalAllProcesses("freeze", syscall.SIGSTOP) }

// Thaw resumes a server that Freeze has suspended.
func (n *Node) Thaw() error { return n.signalAllProcesses("thaw", syscall.SIGCONT) }

func (n *Node) signalAllProcesses(what string, s syscall.Signal) error {
	// Repeat, because a process may have been forked meanwhile.
	for range 3 {
		pids, err := processesIn(n.DataDir())
		if err == nil && len(pids) == 0 {
			err = errors.New("server is not running")
		}
		if err != nil {
			return fmt.Errorf("%s %s: %w", what, n.name, err)
		}
		for _, pid := range pids {
			_ = syscall.Kill(pid, s) // the process may have exited meanwhile
		}
	}
	return nil
}

// processesIn lists the PostgreSQL processes whose working directory is dir. A postmaster and its
// children never leave their data directory. Each child has its own session and may outlive its
// parent, so neither the process group nor the parent PID would find them all.
func processesIn(dir string) ([]int, error) {
	proc, err := os.Open("/proc")
	if err != nil {
		return nil, err
	}
	defer proc.Close()
	names, err := proc.Readdirnames(-1)
	if err != nil {
		return nil, err
	}
	var pids []int
	for _, name := range names {
		if pid, err := strconv.Atoi(name); err == nil && isServerProcess(pid, dir) {
			pids = append(pids, pid)
		}
	}
	return pids, nil
}

// isServerProcess reports whether a process is a PostgreSQL process whose working directory is dir.
func isServerProcess(pid int, dir string) bool {
	proc := "/proc/" + strconv.Itoa(pid)
	cwd, err := os.Readlink(proc + "/cwd")
	if err != nil || strings.TrimSuffix(cwd, " (deleted)") != dir {
		return false
	}
	comm, err := os.ReadFile(proc + "/comm")
	return err == nil && bytes.Contains(comm, []byte("postgres")) // skip other processes, such as a user's shell
}
