package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/adminclient"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/ports"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/route"
)

// controlCluster is a leader and a follower with a cluster of proxies, of which only p1 votes.
type controlCluster struct {
	servers *pgcluster.Cluster
	join    string
	p1, p2  *Proxy
	more    string // further lines of each configuration
}

func (k *controlCluster) startProxy(t *testing.T, id, bind string) *Proxy {
	c := mustLoad(t, config.Source{File: proxytest.WriteFile(t, fmt.Sprintf(`
nodes: [%q, %q]
listen: 127.0.0.1:0
http: 127.0.0.1:0
leader_wait: 5s
pool: {size: 2}
console: {users: [postgres]}
cluster: {id: %s, bind: %q, join: [%q], data: %q, voters: [p1], heartbeat: 50ms, election: 500ms, lease: 4s}
`, k.servers.Nodes()[0].Addr(), k.servers.Nodes()[1].Addr(), id, bind, k.join, t.TempDir())+k.more)})
	c.Console.Watchers = []string{"alice"}
	p, err := startProxy(c, config.NewLogger(c.Log, c.Log.Level, io.Discard))
	pgtest.Must(t, err)
	t.Cleanup(func() {
		if p.stage.Load() != stageStopping {
			p.Close(0)
		}
	})
	proxytest.WaitReady(t, p.http.Addr().String(), 200, "leader")
	return p
}

func connectAs(t *testing.T, address fmt.Stringer, user, database string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), "postgres://"+user+"@"+address.String()+"/"+database+"?sslmode=disable")
	pgtest.Must(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// runText runs a simple query, and returns its rows as text, or the SQLSTATE of its error.
func runText(conn *pgx.Conn, sql string) string {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	results, err := conn.PgConn().Exec(ctx, sql).ReadAll()
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	} else if err != nil {
		return err.Error()
	}
	var rows []string
	for _, row := range results[len(results)-1].Rows {
		rows = append(rows, strings.Trim(fmt.Sprintf("%s", row), "[] "))
	}
	return strings.Join(rows, "; ")
}

func expectText(t *testing.T, conn *pgx.Conn, sql, want string) {
	t.Helper()
	if got := runText(conn, sql); got != want {
		t.Errorf("%s: got %q, want %q", sql, got, want)
	}
}

// startText is runText in the background.
func startText(conn *pgx.Conn, sql string) <-chan string {
	result := make(chan string, 1)
	go func() { result <- runText(conn, sql) }()
	return result
}

// lastNode returns the address of the node that ran the connection's last statement.
func lastNode(conn *pgx.Conn) string {
	address, _, _ := strings.Cut(runText(conn, "SHOW lsnproxy.node"), " ")
	return address
}

func findClient(p *Proxy, conn *pgx.Conn) admin.Client {
	all := p.listClients()
	return all[slices.IndexFunc(all, func(c admin.Client) bool { return c.Address == conn.PgConn().Conn().LocalAddr().String() })]
}

// startSleep starts a long statement, and returns once a server is running it.
func startSleep(t *testing.T, p *Proxy, conn *pgx.Conn) <-chan string {
	t.Helper()
	sql := fmt.Sprintf("SELECT pg_sleep(50), %d", time.Now().UnixNano())
	result := startText(conn, sql)
	pgtest.Eventually(t, "the statement runs", func() bool {
		return slices.ContainsFunc(p.queryActivity(), func(a admin.Activity) bool { return a.Query == sql && strings.Contains(a.Wait, "PgSleep") })
	})
	return result
}

func expectResult(t *testing.T, what string, result <-chan string, want string) {
	t.Helper()
	if got := <-result; got != want {
		t.Errorf("%s: got %q, want %q", what, got, want)
	}
}

const appliedOnBoth = "p1 applied; p2 applied"

