package session_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

// mustRun sends each statement and fails the test if one returns an error.
func (r *rawClient) mustRun(statements ...string) {
	r.t.Helper()
	for _, sql := range statements {
		if got := strings.Join(r.exchange(query(sql)), "\n"); strings.Contains(got, "ErrorResponse") {
			r.t.Fatalf("%s: %s", sql, got)
		}
	}
}

// firstRow returns the first row of a query's result, or the whole response if there is no row.
func (r *rawClient) firstRow(sql string) string {
	r.t.Helper()
	got := r.exchange(query(sql))
	if len(got) > 1 && strings.HasPrefix(got[1], "DataRow ") {
		return strings.TrimPrefix(got[1], "DataRow ")
	}
	return strings.Join(got, "; ")
}

func (r *rawClient) expectRow(sql, want string) {
	r.t.Helper()
	if got := r.firstRow(sql); got != want {
		r.t.Errorf("%s: %q, want %q", sql, got, want)
	}
}

// sendBatch sends messages and a Sync, and returns the response.
func (r *rawClient) sendBatch(messages ...pgproto3.FrontendMessage) []string {
	r.t.Helper()
	for _, m := range append(messages, sync) {
		r.Send(m)
	}
	r.flush()
	return r.untilReady()
}

// startWithSchema starts a new cluster, runs schema on it, and starts a proxy that has loaded the
// catalog.
func startWithSchema(t *testing.T, followers int, schema string, change func(*settings)) (*pgcluster.Cluster, *proxy) {
	t.Helper()
	c := pgtest.Start(t, pgcluster.Options{Followers: followers})
	mustExec(t, connectDirect(t, c.Leader()), schema)
	p := startProxy(t, c, change)
	p.awaitFollowers(t, followers)
	p.awaitCatalog(t)
	return c, p
}

func withOneConnection(s *settings) { s.pool.Size = 1 }

// hiddenCodeSchema is a schema in which every way of running user code calls hidden(), which initially
// has no side effects.
const hiddenCodeSchema = `
	CREATE ROLE boss;
	CREATE FUNCTION hidden() RETURNS int LANGUAGE plpgsql STABLE AS 'BEGIN RETURN 1; END';
	CREATE FUNCTION pure(int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN hidden(); END';
	CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM hidden(); RETURN NEW; END';
	CREATE FUNCTION pair(int, int) RETURNS int LANGUAGE sql STABLE AS 'SELECT hidden()';
	CREATE PROCEDURE proc() LANGUAGE sql AS 'SELECT hidden()';
	CREATE OPERATOR <=> (LEFTARG = int, RIGHTARG = int, FUNCTION = pair);
	CREATE VIEW viewed AS SELECT hidden();
	CREATE TABLE plain (i int);
	CREATE TABLE triggered (i int); CREATE TRIGGER t BEFORE INSERT ON triggered FOR EACH ROW EXECUTE FUNCTION fire();
	CREATE TABLE deferred (i int);
	CREATE CONSTRAINT TRIGGER t AFTER INSERT ON deferred INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION fire();
	CREATE TABLE defaulted (i int DEFAULT hidden());
	CREATE TABLE by_operator (i int DEFAULT 1 <=> 2);
	CREATE DOMAIN checked AS int CHECK (hidden() > 0); CREATE TABLE by_type (i int DEFAULT (1::checked)::int);
	CREATE TABLE by_condition (i int);
	CREATE TRIGGER t BEFORE INSERT ON by_condition FOR EACH ROW WHEN (NEW.i <=> 2 = 0) EXECUTE FUNCTION suppress_redundant_updates_trigger();
	CREATE TABLE indexed (i int); CREATE INDEX ON indexed (pure(i));
	CREATE TABLE parent (i int PRIMARY KEY); INSERT INTO parent VALUES (1);
	CREATE TABLE child (i int REFERENCES parent ON DELETE CASCADE); INSERT INTO child VALUES (1);
	CREATE TRIGGER t AFTER DELETE ON child FOR EACH ROW EXECUTE FUNCTION fire();`

