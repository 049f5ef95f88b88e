package main

import (
	"bufio"
	"errors"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// process is lsnproxy running as a child process.
type process struct {
	t          *testing.T
	cmd        *exec.Cmd
	lines      *bufio.Scanner // reads standard output and standard error
	output     []string
	successors []int // PIDs of the processes that took over; they share the output pipe
}

func startLsnproxy(t *testing.T, args ...string) *process {
	t.Helper()
	return startProcess(t, "lsnproxy", args...)
}

func startProcess(t *testing.T, program string, args ...string) *process {
	t.Helper()
	return startCommand(t, exec.Command(program, args...))
}

func startCommand(t *testing.T, cmd *exec.Cmd) *process {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	p := &process{t: t, cmd: cmd, lines: bufio.NewScanner(r)}
	p.cmd.Stdout, p.cmd.Stderr = w, w
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	w.Close()
	t.Cleanup(func() {
		_ = p.cmd.Process.Kill()
		_ = p.cmd.Wait()
		r.Close()
		if t.Failed() {
			t.Logf("lsnproxy said:\n%s", strings.Join(p.output, "\n"))
		}
	})
	return p
}

// awaitLine reads output until a line matches pattern, and returns the submatches.
func (p *process) awaitLine(pattern string) []string {
	p.t.Helper()
	expression := regexp.MustCompile(pattern)
	defer p.killAfter(time.Minute)()
	for p.lines.Scan() {
		p.output = append(p.output, p.lines.Text())
		if m := expression.FindStringSubmatch(p.lines.Text()); m != nil {
			return m
		}
	}
	p.t.Fatalf("the process did not print %s", pattern)
	return nil
}

// killAfter sends SIGQUIT to the process and its successors unless stop is called within d, so that
// a test which waits for missing output fails instead of hanging.
func (p *process) killAfter(d time.Duration) (stop func()) {
	timer := time.AfterFunc(d, func() {
		_ = p.cmd.Process.Signal(syscall.SIGQUIT)
		for _, pid := range p.successors {
			_ = syscall.Kill(pid, syscall.SIGQUIT)
		}
	})
	return func() { timer.Stop() }
}

func (p *process) signal(s syscall.Signal) {
	p.t.Helper()
	if err := p.cmd.Process.Signal(s); err != nil {
		p.t.Fatal(err)
	}
}

// wantExit waits for the process and checks its exit status. A status of -1 means killed by a
// signal.
func (p *process) wantExit(status int) {
	p.t.Helper()
	defer p.killAfter(time.Minute)()
	for p.lines.Scan() {
		p.output = append(p.output, p.lines.Text())
	}
	var failed *exec.ExitError
	if err := p.cmd.Wait(); err != nil && !errors.As(err, &failed) {
		p.t.Fatal(err)
	}
	if got := p.cmd.ProcessState.ExitCode(); got != status {
		p.t.Errorf("exit status %d, want %d", got, status)
	}
}

// TestServe follows a proxy from a start without any running server to a shutdown that lets an open
// transaction finish.
func TestServe(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	leader, follower := c.Nodes()[0], c.Nodes()[1]
	for _, n := range c.Nodes() {
		if err := n.Stop(pgcluster.Immediate); err != nil {
			t.Fatal(err)
		}
	}
	p := startLsnproxy(t, "serve", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--set", "monitor.interval=50ms",
		"--node", follower.Addr(), "--node", leader.Addr())
	m := p.awaitLine(`msg=serving .*clients=(\S+) http=(\S+)`)
	clients, httpAddr := m[1], m[2]
	if status, body := proxytest.Get(t, httpAddr, "/healthz"); status != 200 || body != "alive\n" {
		t.Errorf("/healthz: %d %s", status, body)
	}
	proxytest.WaitReady(t, httpAddr, 503, "neither a leader nor a usable follower")
	proxytest.WaitReady(t, httpAddr, 503, leader.Addr()+": unknown, down")

	for _, n := range []*pgcluster.Node{leader, follower} {
		if err := n.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	proxytest.WaitReady(t, httpAddr, 200, "leader "+leader.Addr()+", usable followers: 1 of 1")
	conn, err := pgx.Connect(t.Context(), "postgres://postgres@"+clients+"/postgres?sslmode=disable")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	proxytest.Exec(t, conn, "CREATE TABLE t (a int)")
	wantMetric(t, httpAddr, `lsnproxy_clients`, 1)
	wantMetric(t, httpAddr, `lsnproxy_writes_total{node="`+leader.Addr()+`",role="leader"}`, 1)

	if err := leader.Stop(pgcluster.Immediate); err != nil {
		t.Fatal(err)
	}
	proxytest.WaitReady(t, httpAddr, 200, "no leader, usable followers: 1")
	if err := leader.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	proxytest.WaitReady(t, httpAddr, 200, "leader "+leader.Addr())

	proxytest.Exec(t, conn, "BEGIN")
	proxytest.Exec(t, conn, "INSERT INTO t VALUES (1)")
	p.signal(syscall.SIGTERM)
	p.awaitLine("msg=stopping")
	proxytest.WaitReady(t, httpAddr, 503, "shutting down")
	if c, err := net.Dial("tcp", clients); err == nil {
		c.Close()
		t.Error("the proxy still accepts clients")
	}
	proxytest.Exec(t, conn, "COMMIT")
	p.wantExit(0)
	if p.output[len(p.output)-1] == "" || !strings.Contains(p.output[len(p.output)-1], "msg=stopped") {
		t.Error("the last log line is not msg=stopped")
	}
}

// wantMetric checks the value of one series in /metrics.
func wantMetric(t *testing.T, address, series string, want float64) {
	t.Helper()
	_, body := proxytest.Get(t, address, "/metrics")
	for line := range strings.Lines(body) {
		if value, ok := strings.CutPrefix(strings.TrimSpace(line), series+" "); ok {
			if got, err := strconv.ParseFloat(value, 64); err != nil || got != want {
				t.Errorf("%s is %s, want %v", series, value, want)
			}
			return
		}
	}
	t.Errorf("no %s among the metrics", series)
}

// TestOpenFiles checks that the proxy raises its file descriptor limit to the hard limit.
func TestOpenFiles(t *testing.T) {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	p := startProcess(t, "sh", "-c", "ulimit -Sn 64; exec lsnproxy serve --node 127.0.0.1:1 --listen 127.0.0.1:0 --http ''")
	got, _ := strconv.ParseUint(p.awaitLine(`msg=serving .* files=(\d+)`)[1], 10, 64)
	if got+1 < limit.Max { // package os sets the limit one below the maximum
		t.Errorf("%d files, want %d", got, limit.Max)
	}
	p.signal(syscall.SIGTERM)
	p.wantExit(0)
}

// TestShutdownGrace checks that an open transaction delays the exit until shutdown_grace expires or
// a second signal arrives.
func TestShutdownGrace(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{})
	for _, test := range []struct {
		name, grace string
		second      bool
		status      int
	}{{"is over", "200ms", false, 0}, {"is cut short", "1h", true, -1}} {
		t.Run(test.name, func(t *testing.T) {
			p := startLsnproxy(t, "serve", "--listen", "127.0.0.1:0", "--http", "", "--set", "shutdown_grace="+test.grace,
				"--node", c.Leader().Addr())
			clients := p.awaitLine(`msg=serving .*clients=(\S+) http=none`)[1]
			conn, err := pgx.Connect(t.Context(), "postgres://postgres@"+clients+"/postgres?sslmode=disable")
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close(t.Context())
			proxytest.Exec(t, conn, "BEGIN")
			proxytest.Exec(t, conn, "CREATE TABLE t (a int)")
			p.signal(syscall.SIGINT)
			p.awaitLine("msg=stopping")
			if test.second {
				proxytest.Exec(t, conn, "INSERT INTO t VALUES (1)") // the transaction still works
				p.signal(syscall.SIGINT)
			}
			p.wantExit(test.status)
		})
	}
}

// awaitDemoDir returns the cluster directory that the demo prints.
func (p *process) awaitDemoDir() string { return p.awaitLine(`directory +(/\S+)`)[1] }

// awaitCleanup waits until dir is removed and no process runs in it.
func awaitCleanup(t *testing.T, dir string) {
	t.Helper()
	for end := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		left := processesUnder(t, dir)
		_, err := os.Stat(dir)
		if len(left) == 0 && errors.Is(err, fs.ErrNotExist) {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("remaining processes: %v, directory: %v", left, err)
		}
	}
}