func TestControls(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	k := &controlCluster{servers: pgtest.Start(t, pgcluster.Options{Followers: 1}), join: ports.NextAddress()}
	k.p1, k.p2 = k.startProxy(t, "p1", k.join), k.startProxy(t, "p2", ports.NextAddress())
	pgtest.Eventually(t, "the proxies hear each other", func() bool {
		return k.p1.controls.node.HasRecentlyHeardFrom("p2") && k.p2.controls.node.HasRecentlyHeardFrom("p1")
	})
	setup := connectAs(t, k.p1.ClientAddr(), "postgres", "postgres")
	expectText(t, setup, `CREATE TABLE t (a int); CREATE ROLE alice LOGIN; CREATE ROLE bob LOGIN; CREATE ROLE support LOGIN IN ROLE pg_signal_backend;
CREATE FUNCTION insert_row() RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (0) RETURNING 0'`, "")
	pgtest.Must(t, setup.Close(t.Context()))
	t.Run("refusals", k.testRefusals)
	t.Run("client IDs", k.testClientIDs)
	t.Run("process IDs", k.testProcessIDs)
	t.Run("write pause", k.testWritePause)
	t.Run("held write pause", k.testHeldWritePause)
	t.Run("lasting controls", k.testLastingControls)
}

func (k *controlCluster) testRefusals(t *testing.T) {
	console, watcher := connectAs(t, k.p1.ClientAddr(), "postgres", "lsnproxy"), connectAs(t, k.p1.ClientAddr(), "alice", "lsnproxy")
	for _, command := range []string{"PAUSE", "DISABLE", "ENABLE", "KILL", "RECONNECT", "WAIT_CLOSE"} {
		expectText(t, console, command+" no_such_database", "3D000")
	}
	expectText(t, console, "DISABLE template1; ENABLE template1", "")
	for command, want := range map[string]string{
		"BLOCK": "42601", "BLOCK xyz": "22023", "UNBLOCK 0123456789abcdef": "55000", "RESUME WRITES": "55000",
		"DRAIN 'nowhere:1'": "22023", "DRAIN " + k.servers.Nodes()[0].Addr(): "55000",
		"KILL_CLIENT 999999@p2": "22023", "CANCEL_CLIENT 1@p9": "22023", "CANCEL_CLIENT x": "22023",
	} {
		expectText(t, console, command, want)
	}
	for _, command := range []string{"PAUSE WRITES", "RESUME WRITES", "BLOCK 0123456789abcdef", "DRAIN x", "CANCEL_CLIENT 1", "KILL_CLIENT 1"} {
		expectText(t, watcher, command, "42501")
	}
	expectText(t, watcher, "SHOW CONTROLS", "")
}

func (k *controlCluster) testClientIDs(t *testing.T) {
	console, client := connectAs(t, k.p1.ClientAddr(), "postgres", "lsnproxy"), connectAs(t, k.p2.ClientAddr(), "bob", "postgres")
	id := fmt.Sprintf("%d@p2", findClient(k.p2, client).ID)
	if _, rows := proxytest.Get(t, k.p2.http.Addr().String(), "/show/clients"); !strings.Contains(rows, `"id": "`+id+`"`) {
		t.Errorf("SHOW CLIENTS lacks the ID %s: %s", id, rows)
	}
	sleep := startSleep(t, k.p2, client)
	expectText(t, console, "CANCEL_CLIENT "+id, "")
	expectResult(t, "after CANCEL_CLIENT", sleep, "57014")
	sleep = startSleep(t, k.p2, client)
	cli := adminclient.Client{Address: k.p1.http.Addr().String()}
	pgtest.Must(t, cli.RunControl(io.Discard, http.MethodPost, "/clients/"+id+"/disconnect"))
	expectResult(t, "after disconnect", sleep, "57P01")
}

