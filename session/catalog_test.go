package session_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// The catalog can be loaded from a follower. The role is limited to two connections per server, and
// its sessions use those on the leader.
func TestCatalogLoadsFromFollower(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	admin := p.connect(t, "")
	mustExec(t, admin, "CREATE ROLE twice LOGIN CONNECTION LIMIT 2")
	defer mustExec(t, admin, "DROP ROLE twice")

	held := p.connect(t, "user=twice")
	reader := p.connect(t, "user=twice")
	mustExec(t, held, "BEGIN", "SELECT 1")
	mustExec(t, reader, "BEGIN", "SELECT 1", "ROLLBACK")
	awaitFollower(t, reader, "SELECT count(*) FROM pg_catalog.pg_class")
}

// The catalog is reloaded after a transaction with DDL has ended. Before that, other sessions
// cannot see the change.
func TestCatalogReloadsAfterTransaction(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	conn, other := p.connect(t, ""), p.connect(t, "")
	mustExec(t, conn, "CREATE FUNCTION redefined() RETURNS text LANGUAGE sql STABLE AS 'SELECT NULL::text'")
	defer mustExec(t, conn, "DROP FUNCTION redefined()")
	known := func() bool {
		mustExec(t, other, "SELECT redefined()")
		return servedByFollower(t, other)
	}
	eventually(t, "the function is known", known)

	mustExec(t, conn, "BEGIN")
	mustExec(t, conn, `CREATE OR REPLACE FUNCTION redefined() RETURNS text LANGUAGE plpgsql VOLATILE
		AS 'BEGIN CREATE TEMPORARY TABLE IF NOT EXISTS left_behind (a int); RETURN NULL; END'`)
	eventually(t, "nothing has changed for others", known)
	mustExec(t, conn, "COMMIT")
	eventually(t, "the function is known as it is now", func() bool {
		mustExec(t, other, "SELECT redefined()")
		return queryString(t, other, "SHOW lsnproxy.pinned") == "temporary object"
	})
}

// A transaction that has locked a table does not block catalog loads.
func TestCatalogLoadsWhileTableIsLocked(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	admin, locker, conn := connectDirect(t, sharedCluster(t).Leader()), connectDirect(t, sharedCluster(t).Leader()), p.connect(t, "")
	mustExec(t, admin, "CREATE TABLE locked (i int DEFAULT 1)", "CREATE VIEW over_locked AS SELECT i FROM locked")
	defer mustExec(t, admin, "DROP TABLE IF EXISTS locked, unlocked CASCADE")
	mustExec(t, locker, "BEGIN", "LOCK TABLE locked", "SELECT txid_current()")
	mustExec(t, conn, "CREATE TABLE unlocked (i int)")
	awaitFollower(t, conn, "SELECT i FROM unlocked")
	mustExec(t, locker, "ROLLBACK")
	awaitFollower(t, conn, "SELECT i FROM over_locked")
}

// Dropping an object, such as a temporary table, does not invalidate the rest of the catalog.
func TestCatalogSurvivesDrop(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { useLongWait(s); withoutWALStream(s) }) // in the stream, a backend's first temporary table counts as DDL
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	conn, other := p.connect(t, ""), p.connect(t, "")
	for range 20 {
		mustExec(t, conn, "CREATE TEMPORARY TABLE passing (i int)", "DROP TABLE passing")
		mustExec(t, other, "SELECT FROM pg_catalog.pg_class LIMIT 1")
		if !servedByFollower(t, other) {
			t.Fatal(queryString(t, other, "SHOW lsnproxy.node"))
		}
	}
}

// queryString runs a query and returns its single value.
func queryString(t testing.TB, conn *pgx.Conn, sql string) (value string) {
	t.Helper()
	if err := conn.QueryRow(t.Context(), sql, pgx.QueryExecModeSimpleProtocol).Scan(&value); err != nil {
		t.Fatal(err)
	}
	return value
}