// redefineHiddenSQL redefines hidden() to leave session state. It is run bypassing the proxy, so the proxy
// has not analyzed the new body.
const redefineHiddenSQL = `
	CREATE FUNCTION leave() RETURNS int LANGUAGE plpgsql AS $$ BEGIN
		PERFORM set_config('app.tenant', 'a', false), set_config('work_mem', '77MB', false), pg_advisory_lock_shared(1);
		IF pg_is_in_recovery() THEN RETURN 1; END IF; -- a new role would be reported, which ends the shortcut
		CREATE TEMP TABLE IF NOT EXISTS left_here (); LISTEN left_here;
		PERFORM set_config('role', 'boss', false);
		RETURN 1; END $$;
	CREATE OR REPLACE FUNCTION hidden() RETURNS int LANGUAGE plpgsql STABLE AS 'BEGIN RETURN leave(); END'`

const leftoverStateQuery = `SELECT concat_ws(' ', current_user, current_setting('work_mem'), nullif(current_setting('app.' || 'tenant', true), ''),
	(SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'),
	to_regclass('left_here'), (SELECT count(*) FROM pg_listening_channels()))`

func TestHiddenStateDoesNotReachTheNextClient(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, hiddenCodeSchema, func(s *settings) { withOneConnection(s); withoutWALStream(s) })
	next := p.dialRaw(t, nil)
	clean := next.firstRow(leftoverStateQuery)
	mustExec(t, connectDirect(t, c.Leader()), redefineHiddenSQL)

	control := dialRaw(t, c.Leader().Addr(), nil)
	if control.mustRun("SELECT hidden()"); control.firstRow(leftoverStateQuery) != "boss 77MB a 1 left_here 1" {
		t.Fatalf("control: a direct connection shows %q", control.firstRow(leftoverStateQuery))
	}
	control.mustRun("DISCARD ALL")
	for _, statements := range [][]string{
		{"/* lsnproxy: consistency=leader */ SELECT hidden()"},
		{"/* lsnproxy: consistency=leader */ SELECT * FROM viewed"},
		{"/* lsnproxy: consistency=leader */ SELECT 1 <=> 2"},
		{"CALL proc()"},
		{"DO 'BEGIN PERFORM hidden(); END'"},
		{"INSERT INTO triggered VALUES (1)"},
		{"BEGIN", "INSERT INTO deferred VALUES (1)", "COMMIT"},
		{"INSERT INTO defaulted DEFAULT VALUES"},
		{"INSERT INTO by_operator DEFAULT VALUES"},
		{"INSERT INTO by_type DEFAULT VALUES"},
		{"INSERT INTO by_condition VALUES (1)"},
		{"INSERT INTO plain VALUES (1); INSERT INTO plain SELECT hidden()"},
		{"DELETE FROM parent"},
		{"INSERT INTO indexed VALUES (1)"},
	} {
		p.dialRaw(t, nil).mustRun(statements...)
		if got := next.firstRow(leftoverStateQuery); got != clean {
			t.Errorf("after %q the next client finds %q, want %q", statements, got, clean)
		}
	}

	// Repeat the check on a follower, with reads that take the shortcut.
	caller, reader := p.connect(t, ""), p.connect(t, "")
	const workMem = "SELECT current_setting('work_mem')"
	for range 4 {
		awaitFollower(t, reader, workMem)
	}
	mustExec(t, caller, "INSERT INTO plain VALUES (1)") // after this write, the caller's reads require a follower that has the new function
	shortcuts := p.server.Stat().Shortcuts
	eventually(t, "a call on the shortcut", func() bool {
		queryString(t, caller, "SELECT hidden()::text")
		took := p.server.Stat().Shortcuts > shortcuts
		if got := queryString(t, reader, workMem); got != "4MB" {
			t.Fatalf("the next client on the follower has work_mem %s", got)
		}
		queryString(t, caller, workMem) // after this reset, only the call itself can mark the connection
		shortcuts = p.server.Stat().Shortcuts
		return took
	})
}

