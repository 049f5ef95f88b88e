package session_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/route"
)

// TestStateOfBuiltinFunctionsDoesNotReachTheNextClient covers state that DISCARD ALL keeps, in functions that
// are otherwise trusted.
func TestStateOfBuiltinFunctionsDoesNotReachTheNextClient(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "CREATE EXTENSION isn", withOneConnection)
	for leave, seen := range map[string]string{
		"SELECT isn_weak(true)": "SELECT isn_weak() FROM txid_current()",
		"SELECT pg_create_physical_replication_slot('s' || pg_current_xact_id(), false, true)": "SELECT count(*) > 0 FROM pg_replication_slots WHERE active_pid = pg_backend_pid()",
	} {
		direct := dialRaw(t, c.Leader().Addr(), nil)
		direct.mustRun(leave)
		direct.expectRow(seen, "t")
		first := p.dialRaw(t, nil)
		first.mustRun(leave)
		_ = first.conn.Close()
		next := p.dialRaw(t, nil)
		next.expectRow(seen, "f")
		_ = next.conn.Close()
	}
}

// TestBackupBelongsToItsSession starts a backup, which a server process keeps until it is stopped.
func TestBackupBelongsToItsSession(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "SELECT", withOneConnection)
	first := p.dialRaw(t, nil)
	start := "SELECT pg_backup_start('', true)"
	if first.firstRow("SELECT to_regproc('pg_backup_start') IS NULL") == "t" { // PostgreSQL 14
		start = "SELECT pg_start_backup('', true, false)"
	}
	first.mustRun(start)
	first.expectRow("SHOW lsnproxy.pinned", route.PinBackend.String())
	_ = first.conn.Close()
	p.dialRaw(t, nil).mustRun(start)
}

// TestFailedUnanalyzedFunctionKeepsItsLibrary loads a library in a function of a private schema that is too large
// to analyze, and that then fails.
func TestFailedUnanalyzedFunctionKeepsItsLibrary(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `CREATE SCHEMA private; CREATE FUNCTION private.large(z int) RETURNS int LANGUAGE plpgsql
		AS $$BEGIN /*`+strings.Repeat("x", 5<<20)+`*/ LOAD 'auto_explain'; RETURN 1 / z; END$$`, withOneConnection)
	const loaded = "SELECT count(*) > 0 FROM pg_settings, txid_current() WHERE name LIKE 'auto_explain%'"
	direct := dialRaw(t, c.Leader().Addr(), nil)
	direct.exchange(query("SELECT private.large(0)"))
	direct.expectRow(loaded, "t")
	for _, statements := range [][]string{{"SELECT private.large(0)"}, {"BEGIN", "SELECT private.large(0)"}, {"BEGIN", "SELECT private.large(0)", "ROLLBACK"}} {
		first := p.dialRaw(t, nil)
		for _, sql := range statements {
			first.exchange(query(sql))
		}
		_ = first.conn.Close()
		p.dialRaw(t, nil).expectRow(loaded, "f")
	}
}

