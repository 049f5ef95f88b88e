package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/handover"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// upgrade sends SIGUSR2 to pid, which is p or one of its successors, and returns the new PID once
// the new process serves.
func (p *process) upgrade(pid int) int {
	p.t.Helper()
	pgtest.Must(p.t, syscall.Kill(pid, syscall.SIGUSR2))
	next, _ := strconv.Atoi(p.awaitLine(`msg="started a new process to take over" process=(\d+)`)[1])
	p.t.Cleanup(func() { _ = syscall.Kill(next, syscall.SIGKILL) })
	p.successors = append(p.successors, next)
	p.awaitLine(`msg="new process is serving; handing over clients"`)
	return next
}

// upgradeAndWait is like upgrade, and also waits until the old process has stopped.
func (p *process) upgradeAndWait(pid int) int {
	p.t.Helper()
	next := p.upgrade(pid)
	p.awaitLine(`msg=stopped`)
	return next
}

// pgbenchRun is a pgbench process that runs through a proxy.
type pgbenchRun struct {
	t      *testing.T
	cmd    *exec.Cmd
	output strings.Builder
}

func startPgbench(t *testing.T, cluster *pgcluster.Cluster, port string, args ...string) *pgbenchRun {
	t.Helper()
	args = append([]string{"-h", "127.0.0.1", "-p", port, "-U", "postgres", "-n"}, append(args, "postgres")...)
	l := &pgbenchRun{t: t, cmd: exec.Command(cluster.Program("pgbench"), args...)}
	l.cmd.Stdout, l.cmd.Stderr, l.cmd.Dir = &l.output, &l.output, t.TempDir()
	pgtest.Must(t, l.cmd.Start())
	t.Cleanup(func() { _ = l.cmd.Process.Kill() })
	return l
}

// stop ends pgbench as if its time had expired, and checks that all transactions succeeded.
func (l *pgbenchRun) stop() {
	l.t.Helper()
	_ = l.cmd.Process.Signal(syscall.SIGALRM)
	err := l.cmd.Wait()
	output := l.output.String()
	done := regexp.MustCompile(`transactions actually processed: ([1-9]\d*)`).FindString(output)
	if err != nil || done == "" || !strings.Contains(output, "failed transactions: 0 ") || strings.Contains(output, "ERROR") || strings.Contains(output, "FATAL") {
		l.t.Errorf("%v: %v\n%s", l.cmd.Args, err, output)
	}
}

// countStaleReads repeatedly writes a value and reads it back until stop is closed. It returns how
// many reads missed the write.
func countStaleReads(ctx context.Context, conn *pgx.Conn, stop <-chan struct{}) (missed int, err error) {
	for err == nil {
		select {
		case <-stop:
			return missed, nil
		default:
		}
		var written, read int
		if err = conn.QueryRow(ctx, "UPDATE seen SET i = i + 1 RETURNING i").Scan(&written); err == nil {
			err = conn.QueryRow(ctx, "SELECT i FROM seen").Scan(&read)
		}
		if read < written {
			missed++
		}
	}
	return missed, err
}

// takeOverFixture is a proxy whose clients must not notice a take-over.
type takeOverFixture struct {
	*process
	t       *testing.T
	serve   []string
	clients string // the address on which the proxy accepts clients
	leader  *pgx.Conn
}