// TestResetOnlyAfterUserCode checks that statements without user code cause no reset, and that a
// reset preserves the next client's settings.
func TestResetOnlyAfterUserCode(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, hiddenCodeSchema, withOneConnection)
	resets := func() (n uint64) {
		p.server.Counters(func(name, _ string, value uint64) {
			if name == "server_resets_total" {
				n = value
			}
		})
		return n
	}
	one, two := p.dialRaw(t, nil), p.dialRaw(t, map[string]string{"application_name": "two"})
	two.mustRun("SET app.mine = 'kept'", "SET ROLE boss", "RESET ROLE", "SET client_encoding = 'LATIN1'")
	alternate := func(sql string) uint64 {
		one.mustRun("INSERT INTO plain VALUES (1)")
		two.mustRun("INSERT INTO plain VALUES (1)")
		before := resets()
		one.mustRun(sql)
		two.expectRow("SELECT concat_ws(' ', current_setting('app.mine'), current_setting('application_name'), pg_client_encoding()) FROM plain LIMIT 1 FOR UPDATE", "kept two LATIN1")
		return resets() - before
	}
	eventually(t, "no reset after a plain INSERT", func() bool { return alternate("INSERT INTO plain VALUES (1)") == 0 })
	if n := alternate("INSERT INTO triggered VALUES (1)"); n != 1 {
		t.Errorf("%d resets after a trigger", n)
	}
}

// TestDynamicSQLKeepsItsClientsSettings checks that a client keeps the settings that it made
// through dynamic SQL, without being pinned.
func TestDynamicSQLKeepsItsClientsSettings(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, `CREATE ROLE boss;
		CREATE FUNCTION run(statement text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE statement; END';
		CREATE VIEW tenant AS SELECT current_setting('app.tenant', true) AS name; GRANT SELECT ON tenant TO public`, withOneConnection)
	one, two := p.dialRaw(t, nil), p.dialRaw(t, nil)
	one.sendBatch(parse("", "SELECT run($1)"), bind("", "", "SET app.tenant = a"), &pgproto3.Execute{})
	one.mustRun("SELECT run('SET app.other = b')", "SELECT run('SE' || 'T work_mem = 777')", "SELECT run(reverse('ssob ELOR TES'))")
	const state = "SELECT concat_ws(' ', current_user, name, current_setting('app.other', true), current_setting('work_mem')) FROM tenant"
	two.expectRow(state, "postgres 4MB")
	one.expectRow(state, "boss a b 777kB")
}

func TestParseResolvesNamesAtThatMoment(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "CREATE SCHEMA first; CREATE TABLE orders AS SELECT 'public' AS origin", withOneConnection)
	const read = "SELECT * FROM orders FOR UPDATE"
	params := map[string]string{"search_path": "first, public"}
	for _, scene := range []struct {
		name, own, others, want string
		parsesFirst             bool
	}{
		{name: "temporary table", own: "CREATE TEMP TABLE orders AS SELECT 'temp' AS origin", want: "temp"},
		{name: "ON COMMIT DROP", own: "CREATE TEMP TABLE orders ON COMMIT DROP AS SELECT 'temp' AS origin", want: "temp"},
		{name: "hidden in dynamic SQL", own: "DO $$ BEGIN EXECUTE 'CREATE TE' || 'MP TABLE orders AS SELECT ''temp'' AS origin'; END $$", want: "temp"},
		{name: "first temporary table after the Parse", own: "CREATE TEMP TABLE orders AS SELECT 'temp' AS origin", want: "temp", parsesFirst: true},
		{name: "own uncommitted DDL", own: "CREATE TABLE first.orders AS SELECT 'first' AS origin", want: "first"},
		{name: "DDL bypassing the proxy", others: "CREATE TABLE first.orders AS SELECT 'first' AS origin", want: "first"},
		{name: "other columns", others: "CREATE TABLE first.orders AS SELECT 'first' AS origin, 2 AS more", want: "first 2"},
	} {
		for _, addr := range []string{c.Leader().Addr(), p.addr} {
			eventually(t, "no clients", func() bool { return statWhenIdle(t, p).Connected == 0 })
			admin, earlier, client := connectDirect(t, c.Leader()), dialRaw(t, addr, params), dialRaw(t, addr, params)
			earlier.mustRun("CREATE TEMP TABLE scratch ()", "DROP TABLE scratch")
			earlier.sendBatch(parse("s", read), bind("", "s"), &pgproto3.Execute{})
			// Without a free connection, the proxy responds to a known Parse itself, and keeps the old result type
			// until it learns of the DDL.
			eventually(t, "a free connection", func() bool {
				return !slices.ContainsFunc(p.server.List(), func(c session.Client) bool { return c.Holds })
			})
			if scene.parsesFirst {
				client.sendBatch(parse("s", read), bind("", "s"), &pgproto3.Execute{})
			}
			if scene.others != "" {
				mustExec(t, admin, scene.others)
			}
			if scene.own != "" {
				client.mustRun("BEGIN", scene.own)
			}
			if !scene.parsesFirst {
				client.sendBatch(parse("s", read))
			}
			for range 2 {
				if got := client.sendBatch(bind("", "s"), &pgproto3.Execute{}); !slices.Contains(got, "DataRow "+scene.want) {
					t.Errorf("%s, through the proxy %v: %q", scene.name, addr == p.addr, got)
				}
			}
			client.mustRun("ROLLBACK")
			mustExec(t, admin, "DROP TABLE IF EXISTS first.orders")
			_, _, _ = earlier.conn.Close(), client.conn.Close(), admin.Close(t.Context())
		}
	}
}

