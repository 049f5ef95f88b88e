package session_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/session"
)

// withPoolMode returns a settings change that sets pool mode m for every session and a pool size of 1.
func withPoolMode(m session.Mode) func(*settings) {
	return func(s *settings) {
		s.pool.Size = 1
		s.session.PolicyOf = func(string, string) session.Policy { return session.Policy{Mode: m} }
	}
}

// TestSessionMode checks that a session reads from followers until its first other statement, keeps
// its connection from then on, and leaves it clean for the next client.
func TestSessionMode(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), withPoolMode(session.ModeSession))
	p.awaitFollowers(t, 2)
	const options = "default_query_exec_mode=simple_protocol"
	var node, pinned string
	p.awaitCatalog(t)
	first := p.connect(t, options)
	awaitFollower(t, first, "select 1")
	scanRow(t, first, &pinned, "show lsnproxy.pinned")
	if pinned != "" {
		t.Errorf("pinned by %q before it has used the leader", pinned)
	}
	mustExec(t, first, "create temp table mode_temp(i int)", "insert into mode_temp values (7)", "set search_path to pg_catalog", "discard temp")
	for range 3 {
		scanRow(t, first, new(int), "select 1")
	}
	scanRow(t, first, &node, "show lsnproxy.node")
	scanRow(t, first, &pinned, "show lsnproxy.pinned")
	if !strings.Contains(node, " leader") || !strings.Contains(pinned, "pool mode") {
		t.Errorf("after it has: %q, pinned by %q", node, pinned)
	}
	mustExec(t, first, "create temp table mode_temp(i int)", "listen mode", "prepare mode_stmt as select 1", "select pg_advisory_lock(4711)")
	if err := first.Close(t.Context()); err != nil {
		t.Fatal(err)
	}

	second := p.connect(t, options)
	mustExec(t, second, "create temp table mode_temp(i int)", "prepare mode_stmt as select 2")
	var path string
	scanRow(t, second, &path, "show search_path")
	if path != `"$user", public` {
		t.Errorf("search_path is %s", path)
	}
	var left int
	scanRow(t, second, &left, "select count(*) from pg_listening_channels()")
	var locks int
	scanRow(t, second, &locks, "select count(*) from pg_locks where locktype = 'advisory'")
	if left+locks != 0 {
		t.Errorf("%d channels and %d locks are left", left, locks)
	}
	for _, s := range p.pool.Stat() {
		if s.Destroyed != 0 {
			t.Errorf("%s: %d connections were destroyed", s.Address, s.Destroyed)
		}
	}
}

// TestSessionModeDiscardsUnresettableConn checks that the connection is discarded if the client leaves state that
// DISCARD ALL cannot remove: an open transaction or a loaded library.
func TestSessionModeDiscardsUnresettableConn(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), withPoolMode(session.ModeSession))
	p.awaitFollowers(t, 2)
	for i, what := range []string{"begin", "load 'plpgsql'"} {
		r := p.dialRaw(t, nil)
		r.SendQuery(&pgproto3.Query{String: "set work_mem = '1MB'"})
		r.flush()
		r.untilReady()
		r.SendQuery(&pgproto3.Query{String: what})
		r.flush()
		r.untilReady()
		_ = r.conn.Close()
		eventually(t, "the end of the connection after "+what, func() bool {
			var destroyed uint64
			for _, s := range p.pool.Stat() {
				destroyed += s.Destroyed
			}
			return destroyed == uint64(i+1)
		})
	}
	mustExec(t, p.connect(t, ""), "create temp table mode_temp(i int)")
}

// TestStatementMode checks that BEGIN is rejected, and that a transaction block which is detected
// only after its batch ends the session. A block that ends within its batch is allowed.
func TestStatementMode(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), withPoolMode(session.ModeStatement))
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, nil)
	ask := func(sql string) []string {
		r.SendQuery(&pgproto3.Query{String: sql})
		r.flush()
		return r.untilReady()
	}
	refused := []string{"ErrorResponse 0A000 transaction blocks not allowed in statement pooling mode", "ReadyForQuery I"}
	for _, sql := range []string{"begin", "start transaction isolation level serializable", "begin read only"} {
		if got := ask(sql); !slices.Equal(got, refused) {
			t.Errorf("%s: %q", sql, got)
		}
	}
	for _, sql := range []string{"select 1", "create table mode_stmt(i int)", "begin; insert into mode_stmt values (1); commit", "drop table mode_stmt"} {
		if got := ask(sql); slices.ContainsFunc(got, func(s string) bool { return strings.HasPrefix(s, "ErrorResponse") }) {
			t.Errorf("%s: %q", sql, got)
		}
	}
	r.Send(&pgproto3.Parse{Query: "begin"})
	r.Send(&pgproto3.Bind{})
	r.Send(&pgproto3.Execute{})
	r.Send(&pgproto3.Sync{})
	r.flush()
	if got := r.untilReady(); !slices.Equal(got, refused) {
		t.Errorf("begin: %q", got)
	}
	r.SendQuery(&pgproto3.Query{String: "select 1; begin"})
	r.flush()
	if got := r.until("ErrorResponse"); len(got) != 5 || got[4] != refused[0] {
		t.Errorf("a hidden begin: %q", got)
	}
	if msg, err := r.Receive(); err == nil {
		t.Errorf("after the end: %s", formatMessage(msg))
	}
	mustExec(t, p.connect(t, ""), "create table mode_stmt(i int)", "drop table mode_stmt")
}

// TestClientLimits checks that a client over the limit of its role or database is refused until
// another client disconnects.
func TestClientLimits(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		s.session.PolicyOf = func(database, user string) session.Policy {
			if database == "template1" {
				return session.Policy{OfDatabase: 1}
			}
			return session.Policy{OfUser: 2}
		}
	})
	p.awaitFollowers(t, 2)
	connect := func(database string) (*pgx.Conn, error) {
		return pgx.Connect(t.Context(), strings.Replace(p.url(""), "/postgres?", "/"+database+"?", 1))
	}
	other, err := connect("template1")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close(t.Context())
	if _, err := connect("template1"); sqlState(err) != "53300" || !strings.Contains(err.Error(), `for database "template1"`) {
		t.Errorf("one more of the database: %v", err)
	}
	one := p.connect(t, "")
	if _, err := connect("postgres"); sqlState(err) != "53300" || !strings.Contains(err.Error(), `for role "postgres"`) {
		t.Errorf("one more of the user: %v", err)
	}
	_ = one.Close(t.Context())
	eventually(t, "room for another", func() bool {
		conn, err := connect("postgres")
		if err == nil {
			_ = conn.Close(t.Context())
		}
		return err == nil
	})
}