func startTakeOverFixture(t *testing.T, c *pgcluster.Cluster, set ...string) *takeOverFixture {
	t.Helper()
	f := &takeOverFixture{t: t, serve: []string{"serve", "--node", c.Nodes()[0].Addr(), "--node", c.Nodes()[1].Addr(), "--set", "shutdown_grace=1m"}}
	f.process = startLsnproxy(t, append(append(f.serve, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"), set...)...)
	m := f.awaitLine(`msg=serving .*clients=(\S+) http=(\S+)`)
	f.clients = m[1]
	proxytest.WaitReady(t, m[2], 200, "leader")
	f.leader = f.connect(c.Leader().Addr())
	return f
}

func (f *takeOverFixture) connect(address string) *pgx.Conn {
	f.t.Helper()
	conn, err := pgx.Connect(f.t.Context(), "postgres://postgres@"+address+"/postgres?sslmode=disable")
	pgtest.Must(f.t, err)
	f.t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// awaitLoad waits until pgbench has committed at least more further transactions.
func (f *takeOverFixture) awaitLoad(more int) {
	f.t.Helper()
	count := func() (n int) {
		pgtest.Must(f.t, f.leader.QueryRow(f.t.Context(), "SELECT count(*) FROM pgbench_history").Scan(&n))
		return n
	}
	for begun, end := count(), time.Now().Add(time.Minute); count() < begun+more; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			f.t.Fatal("pgbench does nothing")
		}
	}
}

// TestTakeOver replaces a proxy repeatedly under load. pgbench, idle clients and a client that reads
// its own writes must not notice. As controls, an ordinary restart disconnects idle clients, and
// test.ignore_positions causes stale reads.
func TestTakeOver(t *testing.T) {
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	f := startTakeOverFixture(t, c)
	_, port, _ := strings.Cut(f.clients, ":")
	if out, err := exec.Command(c.Program("pgbench"), "-h", "127.0.0.1", "-p", port, "-U", "postgres", "-i", "-q", "postgres").CombinedOutput(); err != nil {
		t.Fatalf("%s", out)
	}
	proxytest.Exec(t, f.leader, "CREATE TABLE seen AS SELECT 0 AS i")
	pgtest.Must(t, c.Followers()[0].SetApplyDelay(t.Context(), 20*time.Millisecond))
	var idle []*pgx.Conn
	for i := range 20 {
		idle = append(idle, f.connect(f.clients))
		proxytest.Exec(t, idle[i], fmt.Sprintf("SET application_name = 'idle%d'", i))
	}
	simple, prepared := startPgbench(t, c, port, "-c", "2", "-T", "3600"), startPgbench(t, c, port, "-c", "2", "-T", "3600", "-M", "prepared")
	var reading sync.WaitGroup
	stop, reader := make(chan struct{}), f.connect(f.clients)
	reading.Go(func() {
		if missed, err := countStaleReads(t.Context(), reader, stop); missed > 0 || err != nil {
			t.Errorf("a client missed its own write %d times; error: %v", missed, err)
		}
	})

	pid := f.cmd.Process.Pid
	for range pgtest.Size(2, 10) {
		f.awaitLoad(20)
		pid = f.upgradeAndWait(pid)
	}
	f.awaitLoad(20)
	close(stop)
	reading.Wait()
	simple.stop()
	prepared.stop()
	for i, conn := range idle {
		var name string
		if err := conn.QueryRow(t.Context(), "SELECT current_setting('application_name')").Scan(&name); err != nil || name != fmt.Sprintf("idle%d", i) {
			t.Errorf("idle client %d: %q, %v", i, name, err)
		}
	}

	pgtest.Must(t, syscall.Kill(pid, syscall.SIGTERM))
	f.awaitLine(`msg=stopped`)
	startLsnproxy(t, append(f.serve, "--listen", f.clients, "--http", "")...).awaitLine(`msg=serving`)
	for i, conn := range idle {
		if _, err := conn.Exec(t.Context(), "SELECT 1"); err == nil {
			t.Errorf("the control: an ordinary restart did not disconnect client %d", i)
		}
	}
	f.checkStaleReadsDetected(c)
}

// checkStaleReadsDetected checks that countStaleReads finds stale reads when the proxy ignores
// positions.
func (f *takeOverFixture) checkStaleReadsDetected(c *pgcluster.Cluster) {
	f.t.Helper()
	careless := startTakeOverFixture(f.t, c, "--set", "test.ignore_positions=true")
	conn := careless.connect(careless.clients)
	for end := time.Now().Add(time.Minute); ; {
		stop := make(chan struct{})
		timer := time.AfterFunc(100*time.Millisecond, func() { close(stop) })
		missed, err := countStaleReads(f.t.Context(), conn, stop)
		timer.Stop()
		pgtest.Must(f.t, err)
		if missed > 0 {
			return
		}
		if time.Now().After(end) {
			f.t.Fatal("the control: without positions nothing is missed, so this test proves nothing")
		}
	}
}

// TestTakeOverRemainingClients checks that the old process serves clients that cannot be
// transferred for as long as take_over.keep_clients allows, and then disconnects them.
func TestTakeOverRemainingClients(t *testing.T) {
	c := pgtest.Start(t, pgcluster.Options{})
	authority, err := pgcluster.NewAuthority("test")
	pgtest.Must(t, err)
	cert, key := pgtest.Certificate(t, authority, "proxy", "127.0.0.1")
	begin := func(keep string) (p *process, encrypted, listener *pgx.Conn) {
		p = startLsnproxy(t, "serve", "--node", c.Leader().Addr(), "--listen", "127.0.0.1:0", "--http", "",
			"--set", "tls.cert_file="+cert, "--set", "tls.key_file="+key, "--set", "shutdown_grace=1s", "--set", "take_over.keep_clients="+keep)
		clients := p.awaitLine(`msg=serving .*clients=(\S+)`)[1]
		connect := func(mode string) *pgx.Conn {
			conn, err := pgx.Connect(t.Context(), "postgres://postgres@"+clients+"/postgres?sslmode="+mode)
			pgtest.Must(t, err)
			t.Cleanup(func() { _ = conn.Close(context.Background()) })
			return conn
		}
		return p, connect("require"), connect("disable")
	}

	p, encrypted, listener := begin("1h")
	proxytest.Exec(t, listener, "LISTEN news")
	next := p.upgrade(p.cmd.Process.Pid)
	proxytest.Exec(t, encrypted, "NOTIFY news")
	if _, err := listener.WaitForNotification(t.Context()); err != nil {
		t.Error(err)
	}
	pgtest.Must(t, encrypted.Close(t.Context()))
	proxytest.Exec(t, listener, "UNLISTEN *") // now the session can be transferred
	p.awaitLine(`msg=stopped`)
	proxytest.Exec(t, listener, "SELECT 1")
	pgtest.Must(t, syscall.Kill(next, syscall.SIGTERM))
	p.awaitLine(`msg=stopped`)

	p, encrypted, _ = begin("1s")
	next = p.upgrade(p.cmd.Process.Pid)
	var told *pgconn.PgError
	if _, err := encrypted.WaitForNotification(t.Context()); !errors.As(err, &told) || told.Code != "57P01" {
		t.Errorf("after take_over.keep_clients the client got %v, want 57P01", err)
	}
	p.awaitLine(`msg=stopped`)
	pgtest.Must(t, syscall.Kill(next, syscall.SIGTERM))
	p.awaitLine(`msg=stopped`)
}

// TestTakeOverPause checks that a pause in the new process also waits for and holds the clients
// that remain in the old process.
func TestTakeOverPause(t *testing.T) {
	c := pgtest.Start(t, pgcluster.Options{})
	authority, err := pgcluster.NewAuthority("test")
	pgtest.Must(t, err)
	cert, key := pgtest.Certificate(t, authority, "proxy", "127.0.0.1")
	p := startLsnproxy(t, "serve", "--node", c.Leader().Addr(), "--listen", "127.0.0.1:0", "--http", "", "--set", "shutdown_grace=1h", "--set", "console.users=postgres",
		"--set", "tls.cert_file="+cert, "--set", "tls.key_file="+key)
	clients := p.awaitLine(`msg=serving .*clients=(\S+)`)[1]
	connect := func(database string) *pgx.Conn {
		conn, err := pgx.Connect(t.Context(), "postgres://postgres@"+clients+"/"+database+"?sslmode=require&default_query_exec_mode=simple_protocol")
		pgtest.Must(t, err)
		t.Cleanup(func() { _ = conn.Close(context.Background()) })
		return conn
	}
	left, former := connect("postgres"), connect("lsnproxy") // TLS clients stay in the old process
	proxytest.Exec(t, left, "BEGIN; SELECT txid_current()")  // BEGIN alone acquires no server connection
	next := p.upgrade(p.cmd.Process.Pid)
	console := connect("lsnproxy")
	if _, err := former.Exec(t.Context(), "PAUSE"); err == nil || !strings.Contains(err.Error(), "shutting down") {
		t.Errorf("PAUSE on the old process's console returned %v, want a refusal", err)
	}
	pgtest.Must(t, former.Close(t.Context()))
	run := func(conn *pgx.Conn, sql string) <-chan error { // the goroutine ends with the test's context at the latest
		done := make(chan error, 1)
		go func() {
			_, err := conn.Exec(t.Context(), sql)
			done <- err
		}()
		return done
	}

	paused := run(console, "PAUSE")
	p.awaitLine(`msg="pause is waiting for a client to release its server connection"`)
	select {
	case err := <-paused:
		t.Fatalf("paused while a transaction runs in the old process: %v", err)
	default:
	}
	proxytest.Exec(t, left, "COMMIT")
	pgtest.Must(t, <-paused)
	held := run(left, "SELECT 1")
	pgtest.Must(t, c.Leader().Stop(pgcluster.Fast))
	pgtest.Must(t, c.Leader().Start(t.Context()))
	proxytest.Exec(t, console, "RESUME")
	pgtest.Must(t, <-held)
	pgtest.Must(t, left.Close(t.Context()))
	p.awaitLine(`msg=stopped`)
	pgtest.Must(t, syscall.Kill(next, syscall.SIGTERM))
	p.awaitLine(`msg=stopped`)
}

// fakeSystemd sets NOTIFY_SOCKET for the processes that the test starts. The returned function
// waits for the given notification.
func fakeSystemd(t *testing.T) (awaitNotification func(what string)) {
	t.Helper()
	name := filepath.Join(t.TempDir(), "notify")
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: name, Net: "unixgram"})
	pgtest.Must(t, err)
	t.Cleanup(func() { _ = manager.Close() })
	t.Setenv("NOTIFY_SOCKET", name)
	return func(what string) {
		t.Helper()
		pgtest.Must(t, manager.SetReadDeadline(time.Now().Add(time.Minute)))
		for text := make([]byte, 1000); ; {
			n, err := manager.Read(text)
			pgtest.Must(t, err)
			if string(text[:n]) == what {
				return
			}
		}
	}
}

