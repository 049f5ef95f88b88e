package session_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// connectDirect opens a connection to a node, bypassing the proxy.
func connectDirect(t testing.TB, n *pgcluster.Node) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), n.URL("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// createTable creates an empty table on the shared leader, and drops it when the test ends.
func createTable(t testing.TB, name string) {
	t.Helper()
	conn := connectDirect(t, sharedCluster(t).Nodes()[0])
	mustExec(t, conn, "drop table if exists "+name, "create table "+name+"(a int)")
	t.Cleanup(func() { _, _ = conn.Exec(context.Background(), "drop table "+name) })
}

// expect sends the messages of t and fails the test unless the response equals want.
func (r *rawClient) expect(t turn, want ...string) {
	r.t.Helper()
	if got := r.exchange(t); !slices.Equal(got, want) {
		r.t.Fatalf("got  %q\nwant %q", got, want)
	}
}

// countTasks returns the number of running tasks on all loops.
func countTasks(p *proxy) (n int) {
	for _, l := range p.engine.Stat().Loops {
		n += l.Tasks
	}
	return n
}

// beginMessage sends the first three bytes of a message, waits until the session has started a task
// for them, and returns the rest.
func (p *proxy) beginMessage(r *rawClient, message []byte) (rest []byte) {
	r.t.Helper()
	eventually(r.t, "a session at rest", func() bool { return countTasks(p) == 0 })
	if _, err := r.conn.Write(message[:3]); err != nil {
		r.t.Fatal(err)
	}
	eventually(r.t, "a session that reads", func() bool { return countTasks(p) == 1 })
	return message[3:]
}

// awaitNoBackends waits until no connection of the application is left on the leader.
func awaitNoBackends(t testing.TB, app string) {
	t.Helper()
	conn := connectDirect(t, sharedCluster(t).Nodes()[0])
	eventually(t, "the end of the connections of "+app, func() bool {
		var n int
		err := conn.QueryRow(t.Context(), "select count(*) from pg_stat_activity where application_name = $1", app).Scan(&n)
		return err == nil && n == 0
	})
}

// TestUnnamedStatementIsolation checks that a session cannot run the unnamed statement that
// another session has left on the connection.
func TestUnnamedStatementIsolation(t *testing.T) {
	t.Parallel()
	createTable(t, "unnamed")
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 1 })
	p.awaitFollowers(t, 2)
	one, two := p.dialRaw(t, nil), p.dialRaw(t, nil)
	one.expect(messageTurn(parse("", "insert into unnamed values (42)"), bind("", ""), execute("", 0), sync),
		"ParseComplete", "BindComplete", "CommandComplete INSERT 0 1", "ReadyForQuery I")
	missing := []string{"ErrorResponse 26000 unnamed prepared statement does not exist", "ReadyForQuery I"}
	two.expect(messageTurn(bind("", ""), execute("", 0), sync), missing...)
	two.expect(messageTurn(describeMsg('S', ""), sync), missing...)
	one.expect(messageTurn(bind("", ""), execute("", 0), sync), "BindComplete", "CommandComplete INSERT 0 1", "ReadyForQuery I")
	two.expect(query("select count(*) from unnamed"), "RowDescription", "DataRow 2", "CommandComplete SELECT 1", "ReadyForQuery I")
}

// TestNamedStatementIsolation checks that a session cannot run another session's statement by
// its name on the server, and that the attempt does not affect the other session.
func TestNamedStatementIsolation(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 1 })
	p.awaitFollowers(t, 2)
	one, two := p.dialRaw(t, nil), p.dialRaw(t, nil)
	one.exchange(query("begin"))
	one.expect(messageTurn(parse("mine", "select 'secret text'"), bind("", "mine"), execute("", 0), sync),
		"ParseComplete", "BindComplete", "DataRow secret text", "CommandComplete SELECT 1", "ReadyForQuery T")
	one.exchange(query("rollback"))
	one.exchange(query("begin; set local client_min_messages = log; set local log_statement = 'all'"))
	told := strings.Join(one.exchange(messageTurn(bind("", "mine"), execute("", 0), sync)), " ")
	one.exchange(query("rollback"))
	_, inner, _ := strings.Cut(told, "execute ")
	inner, _, _ = strings.Cut(inner, ": ")
	if !strings.HasPrefix(inner, "lsnproxy:") {
		t.Fatalf("the statement's name on the server: %q", told)
	}
	missing := []string{`ErrorResponse 26000 prepared statement "` + inner + `" does not exist`, "ReadyForQuery E"}
	for _, use := range []turn{messageTurn(bind("", inner), execute("", 0), sync), messageTurn(describeMsg('S', inner), sync)} {
		two.exchange(query("begin"))
		two.expect(use, missing...)
		two.exchange(query("rollback"))
		one.exchange(query("begin"))
		one.expect(messageTurn(bind("", "mine"), execute("", 0), sync), "BindComplete", "DataRow secret text", "CommandComplete SELECT 1", "ReadyForQuery T")
		one.exchange(query("rollback"))
	}
}

// TestPreparedAgainAfterAlter checks that a session which prepares the same SQL as an earlier
// session sees the table's current columns.
func TestPreparedAgainAfterAlter(t *testing.T) {
	t.Parallel()
	createTable(t, "altered")
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	one := p.dialRaw(t, nil)
	use := messageTurn(parse("h", "select * from altered"), bind("", "h"), execute("", 0), sync)
	one.exchange(query("begin"))
	one.expect(use, "ParseComplete", "BindComplete", "CommandComplete SELECT 0", "ReadyForQuery T")
	one.exchange(query("insert into altered values (1)"))
	one.exchange(query("commit"))
	one.expect(query("alter table altered add b int default 2"), "CommandComplete ALTER TABLE", "ReadyForQuery I")
	for range 2 {
		other := p.dialRaw(t, nil)
		other.exchange(query("begin"))
		other.expect(use, "ParseComplete", "BindComplete", "DataRow 1 2", "CommandComplete SELECT 1", "ReadyForQuery T")
		other.exchange(query("rollback"))
	}
}

