package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/handover"
	"github.com/lsnproxy/lsnproxy/internal/ports"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// tlsProxy is a proxy whose clients use TLS, and therefore stay in the process that accepted them.
type tlsProxy struct {
	*process
	file    string // the configuration file
	clients string // the address on which the proxy accepts clients
}

func startTLSProxy(t *testing.T, c *pgcluster.Cluster, settings string) *tlsProxy {
	t.Helper()
	authority, err := pgcluster.NewAuthority("test")
	pgtest.Must(t, err)
	cert, key := pgtest.Certificate(t, authority, "proxy", "127.0.0.1")
	p := &tlsProxy{file: proxytest.WriteFile(t, fmt.Sprintf("tls: {cert_file: %s, key_file: %s}\nconsole: {users: [postgres]}\n%s\n", cert, key, settings))}
	arguments := []string{"serve", "--config", p.file, "--listen", "127.0.0.1:0", "--http", ""}
	for _, n := range c.Nodes() {
		arguments = append(arguments, "--node", n.Addr())
	}
	p.process = startLsnproxy(t, arguments...)
	p.clients = p.awaitLine(`msg=serving .*clients=(\S+)`)[1]
	return p
}

func (p *tlsProxy) dial(database string) (*pgx.Conn, error) {
	conn, err := pgx.Connect(p.t.Context(), "postgres://postgres@"+p.clients+"/"+database+"?sslmode=require&default_query_exec_mode=simple_protocol")
	if err == nil {
		p.t.Cleanup(func() { _ = conn.Close(context.Background()) })
	}
	return conn, err
}

func (p *tlsProxy) connect(database string) *pgx.Conn {
	p.t.Helper()
	conn, err := p.dial(database)
	pgtest.Must(p.t, err)
	return conn
}

// upgradeFully is upgrade, and also waits until the new process can be replaced in turn.
func (p *tlsProxy) upgradeFully(pid int) int {
	p.t.Helper()
	next := p.upgrade(pid)
	pgtest.Eventually(p.t, "the new process accepts take-overs", func() bool {
		link, err := handover.Dial(handover.SocketPath(p.clients))
		if err != nil {
			return false
		}
		defer link.Close()
		return link.PeerPID == next
	})
	return next
}

func hasSQLState(err error, code string) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && e.Code == code
}

// awaitDisconnect waits until the proxy ends the connection with 57P01.
func awaitDisconnect(t *testing.T, conn *pgx.Conn) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := conn.WaitForNotification(ctx); !hasSQLState(err, "57P01") {
		t.Fatalf("the client got %v, want 57P01", err)
	}
}