// Session state that a function creates stays with the session, even if the function was defined a
// moment ago, in the same transaction, or by another client.
func TestUnknownFunctionsLeaveNothingToOthers(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 3 })
	p.awaitFollowers(t, 2)
	conn := p.connect(t, "default_query_exec_mode=simple_protocol")
	define := func(name string) string {
		return fmt.Sprintf(`CREATE FUNCTION %s() RETURNS text LANGUAGE plpgsql AS
			'BEGIN CREATE TEMPORARY TABLE left_behind (a int); RETURN ''''; END'`, name)
	}
	defer mustExec(t, conn, "DROP FUNCTION IF EXISTS now_defined()", "DROP FUNCTION IF EXISTS just_defined()", "DROP FUNCTION IF EXISTS else_defined()")
	for name, first := range map[string][]string{
		"now_defined":  {define("now_defined")},
		"just_defined": {"BEGIN", define("just_defined")},
		"else_defined": nil,
	} {
		user := p.connect(t, "default_query_exec_mode=simple_protocol")
		mustExec(t, user, first...)
		if first == nil {
			mustExec(t, connectDirect(t, sharedCluster(t).Leader()), define(name))
		}
		mustExec(t, user, "SELECT "+name+"()")
		if first != nil && first[0] == "BEGIN" {
			mustExec(t, user, "COMMIT")
		}
		eventually(t, name+": pinned for what it has left", func() bool {
			return queryString(t, user, "SHOW lsnproxy.pinned") == "temporary object"
		})
		mustExec(t, user, "SELECT * FROM left_behind")
		_ = user.Close(t.Context())
	}
}

// A write can create session state through code that the statement does not name: triggers, rules,
// defaults, and the triggers of tables reached through a foreign key, a view or partitioning.
func TestSessionStateCreatedByWrites(t *testing.T) {
	pgtest.Long(t)
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	admin := p.connect(t, "default_query_exec_mode=simple_protocol")
	mustExec(t, admin, `CREATE SCHEMA firing;
		SET search_path = firing;
		CREATE FUNCTION temporary_table() RETURNS trigger LANGUAGE plpgsql AS
			'BEGIN CREATE TEMPORARY TABLE left_behind (a int); RETURN NULL; END';
		CREATE FUNCTION temporary_value() RETURNS int LANGUAGE plpgsql AS
			'BEGIN CREATE TEMPORARY TABLE left_behind (a int); RETURN 1; END';
		CREATE TABLE quiet (a int);
		CREATE TABLE plain (a int PRIMARY KEY);
		CREATE TABLE referencing (a int REFERENCES plain ON DELETE CASCADE);
		CREATE TRIGGER t AFTER DELETE ON referencing EXECUTE FUNCTION temporary_table();
		CREATE TABLE triggered (a int);
		CREATE TRIGGER t AFTER INSERT ON triggered EXECUTE FUNCTION temporary_table();
		CREATE VIEW seen AS SELECT * FROM triggered;
		CREATE TABLE ruled (a int);
		CREATE RULE r AS ON INSERT TO ruled DO ALSO SELECT temporary_value();
		CREATE TABLE defaulting (a int DEFAULT temporary_value(), b int);
		CREATE TABLE whole (a int) PARTITION BY LIST (a);
		CREATE TABLE part PARTITION OF whole DEFAULT;
		CREATE TRIGGER t AFTER INSERT ON part FOR EACH ROW EXECUTE FUNCTION temporary_table();
		CREATE FUNCTION compiled() RETURNS trigger LANGUAGE c AS '$libdir/autoinc', 'autoinc';
		CREATE SEQUENCE numbers;
		CREATE TABLE numbered (a int);
		CREATE TRIGGER t BEFORE INSERT ON numbered FOR EACH ROW EXECUTE FUNCTION compiled('a', 'firing.numbers');
		INSERT INTO plain VALUES (1);
		INSERT INTO referencing VALUES (1);`)
	defer mustExec(t, admin, "DROP SCHEMA firing CASCADE")
	for _, c := range []struct{ sql, pinned string }{
		{"INSERT INTO firing.quiet (a) VALUES (2)", ""},
		{"SELECT * FROM firing.triggered", ""},
		{"DELETE FROM firing.plain WHERE a = 1", "temporary object"},
		{"INSERT INTO firing.triggered VALUES (1)", "temporary object"},
		{"INSERT INTO firing.seen VALUES (1)", "temporary object"},
		{"INSERT INTO firing.ruled VALUES (1)", "temporary object"},
		{"INSERT INTO firing.defaulting (b) VALUES (1)", "temporary object"},
		{"INSERT INTO firing.whole VALUES (1)", "temporary object"},
		{"INSERT INTO firing.numbered VALUES (5)", ""}, // a client cannot call a trigger function to leave state in it
		{"WITH w AS (INSERT INTO firing.whole VALUES (1) RETURNING a) SELECT * FROM w", "temporary object"},
	} {
		conn := p.connect(t, "default_query_exec_mode=simple_protocol")
		awaitFollower(t, conn, "SELECT count(*) FROM firing.plain")
		mustExec(t, conn, c.sql)
		if got := queryString(t, conn, "SHOW lsnproxy.pinned"); got != c.pinned {
			t.Errorf("%s: pinned by %q, want %q", c.sql, got, c.pinned)
		}
		_ = conn.Close(t.Context())
	}
}