// TestPreparedNowLiteralIsCurrent checks that the literal 'now', which is evaluated when a statement is
// prepared, does not keep the value from another session's Parse.
func TestPreparedNowLiteralIsCurrent(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 1 })
	p.awaitFollowers(t, 2)
	watch := connectDirect(t, sharedCluster(t).Nodes()[0])
	for range 3 {
		var before string
		if err := watch.QueryRow(t.Context(), "select extract(epoch from clock_timestamp())::numeric(20, 6)::text").Scan(&before); err != nil {
			t.Fatal(err)
		}
		r := p.dialRaw(t, nil)
		r.exchange(query("begin"))
		got := r.exchange(messageTurn(parse("n", "select extract(epoch from 'now'::timestamptz)::numeric(20, 6)::text"), bind("", "n"), execute("", 0), sync))
		r.exchange(query("rollback"))
		if len(got) != 5 {
			t.Fatalf("answered %q", got)
		}
		if now := strings.TrimPrefix(got[2], "DataRow "); now < before { // the strings have equal length, so they compare like numbers
			t.Errorf("'now' is %s, but it is later than %s", now, before)
		}
	}
}

// TestDeallocateAllSparesOthers checks that DEALLOCATE ALL and DISCARD ALL do not break the
// statements that other sessions have prepared on the same connection.
func TestDeallocateAllSparesOthers(t *testing.T) {
	t.Parallel()
	createTable(t, "spared")
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 1 })
	p.awaitFollowers(t, 2)
	one := p.dialRaw(t, nil)
	one.expect(messageTurn(parse("w", "insert into spared values (1)"), bind("", "w"), execute("", 0), sync),
		"ParseComplete", "BindComplete", "CommandComplete INSERT 0 1", "ReadyForQuery I")
	for _, sql := range []string{"deallocate all", "deallocate all; select 1/0", "begin; deallocate all; select 1/0; end", "discard all"} {
		two := p.dialRaw(t, nil)
		two.exchange(query(sql))
		two.exchange(query("rollback"))
		_ = two.conn.Close()
		one.expect(messageTurn(bind("", "w"), execute("", 0), sync), "BindComplete", "CommandComplete INSERT 0 1", "ReadyForQuery I")
	}
}

// TestProxyVariableErrorInTransaction checks that an error from setting a proxy variable fails the
// transaction like any other error, and keeps other session state.
func TestProxyVariableErrorInTransaction(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	refused := `ErrorResponse 55P02 parameter "lsnproxy.node" cannot be changed`
	r := p.dialRaw(t, nil)
	r.exchange(query("begin"))
	r.expect(query("create table ownset(i int)"), "CommandComplete CREATE TABLE", "ReadyForQuery T")
	r.expect(query("set lsnproxy.node = 'x'"), refused, "ReadyForQuery E")
	r.expect(query("commit"), "CommandComplete ROLLBACK", "ReadyForQuery I")
	r.expect(query("drop table ownset"), `ErrorResponse 42P01 table "ownset" does not exist`, "ReadyForQuery I")

	pinned := p.dialRaw(t, nil)
	pinned.expect(query("listen x"), "CommandComplete LISTEN", "ReadyForQuery I")
	pinned.expect(query("set lsnproxy.node = 'x'"), refused, "ReadyForQuery I")
	pinned.expect(query("notify x, 'still here'"), "CommandComplete NOTIFY", "NotificationResponse x still here", "ReadyForQuery I")
}

// TestNotificationWithinMessage checks that a notification is delivered to a client that has sent
// only part of a message.
func TestNotificationWithinMessage(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, nil)
	r.expect(query("listen within"), "CommandComplete LISTEN", "ReadyForQuery I")
	rest := p.beginMessage(r, query("select 1").bytes())
	mustExec(t, connectDirect(t, sharedCluster(t).Nodes()[0]), "notify within, 'x'")
	time.Sleep(50 * time.Millisecond) // the arrival cannot be observed, because the session is waiting for its client
	got := r.exchange(rawTurn(rest))
	if lineAt(got, 0) != "NotificationResponse within x" { // a slow notification arrives after the response
		got = append([]string{"NotificationResponse within x"}, slices.DeleteFunc(got, func(l string) bool { return l == "NotificationResponse within x" })...)
	}
	want := []string{"NotificationResponse within x", "RowDescription", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I"}
	if !slices.Equal(got, want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
	if n := p.server.Stat().Panics; n != 0 {
		t.Errorf("%d panics", n)
	}
}

// TestConnectionLostWithinMessage cuts the server connection of a transaction whose client has sent
// only part of a message.
func TestConnectionLostWithinMessage(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLinks)
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, map[string]string{"application_name": "within"})
	r.mustRun("begin", holdLeaderConn)
	rest := p.beginMessage(r, query("rollback").bytes())
	p.resetLink(0)
	awaitNoBackends(t, "within")
	r.expect(rawTurn(rest), "ErrorResponse 08006 server closed the connection unexpectedly", "ReadyForQuery I")
	r.expect(query("select 1"), "RowDescription", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I")
	if n := p.server.Stat().Panics; n != 0 {
		t.Errorf("%d panics", n)
	}
}