func TestExtensionSettings(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "CREATE EXTENSION pg_trgm", func(s *settings) { useLongWait(s); withOneConnection(s) })
	const name, search = "pg_trgm.similarity_threshold", "SELECT 'word' % 'words'"
	reset := p.dialRaw(t, nil)
	reset.mustRun("SET "+name+" = 0.9", "RESET ALL") // runs on a connection that has not loaded the library
	r := p.dialRaw(t, nil)
	r.mustRun(search)
	r.expectRow("SHOW "+name, "0.3")
	reset.mustRun(search) // runs on the follower's connection, which has loaded the library
	if node := reset.showVariable("node"); !strings.Contains(node, " follower:") {
		t.Errorf("after RESET ALL the search ran on %s", node)
	}
	reset.expectRow("SELECT current_setting('"+name+"') FROM pg_class LIMIT 1 FOR UPDATE", "0.3")
}

func TestSnapshotOnFollowerRefusesUnreplicatedData(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `CREATE TABLE plain AS SELECT 1 AS i; CREATE UNLOGGED TABLE cache AS SELECT 1 AS i;
		CREATE SEQUENCE numbers; SELECT nextval('numbers'); CREATE VIEW counter AS SELECT last_value FROM numbers;
		CREATE FUNCTION value_of(t text) RETURNS bigint LANGUAGE plpgsql STABLE AS
			'DECLARE n bigint; BEGIN EXECUTE ''SELECT last_value FROM '' || t INTO n; RETURN n; END'`, func(s *settings) { useLongWait(s); withoutWALStream(s) })
	mustExec(t, connectDirect(t, c.Leader()), "CREATE SEQUENCE unknown; SELECT nextval('unknown')")
	r := p.dialRaw(t, nil)
	r.mustRun("INSERT INTO plain VALUES (2)") // after this write, reads require a follower that has both sequences
	for _, sql := range []string{
		"SELECT last_value FROM unknown", "SELECT last_value FROM numbers", "SELECT * FROM counter", "SELECT i FROM cache",
		"SELECT value_of('numbers')", "SELECT last_value FROM pg_sequences WHERE sequencename = 'numbers'",
	} {
		r.mustRun("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY", "SELECT i FROM plain")
		if got := r.exchange(query(sql)); !strings.HasPrefix(got[0], "ErrorResponse 0A000 cannot read a sequence") || got[1] != "ReadyForQuery E" {
			t.Errorf("%s: %q", sql, got)
		}
		r.mustRun("ROLLBACK", "BEGIN READ ONLY", "SELECT i FROM plain") // a READ COMMITTED transaction can move to the leader
		r.expectRow(sql, "1")
		r.mustRun("COMMIT")
	}
	dialRaw(t, c.Nodes()[1].Addr(), nil).expectRow("SELECT last_value FROM numbers", "33") // control: the follower shows a different value
}

// TestLostTransactionStaysFailedAfterReset checks that a lost transaction stays failed when it is
// recreated on a connection that needs a reset first.
func TestLostTransactionStaysFailedAfterReset(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, hiddenCodeSchema, func(s *settings) { withOneConnection(s); useLinks(s) })
	r, other := p.dialRaw(t, nil), p.dialRaw(t, nil)
	r.mustRun("BEGIN", "INSERT INTO plain VALUES (1)")
	p.resetLink(0)
	r.exchange(query("INSERT INTO plain VALUES (2)"))
	other.mustRun("CALL proc()")
	for range 2 {
		if got := r.exchange(query("INSERT INTO plain VALUES (3)")); !strings.HasPrefix(got[0], "ErrorResponse 25P02") {
			t.Errorf("in the failed transaction: %q", got)
		}
	}
	r.mustRun("ROLLBACK")
	r.expectRow("SELECT count(*) FROM plain", "0")
}