func (k *controlCluster) testProcessIDs(t *testing.T) {
	beyondPool := func(user string) *pgx.Conn {
		for {
			if conn := connectAs(t, k.p2.ClientAddr(), user, "postgres"); conn.PgConn().PID() >= 1<<30 {
				return conn
			}
		}
	}
	withProcess := connectAs(t, k.p2.ClientAddr(), "alice", "postgres")
	target, superuser := beyondPool("alice"), beyondPool("postgres")
	cancel := func(conn *pgx.Conn) string { return fmt.Sprintf("SELECT pg_cancel_backend(%d)", conn.PgConn().PID()) }
	bob, support := connectAs(t, k.p2.ClientAddr(), "bob", "postgres"), connectAs(t, k.p1.ClientAddr(), "support", "postgres")

	sleep := startSleep(t, k.p2, withProcess)
	expectText(t, support, cancel(withProcess), "t")
	expectResult(t, "a read of another proxy", sleep, "57014")

	sleep = startSleep(t, k.p2, target)
	expectText(t, bob, cancel(target), "42501")
	expectText(t, support, cancel(superuser), "42501")
	expectText(t, support, "SELECT pg_cancel_backend(5000000)", "f")
	expectText(t, superuser, "BEGIN; SET LOCAL ROLE bob", "")
	expectText(t, superuser, cancel(target), "42501")
	expectText(t, superuser, "SELECT 1", "25P02")
	expectText(t, superuser, "ROLLBACK", "")
	if len(sleep) > 0 {
		t.Fatalf("a refused signal ended the statement: %s", <-sleep)
	}
	expectText(t, withProcess, cancel(target), "t")
	expectResult(t, "a client beyond the pool", sleep, "57014")

	sleep = startSleep(t, k.p2, target)
	var signalled bool
	if err := support.QueryRow(t.Context(), "SELECT pg_terminate_backend($1)", target.PgConn().PID()).Scan(&signalled); err != nil || !signalled {
		t.Errorf("with a parameter: %v, %v", signalled, err)
	}
	expectResult(t, "a client beyond the pool of another proxy", sleep, "57P01")
}

func (k *controlCluster) testWritePause(t *testing.T) {
	connect := func() *pgx.Conn { return connectAs(t, k.p2.ClientAddr(), "postgres", "postgres") }
	console, open, pinned, reader := connectAs(t, k.p1.ClientAddr(), "postgres", "lsnproxy"), connect(), connect(), connect()
	pgtest.Eventually(t, "the catalog is loaded", func() bool {
		return runText(reader, "SELECT count(*) FROM t") == "0" && lastNode(reader) == k.servers.Nodes()[1].Addr()
	})
	expectText(t, pinned, "SELECT pg_advisory_lock(1)", "")
	expectText(t, open, "BEGIN; INSERT INTO t VALUES (1)", "")
	paused := startText(console, "PAUSE WRITES")
	pgtest.Eventually(t, "the pause arrives", k.p2.server.WritesPaused)
	expectText(t, open, "INSERT INTO t VALUES (2)", "")
	if time.Sleep(5 * writersPollInterval); len(paused) > 0 {
		t.Fatalf("the pause did not wait for a transaction on another proxy: %s", <-paused)
	}
	expectText(t, open, "COMMIT", "")
	expectResult(t, "PAUSE WRITES", paused, appliedOnBoth)

	expectText(t, pinned, "SELECT count(*) FROM t", "2")
	expectText(t, open, "BEGIN", "")
	expectText(t, open, "SELECT count(*) FROM t", "2")
	function, cancelled := connect(), connect()
	writes := []<-chan string{
		startText(pinned, "INSERT INTO t VALUES (3) RETURNING 0"), startText(open, "INSERT INTO t VALUES (4) RETURNING 0"), startText(function, "SELECT insert_row()"),
	}
	abandoned := startText(cancelled, "INSERT INTO t VALUES (5)")
	for _, conn := range []*pgx.Conn{pinned, open, function, cancelled} {
		pgtest.Eventually(t, "the write has arrived", func() bool { return findClient(k.p2, conn).State == "active" })
	}
	pgtest.Must(t, cancelled.PgConn().CancelRequest(t.Context()))
	expectResult(t, "a cancelled write", abandoned, "57014")
	expectText(t, reader, "SELECT count(*) FROM t", "2")
	expectText(t, reader, "SET lsnproxy.consistency = leader", "")
	expectText(t, reader, "SELECT count(*) FROM t", "2")
	if node := lastNode(reader); node != k.servers.Nodes()[0].Addr() {
		t.Errorf("a read at level leader ran on %s", node)
	}
	if n := k.p2.server.Writers(); n != 0 || slices.ContainsFunc(writes, func(w <-chan string) bool { return len(w) > 0 }) {
		t.Errorf("a write passed the pause; %d are running", n)
	}
	expectText(t, console, "RESUME WRITES", appliedOnBoth)
	expectResult(t, "a held write of a pinned session", writes[0], "0")
	expectResult(t, "a held write in a transaction", writes[1], "0")
	expectText(t, open, "COMMIT", "") // frees the pool's second connection
	expectResult(t, "a held function call", writes[2], "0")
	expectText(t, reader, "SELECT count(*) FROM t", "5")
}