// processesUnder lists the processes whose working directory is in dir.
func processesUnder(t *testing.T, dir string) []string {
	t.Helper()
	all, err := filepath.Glob("/proc/[0-9]*/cwd")
	if err != nil {
		t.Fatal(err)
	}
	var found []string
	for _, link := range all {
		if cwd, err := os.Readlink(link); err == nil && strings.HasPrefix(cwd, dir) {
			found = append(found, link)
		}
	}
	return found
}

// TestDemoEnds checks that the demo leaves no processes or files behind, whichever signal ends it.
func TestDemoEnds(t *testing.T) {
	pgtest.Long(t)
	for _, end := range []struct {
		signal syscall.Signal
		status int
	}{{syscall.SIGINT, 0}, {syscall.SIGTERM, 0}, {syscall.SIGHUP, 0}, {syscall.SIGKILL, -1}} {
		t.Run(end.signal.String(), func(t *testing.T) {
			t.Parallel()
			p := startLsnproxy(t, "demo", "--followers", "1", "--proxies", "2", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
			dir := p.awaitDemoDir()
			p.awaitLine("Ctrl-C")
			if n := len(processesUnder(t, dir)); n < 12 {
				t.Errorf("%d processes of the servers and proxies: too few for the check to be meaningful", n)
			}
			p.signal(end.signal)
			p.wantExit(end.status)
			awaitCleanup(t, dir)
		})
	}
}

// TestDemoSuggestedCommands runs the commands that the demo suggests.
func TestDemoSuggestedCommands(t *testing.T) {
	pgtest.Long(t)
	p := startLsnproxy(t, "demo", "--followers", "1", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
	p.awaitLine("Try")
	p.awaitLine("Ctrl-C")
	var tries []string
	for _, line := range p.output {
		if regexp.MustCompile(`^(\S*psql|\S*pgbench|curl|kill|lsnproxy) `).MatchString(line) {
			tries = append(tries, strings.ReplaceAll(line, "-T 10 ", "-T 1 "))
		}
	}
	if len(tries) != 9 {
		t.Fatalf("to try: %q", tries)
	}
	shell := func(command string) string {
		out, err := exec.CommandContext(t.Context(), "sh", "-c", command).CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", command, err, out)
		}
		return string(out)
	}
	for _, try := range tries[:5] {
		shell(try)
	}
	// Once the proxy knows the new table, the second psql command and the metrics must show a read
	// on a follower. On a busy machine, replay takes longer than a read waits by default.
	for end := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		node, metrics := shell("PGOPTIONS='-c lsnproxy.wait=10s' "+tries[1]), shell(tries[4])
		if strings.Contains(node, "follower: follower") && regexp.MustCompile(`reads_total\{.*role="follower"\} [1-9]`).MatchString(metrics) {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("nothing is read on the follower:\n%s\n%s", node, metrics)
		}
	}
	kill, write, status, switchover := tries[5], tries[6], tries[7], tries[8]
	shell(kill)
	if out := shell(write); !strings.Contains(out, "INSERT 0 1") {
		t.Errorf("after the leader was killed: %s", out)
	}
	for end := time.Now().Add(time.Minute); !strings.Contains(shell(status), " is next to be promoted"); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("the old leader has not rejoined:\n%s", shell(status))
		}
	}
	if out := shell(switchover); !strings.Contains(out, "is the leader on timeline") {
		t.Errorf("switchover: %s", out)
	}
	shell(write)
	p.signal(syscall.SIGINT)
	p.wantExit(0)
}

