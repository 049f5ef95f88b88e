package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestReloadUnderLoad checks that clients see no error during ten reloads.
func TestReloadUnderLoad(t *testing.T) { runReloads(t, 4, 50, 10) }

// runReloads reloads the configuration repeatedly while pgbench clients and idle clients are
// connected. It reloads by SIGHUP, by `lsnproxy reload` and through both forms of the console, and
// every fifth file is invalid. No client may see an error or be disconnected.
func runReloads(t *testing.T, busy, idle, times int) {
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 1})
	file := filepath.Join(t.TempDir(), "lsnproxy.yaml")
	configure := func(text string) {
		t.Helper()
		nodes := cluster.Nodes()
		text = fmt.Sprintf("nodes: [%s, %s]\n%s", nodes[0].Addr(), nodes[1].Addr(), text)
		pgtest.Must(t, os.WriteFile(file+".new", []byte(text), 0o600))
		pgtest.Must(t, os.Rename(file+".new", file))
	}
	console := "lsnproxy" // the database name selects the form of the console
	configure("console: {users: [postgres]}\n")
	p := startLsnproxy(t, "serve", "--config", file, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
	m := p.awaitLine(`msg=serving .*clients=(\S+) http=(\S+)`)
	clients, httpAddr := m[1], m[2]
	proxytest.WaitReady(t, httpAddr, 200, "usable followers: 1 of 1")
	var waiting []*pgconn.PgConn
	for range idle {
		c, err := pgconn.Connect(t.Context(), "postgres://postgres@"+clients+"/postgres?sslmode=disable")
		pgtest.Must(t, err)
		defer c.Close(t.Context())
		waiting = append(waiting, c)
	}
	ways := []func() string{
		func() string { p.signal(syscall.SIGHUP); return "" },
		func() string {
			out, _ := exec.Command("lsnproxy", "reload", "--http", httpAddr).CombinedOutput()
			return string(out)
		},
		func() string {
			out, _ := exec.Command(cluster.Program("psql"), "-X", "postgres://postgres@"+clients+"/"+console+"?sslmode=disable", "-c", "RELOAD").CombinedOutput()
			return string(out)
		},
	}
	stop := startPgbenchLoop(t, cluster.Program("pgbench"), clients, busy)
	for i := range times {
		awaitProgress(t, cluster.Leader())
		if i%5 == 4 {
			configure("pool: nonsense")
			for way, reload := range ways {
				if told := reload(); way > 0 && !strings.Contains(told, "pool") {
					t.Errorf("the error in the file is not reported: %q", told)
				}
				p.awaitLine("configuration was not reloaded.*pool")
			}
			continue
		}
		next := []string{"pgbouncer", "lsnproxy"}[i/3%2]
		configure(fmt.Sprintf("pool: {size: %d, mode: %s}\nreads: {wait: %dms}\nconsole: {users: [postgres], database: %s}\nengine: {loops: %d}\n",
			2+i%5, []string{"transaction", "session"}[i%2], 10+i, next, 3+i))
		if told := ways[i%3](); i%3 > 0 && !strings.Contains(told, "engine.loops") {
			t.Errorf("the key that needs a restart is not reported: %q", told)
		}
		p.awaitLine(`msg="configuration reloaded" changed=.*reads.wait`)
		p.awaitLine(`msg="configuration reloaded" changed=engine.loops counts=restart`)
		console = next
	}
	awaitProgress(t, cluster.Leader())
	t.Logf("%d transactions in %d reloads", stop(), times)
	for _, c := range waiting {
		if _, err := c.Exec(t.Context(), "select 1").ReadAll(); err != nil {
			t.Fatalf("an idle client after %d reloads: %v", times, err)
		}
	}
	p.signal(syscall.SIGTERM)
	p.wantExit(0)
}

// awaitProgress waits until pgbench commits another transaction.
func awaitProgress(t *testing.T, leader *pgcluster.Node) {
	t.Helper()
	c, err := pgconn.Connect(t.Context(), leader.URL("postgres"))
	pgtest.Must(t, err)
	defer c.Close(t.Context())
	count := func() string {
		all, err := c.Exec(t.Context(), "select count(*) from pgbench_history").ReadAll()
		pgtest.Must(t, err)
		return string(all[0].Rows[0][0])
	}
	before := count()
	pgtest.Eventually(t, "pgbench goes on", func() bool { return count() != before })
}

// startPgbenchLoop runs pgbench repeatedly until stop is called, which returns the number of
// transactions. A failed transaction fails the test.
func startPgbenchLoop(t *testing.T, pgbench, proxy string, clients int) (stop func() int) {
	t.Helper()
	host, port, _ := net.SplitHostPort(proxy)
	bench := func(args ...string) (string, error) {
		args = append(args, "-h", host, "-p", port, "-U", "postgres", "postgres")
		out, err := exec.Command(pgbench, args...).CombinedOutput()
		return string(out), err
	}
	if out, err := bench("-i", "-q"); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	const each = 50
	stopping, done, all := make(chan struct{}), make(chan struct{}), 0
	go func() { // stop ends the loop and waits for it
		defer close(done)
		for done := false; !done; {
			out, err := bench("-n", "-c", strconv.Itoa(clients), "-t", strconv.Itoa(each))
			if whole := fmt.Sprintf("%d/%d\n", each*clients, each*clients); err != nil || !strings.Contains(out, whole) {
				t.Errorf("pgbench: %v\n%s", err, out)
				return
			}
			all += each * clients
			select {
			case <-stopping:
				done = true
			default:
			}
		}
	}()
	return func() int {
		close(stopping)
		<-done
		return all
	}
}

// TestNotify checks that the proxy notifies systemd of readiness, of the start and end of a reload,
// and of the shutdown.
func TestNotify(t *testing.T) {
	name := filepath.Join(t.TempDir(), "notify")
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: name, Net: "unixgram"})
	pgtest.Must(t, err)
	defer manager.Close()
	t.Setenv("NOTIFY_SOCKET", name)
	p := startLsnproxy(t, "serve", "--node", "127.0.0.1:1", "--listen", "127.0.0.1:0", "--http", "")
	hear := func(want string) string {
		t.Helper()
		pgtest.Must(t, manager.SetReadDeadline(time.Now().Add(time.Minute)))
		text := make([]byte, 1000)
		n, err := manager.Read(text)
		pgtest.Must(t, err)
		if !strings.HasPrefix(string(text[:n]), want) {
			t.Errorf("systemd was told %q, not %s", text[:n], want)
		}
		return string(text[:n])
	}
	hear("READY=1")
	p.signal(syscall.SIGHUP)
	if told := hear("RELOADING=1"); !strings.Contains(told, "\nMONOTONIC_USEC=") {
		t.Errorf("the notification has no timestamp: %q", told)
	}
	hear("READY=1")
	p.signal(syscall.SIGTERM)
	hear("STOPPING=1")
	p.wantExit(0)
}