// In a database with many relations, the proxy looks up only the relations that statements name,
// and their dependencies.
func TestCatalogOfLargeDatabase(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	admin := p.connect(t, "")
	mustExec(t, admin, "CREATE DATABASE large")
	past, err := pgx.Connect(t.Context(), sharedCluster(t).Leader().URL("large"))
	pgtest.Must(t, err)
	t.Cleanup(func() { _ = past.Close(context.Background()) })
	mustExec(t, past, `CREATE FUNCTION leaves() RETURNS int LANGUAGE plpgsql AS
			'BEGIN CREATE TEMPORARY TABLE left_behind (a int); RETURN 1; END'`,
		"CREATE TABLE plain (a serial, b int)", "CREATE SCHEMA tenant", "CREATE TABLE tenant.own (a int)",
		"CREATE VIEW seen AS SELECT leaves()", "CREATE VIEW over AS SELECT * FROM seen",
		"CREATE TABLE defaulting (a int DEFAULT leaves(), b int)",
		"CREATE TABLE ordinary ()", "CREATE UNLOGGED TABLE unlogged ()", "CREATE TABLE twice ()", "CREATE VIEW tenant.twice AS SELECT leaves()",
		"CREATE TABLE parent ()", "CREATE UNLOGGED TABLE child () INHERITS (parent)", "CREATE SEQUENCE counter",
		"CREATE TABLE guarded ()", "ALTER TABLE guarded ENABLE ROW LEVEL SECURITY", "CREATE POLICY p ON guarded USING (leaves() = 1)",
		"DO $$ BEGIN FOR i IN 1..60 LOOP UPDATE pg_catalog.pg_class SET relname = relname; END LOOP; END $$")
	if queryString(t, past, "SELECT (pg_relation_size('pg_class') > 2 << 20)::text") != "true" {
		t.Fatal("the database is not large")
	}
	conn := p.connect(t, "dbname=large&default_query_exec_mode=simple_protocol")
	awaitFollower(t, conn, "SELECT * FROM plain")
	for _, name := range []string{"ordinary", "unlogged", "twice", "parent", "counter", "guarded"} { // the first use of each relation
		mustExec(t, conn, "SELECT FROM "+name)
		if node := queryString(t, conn, "SHOW lsnproxy.route"); strings.Contains(node, "reads only") != (name == "ordinary") {
			t.Errorf("%s: %s", name, node)
		}
	}
	mustExec(t, conn, "SET search_path = tenant")
	awaitFollower(t, conn, "SELECT * FROM own")
	mustExec(t, conn, "RESET search_path", "CREATE TABLE made (a int)", "INSERT INTO made VALUES (1)")
	awaitFollower(t, conn, "SELECT * FROM made")
	mustExec(t, conn, "INSERT INTO plain (b) VALUES (1)")
	eventually(t, "plain tables leave nothing", func() bool { return queryString(t, conn, "SHOW lsnproxy.pinned") == "" })
	for _, sql := range []string{"SELECT * FROM over", "INSERT INTO defaulting (b) VALUES (1)"} {
		conn := p.connect(t, "dbname=large&default_query_exec_mode=simple_protocol")
		mustExec(t, conn, sql)
		eventually(t, sql, func() bool { return queryString(t, conn, "SHOW lsnproxy.pinned") == "temporary object" })
		mustExec(t, conn, "SELECT * FROM left_behind")
	}
}

// A burst of statements waits for the first catalog, and is served without it after a timeout.
func TestBurstBeforeFirstCatalog(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{})
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 0)
	mustExec(t, connectDirect(t, c.Leader()), "begin", "lock pg_catalog.pg_policy")
	begun := time.Now()
	client := p.dialRaw(t, nil)
	for range 20 {
		client.expect(query("select 1"), "RowDescription", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I")
	}
	if took := time.Since(begun); took < 500*time.Millisecond {
		t.Errorf("all were through after %v: none has waited", took)
	}
}