func (k *controlCluster) testHeldWritePause(t *testing.T) {
	var report strings.Builder
	pause := adminclient.Pause{Addresses: []string{k.p1.http.Addr().String()}, Writes: true, Report: &report}
	ctx, resume := context.WithCancel(t.Context())
	defer resume()
	_, err := pause.Begin(ctx)
	pgtest.Must(t, err)
	if !k.p2.server.WritesPaused() || report.String() != "p1  applied\np2  applied\n" {
		t.Errorf("paused on p2: %v, with the report %q", k.p2.server.WritesPaused(), &report)
	}
	if k.p1.reasonTakeOverBlocked(true) == "" || k.p2.reasonTakeOverBlocked(true) != "" || k.p2.reasonTakeOverBlocked(false) == "" {
		t.Error("only the holder of the pause, or a new process that would drop it, must prevent a take-over")
	}
	resume()
	pgtest.Eventually(t, "the pause ends with its request", func() bool { return !k.p2.server.WritesPaused() })
}

func (k *controlCluster) testLastingControls(t *testing.T) {
	const blocked = "SELECT a FROM t WHERE a < 0"
	console, client := connectAs(t, k.p1.ClientAddr(), "postgres", "lsnproxy"), connectAs(t, k.p2.ClientAddr(), "postgres", "postgres")
	follower, fingerprint := k.servers.Nodes()[1].Addr(), route.FingerprintOf([]byte(blocked), true).String()
	pgtest.Eventually(t, "the follower serves reads", func() bool {
		return runText(client, blocked) == "" && lastNode(client) == follower
	})
	for _, command := range []string{"BLOCK " + fingerprint, "DRAIN '" + follower + "'", "PAUSE WRITES"} {
		expectText(t, console, command, appliedOnBoth)
	}
	p3 := k.startProxy(t, "p3", ports.NextAddress())
	late, writer := connectAs(t, p3.ClientAddr(), "postgres", "postgres"), connectAs(t, p3.ClientAddr(), "postgres", "postgres")
	write := startText(writer, "INSERT INTO t VALUES (6)")
	pgtest.Eventually(t, "the late proxy has the controls", func() bool { return len(p3.listOperatorRestrictions()) == 3 })
	expectText(t, late, blocked, "42501")
	expectText(t, client, blocked, "42501")
	expectText(t, client, "SELECT count(*) FROM t WHERE a = 6", "0")
	if lastNode(client) == follower {
		t.Error("a drained follower served a read")
	}
	pgtest.Eventually(t, "p1 knows the late proxy", func() bool { return len(k.p1.runningPeerIDs()) == 2 })
	for _, c := range k.p1.listOperatorRestrictions() {
		expectText(t, console, c.Undo(), appliedOnBoth+"; p3 applied")
	}
	expectResult(t, "the late proxy's write", write, "")
	pgtest.Eventually(t, "the follower serves the statement again", func() bool {
		return runText(late, blocked) == "" && lastNode(late) == follower
	})
}