// TestTakeOverTwiceWithTLSClients leaves one client in each of three processes of a proxy that
// votes, and checks that the processes act as one proxy until they are stopped together.
func TestTakeOverTwiceWithTLSClients(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	const lease = 2 * time.Second
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startTLSProxy(t, c, fmt.Sprintf("shutdown_grace: 1m\nmonitor: {wal_stream: false}\ncluster: {id: p1, bind: %s, voters: [p1], data: %s, heartbeat: 50ms, election: 400ms, lease: %v}",
		ports.NextAddress(), t.TempDir(), lease))
	oldest := p.connect("postgres")
	proxytest.Exec(t, oldest, "CREATE TABLE seen AS SELECT 0 AS i; CREATE FUNCTION f() RETURNS int STABLE LANGUAGE sql RETURN 1")
	pgtest.Must(t, c.Followers()[0].SetApplyDelay(t.Context(), 20*time.Millisecond))
	pid := p.upgradeFully(p.cmd.Process.Pid)
	middle := p.connect("postgres")
	pid = p.upgradeFully(pid)
	newest, console := p.connect("postgres"), p.connect("lsnproxy")

	// The loop outlasts the write lease, which the older processes must renew through the newest.
	all := []*pgx.Conn{oldest, middle, newest}
	for i, end := 0, time.Now().Add(lease+lease/4); i < 9 || time.Now().Before(end); i++ {
		var written, read int
		pgtest.Must(t, all[i%3].QueryRow(t.Context(), "UPDATE seen SET i = i + 1 RETURNING i").Scan(&written))
		pgtest.Must(t, all[i/3%3].QueryRow(t.Context(), "SELECT i FROM seen").Scan(&read))
		if read != written {
			t.Fatalf("process %d read %d after process %d wrote %d", i/3%3, read, i%3, written)
		}
	}

	// Without the WAL stream and without a notice, a process would keep its catalog for 30 seconds.
	awaitRoute := func(conn *pgx.Conn, volatile bool) {
		t.Helper()
		var route string
		for end := time.Now().Add(15 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
			proxytest.Exec(t, conn, "SELECT f()")
			pgtest.Must(t, conn.QueryRow(t.Context(), "SHOW lsnproxy.route").Scan(&route))
			if strings.Contains(route, "volatile") == volatile {
				return
			}
		}
		t.Fatalf("the route is %q after DDL in another process", route)
	}
	awaitRoute(newest, false)
	proxytest.Exec(t, oldest, "ALTER FUNCTION f VOLATILE")
	awaitRoute(newest, true)
	awaitRoute(oldest, true)
	proxytest.Exec(t, newest, "ALTER FUNCTION f STABLE")
	awaitRoute(oldest, false)

	slept := make(chan error, 1)
	go func() { // ends with the test's context at the latest
		_, err := oldest.Exec(t.Context(), "SELECT pg_sleep(600)")
		slept <- err
	}()
	pgtest.Eventually(t, "a cancel request reaches the oldest process", func() bool {
		pgtest.Must(t, oldest.PgConn().CancelRequest(t.Context()))
		select {
		case err := <-slept:
			return hasSQLState(err, "57014")
		case <-time.After(200 * time.Millisecond):
			return false
		}
	})

	awaitLevel := func(want string) {
		pgtest.Eventually(t, "level "+want+" in the oldest process", func() bool {
			var level string
			return oldest.QueryRow(t.Context(), "SHOW lsnproxy.consistency").Scan(&level) == nil && level == want
		})
	}
	text, err := os.ReadFile(p.file)
	pgtest.Must(t, err)
	pgtest.Must(t, os.WriteFile(p.file, append(text, "reads: {consistency: strong}\n"...), 0o600))
	pgtest.Must(t, syscall.Kill(pid, syscall.SIGHUP))
	awaitLevel("strong")
	proxytest.Exec(t, console, "SET reads.consistency = 'session'")
	awaitLevel("session")

	for _, key := range []string{"max_clients", "max_database_clients", "max_user_clients"} {
		proxytest.Exec(t, console, "SET "+key+" = 3")
		if _, err := p.dial("postgres"); !hasSQLState(err, "53300") {
			t.Errorf("%s = 3: a fourth client got %v, want 53300", key, err)
		}
		proxytest.Exec(t, console, "SET "+key+" = 100")
	}
	proxytest.Exec(t, console, "SET max_clients = 3")
	pgtest.Must(t, middle.Close(t.Context()))
	pgtest.Eventually(t, "a client gets the place of one that left an old process", func() bool {
		_, err := p.dial("postgres")
		return err == nil
	})

	proxytest.Exec(t, oldest, "BEGIN; UPDATE seen SET i = -1")
	pgtest.Must(t, syscall.Kill(pid, syscall.SIGTERM))
	for range 2 {
		p.awaitLine(`msg="closing clients that cannot be handed over" .*why="the new process is stopping"`)
	}
	time.Sleep(lease + lease/4) // the newest process must keep renewing the lease during its shutdown
	proxytest.Exec(t, oldest, "COMMIT")
	pgtest.Must(t, oldest.Close(t.Context()))
	for range 3 {
		p.awaitLine(`msg=stopped`)
	}
}

// TestTakeOverIdleClients checks that the old process disconnects idle clients and consoles, keeps
// active and pinned clients, and shuts down when the new process dies.
func TestTakeOverIdleClients(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	p := startTLSProxy(t, pgtest.Start(t, pgcluster.Options{}), "shutdown_grace: 1s\ntake_over: {keep_idle_clients: 2s}")
	pinned, inTransaction, active, idle := p.connect("postgres"), p.connect("postgres"), p.connect("postgres"), p.connect("postgres")
	console := p.connect("lsnproxy")
	proxytest.Exec(t, pinned, "LISTEN news")
	proxytest.Exec(t, inTransaction, "BEGIN")
	next := p.upgrade(p.cmd.Process.Pid)
	for end := time.Now().Add(5 * time.Second / 2); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		proxytest.Exec(t, active, "SELECT 1")
	}
	awaitDisconnect(t, idle)
	awaitDisconnect(t, console)
	proxytest.Exec(t, pinned, "SELECT 1")
	proxytest.Exec(t, inTransaction, "COMMIT")

	p.signal(syscall.SIGUSR2)
	p.awaitLine(`msg="not starting a new process; this process continues" why="a new process has already taken over`)
	pgtest.Must(t, syscall.Kill(next, syscall.SIGKILL))
	awaitDisconnect(t, pinned)
	p.awaitLine(`msg=stopped`)
}