// TestTakeOverFails checks that the old process is unaffected by a new process that cannot start,
// uses another protocol version or disconnects midway. After a successful take-over, systemd must
// get the new PID.
func TestTakeOverFails(t *testing.T) {
	awaitNotification := fakeSystemd(t)
	c := pgtest.Start(t, pgcluster.Options{})
	file := t.TempDir() + "/lsnproxy.yaml"
	write := func(text string) { pgtest.Must(t, os.WriteFile(file, []byte(text), 0o600)) }
	dir := t.TempDir()
	right := "nodes: [" + c.Leader().Addr() + "]\nunix_socket: {dir: " + dir + "}\nconsole: {users: [postgres]}\n"
	write(right)
	p := startLsnproxy(t, "serve", "--config", file, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
	m := p.awaitLine(`msg=serving .*clients=(\S+) http=(\S+)`)
	awaitNotification("READY=1")
	proxytest.WaitReady(t, m[2], 200, "leader")
	conn, err := pgx.Connect(t.Context(), "postgres://postgres@"+m[1]+"/postgres?sslmode=disable")
	pgtest.Must(t, err)
	defer conn.Close(t.Context())
	checkStillServing := func() {
		t.Helper()
		p.awaitLine(`msg="take-over failed; this process continues"`)
		proxytest.Exec(t, conn, "SELECT 1")
		proxytest.WaitReady(t, m[2], 200, "leader")
	}

	for _, version := range []int{handover.ProtocolVersion + 1, handover.ProtocolVersion} {
		link, err := handover.Dial(handover.SocketPath(m[1]))
		pgtest.Must(t, err)
		text, _ := json.Marshal(handover.Request{Version: version})
		pgtest.Must(t, link.Send(handover.Message{Kind: handover.KindRequest, Body: text}))
		answer, err := link.Receive()
		pgtest.Must(t, err)
		var o handover.Offer
		pgtest.Must(t, json.Unmarshal(answer.Body, &o))
		if refused := o.Refusal != ""; refused != (version != handover.ProtocolVersion) || refused != (len(answer.Files) == 0) {
			t.Errorf("version %d is offered %s and %d sockets", version, answer.Body, len(answer.Files))
		}
		answer.CloseFiles()
		pgtest.Must(t, link.Close())
		checkStillServing()
	}

	write("nodes: nonsense: [")
	p.signal(syscall.SIGUSR2)
	p.awaitLine(`msg="new process exited"`)
	proxytest.Exec(t, conn, "SELECT 1")

	write(right)
	console, err := pgx.Connect(t.Context(), "postgres://postgres@"+m[1]+"/lsnproxy?sslmode=disable&default_query_exec_mode=simple_protocol")
	pgtest.Must(t, err)
	defer console.Close(context.Background())
	proxytest.Exec(t, console, "PAUSE")
	p.signal(syscall.SIGUSR2)
	p.awaitLine(`msg="not starting a new process; this process continues" why=".*pause`)
	proxytest.Exec(t, console, "RESUME")
	proxytest.Exec(t, console, "DISABLE template1")
	pgtest.Must(t, console.Close(t.Context()))
	next := p.upgradeAndWait(p.cmd.Process.Pid)
	awaitNotification(fmt.Sprintf("MAINPID=%d", next))
	proxytest.Exec(t, conn, "SELECT 1")
	if _, err := pgx.Connect(t.Context(), "postgres://postgres@"+m[1]+"/template1?sslmode=disable"); err == nil || !strings.Contains(err.Error(), "not currently accepting") {
		t.Errorf("a database that was disabled takes clients of the new process: %v", err)
	}
	_, port, _ := strings.Cut(m[1], ":")
	local, err := pgx.Connect(t.Context(), "host="+dir+" port="+port+" user=postgres database=postgres")
	pgtest.Must(t, err)
	pgtest.Must(t, local.Close(t.Context()))
	pgtest.Must(t, syscall.Kill(next, syscall.SIGTERM))
	p.awaitLine(`msg=stopped`)
	if left, err := os.ReadDir(dir); len(left) > 0 || err != nil {
		t.Errorf("left behind: %v, %v", left, err)
	}
}