// TestDemoCommandEnds checks that the demo forwards signals to its command and exits with the
// command's status, and that killing the demo also kills the command.
func TestDemoCommandEnds(t *testing.T) {
	pgtest.Long(t)
	for _, end := range []struct {
		signal syscall.Signal
		status int
	}{{syscall.SIGINT, 3}, {syscall.SIGTERM, 4}, {syscall.SIGHUP, 5}, {syscall.SIGKILL, -1}} {
		t.Run(end.signal.String(), func(t *testing.T) {
			t.Parallel()
			p := startLsnproxy(t, "demo", "--followers", "0", "--listen", "127.0.0.1:0", "--http", "", "--",
				"sh", "-c", `trap 'exit 3' INT; trap 'exit 4' TERM; trap 'exit 5' HUP; psql -XAtc 'show data_directory'; echo pid $$; while :; do sleep 0.05; done`)
			dir := filepath.Dir(filepath.Dir(p.awaitLine(`^/.*`)[0])) // the output is DIR/node1/data
			pid, _ := strconv.Atoi(p.awaitLine(`^pid (\d+)`)[1])
			p.signal(end.signal)
			p.wantExit(end.status)
			awaitCleanup(t, dir)
			for end := time.Now().Add(time.Minute); syscall.Kill(pid, 0) == nil; time.Sleep(20 * time.Millisecond) {
				if time.Now().After(end) {
					t.Fatal("the command goes on")
				}
			}
		})
	}
}