// TestLastingStateDoesNotReachTheNextClient leaves state that DISCARD ALL does not remove on the
// only connection of the pool, and looks for it from another client.
func TestLastingStateDoesNotReachTheNextClient(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `CREATE EXTENSION dblink;
		CREATE FUNCTION run(text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END';
		CREATE FUNCTION ordinary() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'`, withOneConnection)
	const leader = "/* lsnproxy: consistency=leader */ "
	connect := fmt.Sprintf("SELECT dblink_connect('remote', '%s')", c.Leader().URL("postgres"))
	const connections = leader + "SELECT dblink_get_connections() IS NOT NULL"

	direct := dialRaw(t, c.Leader().Addr(), nil)
	direct.mustRun("SELECT setseed(0.5)")
	seeded := leader + "SELECT random() = " + direct.firstRow("SELECT random()")
	direct.mustRun(connect, "SELECT setseed(0.5)", "DISCARD ALL")
	direct.expectRow(connections, "t")
	direct.expectRow(seeded, "t")

	runHidden := func(r *rawClient, sql string) {
		got := r.sendBatch(&pgproto3.Parse{Query: "SELECT run($1)"}, &pgproto3.Bind{Parameters: [][]byte{[]byte(sql)}}, &pgproto3.Execute{})
		if text := strings.Join(got, "; "); strings.Contains(text, "ErrorResponse") {
			t.Fatal(text)
		}
	}
	first, next := p.dialRaw(t, nil), p.dialRaw(t, nil)
	next.expectRow(connections, "f") // replaces the connection whose process ID the first client was told
	runHidden(first, connect)
	first.expectRow(connections, "t") // the client keeps its state until another needs the connection
	next.expectRow(connections, "f")

	first.exchange(query(connect + ", 1 / (random() * 0)::int")) // the error does not close the new connection
	next.expectRow(connections, "f")

	// The catalog does not know a new function, and is being reloaded after another client's DDL.
	define := "CREATE FUNCTION linked(text) RETURNS text LANGUAGE sql AS $$" + connect + "$$"
	first.mustRun("BEGIN", define)
	first.exchange(query("SELECT linked('')::int"))
	first.mustRun("ROLLBACK")
	next.expectRow(connections, "f")
	next.mustRun(define)
	first.exchange(query("SELECT (''::text).linked::int"))
	next.expectRow(connections, "f")
	p.awaitCatalog(t)

	for _, statements := range [][]string{
		{"SELECT setseed(0.5)", "DISCARD ALL"},
		{"SET seed = 0.5", "DISCARD ALL"},
		{"BEGIN", "SET LOCAL seed = 0.5", "COMMIT"},
		{"SELECT set_config('seed', '0.5', true)"},
		{"SELECT set_config('se' || 'ed', '0.5', true)"},
	} {
		first.mustRun(statements...)
		if next.firstRow(seeded) != "f" {
			t.Errorf("%q decides the next client's random()", statements)
		}
	}

	const started = leader + "SELECT max(backend_start) FROM pg_stat_activity WHERE query LIKE '%max(backend_start)%'"
	keepsConn := func(first, next *rawClient, run func()) bool {
		before := next.firstRow(started)
		run()
		return next.firstRow(started) == before
	}
	if !keepsConn(first, next, func() { first.mustRun("SELECT ordinary()", "DO 'BEGIN END'") }) {
		t.Error("an ordinary function costs a new connection")
	}

	// Without dblink, dynamic SQL costs only a reset, which also changes the seed.
	direct.mustRun("CREATE DATABASE plain")
	inPlain := map[string]string{"database": "plain"}
	dialRaw(t, c.Leader().Addr(), inPlain).mustRun("CREATE FUNCTION run(text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END'")
	first, next = p.dialRaw(t, inPlain), p.dialRaw(t, inPlain)
	p.awaitRelationMap(t, "plain")
	eventually(t, "the catalog is loaded", func() bool {
		first.mustRun("SELECT FROM pg_class LIMIT 1")
		return strings.Contains(first.firstRow("SHOW lsnproxy.node"), " follower:")
	})
	if !keepsConn(first, next, func() { runHidden(first, "SELECT setseed(0.5)") }) {
		t.Error("dynamic SQL costs a new connection")
	}
	next.expectRow(seeded, "f")
	if keepsConn(first, next, func() { first.mustRun("SELECT run($$LOAD 'auto_explain'$$)") }) {
		t.Error("a connection with a loaded library is reused")
	}
}

// TestRepeatedSeedDoesNotReachTheNextClient sets the seed on a follower, in a transaction that then moves to the leader.
func TestRepeatedSeedDoesNotReachTheNextClient(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", withOneConnection)
	direct, first, next := dialRaw(t, c.Leader().Addr(), nil), p.dialRaw(t, nil), p.dialRaw(t, nil)
	direct.mustRun("select setseed(0.5)")
	seeded := "/* lsnproxy: consistency=leader */ select random() = " + direct.firstRow("select random()")
	startTxnOnFollower(t, p, first, messageTurn(parse("", "select set_config('seed', $1, true)"), bind("", "", "0.5"), execute("", 0), sync))
	defer stopReplayFor(t, c.Followers()[0], time.Hour)()
	direct.mustRun("update changed set v = 1")
	first.expectRow("table changed", "1")
	first.mustRun("commit")
	_ = first.conn.Close()
	next.expectRow(seeded, "f")
}

// TestReplacingConnKeepsPlaceInQueue gives a waiting client a connection that it must close, because another client
// has defined a custom setting there. The new connection must not go to a client that came later.
func TestReplacingConnKeepsPlaceInQueue(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create table written (v text)", withOneConnection)
	holder, first, later := p.dialRaw(t, nil), p.dialRaw(t, nil), p.dialRaw(t, nil)
	const write, holds = "insert into written values (current_setting('app.t', true)) returning v is null", "begin; set local app.t = 'a'"
	first.mustRun(write)
	holder.mustRun(holds)
	for i, e := range []struct {
		r   *rawClient
		sql string
	}{{first, write}, {later, holds}} {
		e.r.Send(&pgproto3.Query{String: e.sql})
		e.r.flush()
		eventually(t, "the client waits", func() bool { return p.countWaiting() == i+1 })
	}
	holder.mustRun("commit")
	if got := first.untilReady(); !slices.Contains(got, "DataRow t") {
		t.Errorf("%q", got)
	}
}
