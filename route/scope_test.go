package route

import (
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

// testPrivateSchemas checks through which schemas a role reaches an object that pins its session.
func testPrivateSchemas(t *testing.T, conn *pgconn.PgConn) {
	const private = `CREATE SCHEMA a; CREATE SCHEMA b; CREATE SCHEMA c;
		CREATE FUNCTION a.pid(int = 0, int = 0) RETURNS int STABLE LANGUAGE sql AS 'SELECT pg_backend_pid()';
		CREATE FUNCTION a.fire() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_backend_pid(); RETURN NEW; END';
		CREATE VIEW a.v AS SELECT pg_backend_pid();
		CREATE TABLE b.t (i int PRIMARY KEY);`
	for _, c := range []struct{ definitions, sql, want string }{
		{"", "SELECT pid(); TABLE v", "a"},
		{"", "SELECT pid(), pg_backend_pid()", "all"},
		{"", "SELECT pg_backend_pid(); TABLE v", "all"},
		{"CREATE VIEW w AS SELECT a.i FROM b.t a, b.t c", "TABLE v", "a"},
		{"GRANT USAGE ON SCHEMA a TO PUBLIC", "TABLE v", "all"},
		{"CREATE TABLE b.v (); CREATE VIEW b.w AS TABLE b.v", "TABLE w", "a"},
		{"CREATE FUNCTION f() RETURNS int LANGUAGE sql SET search_path = a AS 'SELECT pid()'", "SELECT f()", "a"},
		{"CREATE FUNCTION a.lower(int) RETURNS int LANGUAGE sql AS 'SELECT setseed(0); SELECT 1'", "SELECT lower('')", "a"},
		{"CREATE DOMAIN a.t AS int CHECK (pg_backend_pid() > 0)", "TABLE t", "a"},
		{"CREATE TABLE a.t (); CREATE TRIGGER x AFTER INSERT ON a.t EXECUTE FUNCTION a.fire()", "DELETE FROM t", "a"},
		{"CREATE VIEW b.w AS TABLE a.v; CREATE VIEW c.x AS TABLE b.w", "TABLE x", "a b c"},
		{"CREATE VIEW w AS TABLE a.v", "TABLE w", "all"},
		{"CREATE FUNCTION b.f() RETURNS int SECURITY DEFINER LANGUAGE sql SET search_path = a AS 'SELECT pid()'", "SELECT f()", "b"},
		{"CREATE FUNCTION f() RETURNS int SECURITY DEFINER LANGUAGE sql SET search_path = a AS 'SELECT pid()'", "SELECT f()", "all"},
		{"CREATE AGGREGATE b.total(int) (SFUNC = a.pid, STYPE = int)", "SELECT total(1)", "a b"},
		{"CREATE TRIGGER x AFTER INSERT ON b.t EXECUTE FUNCTION a.fire()", "INSERT INTO t VALUES (1)", "a b"},
		{"ALTER TABLE b.t ALTER i SET DEFAULT a.pid()", "INSERT INTO t DEFAULT VALUES", "a b"},
		{"CREATE POLICY p ON b.t USING (i = a.pid())", "TABLE t", "a b"},
		{"CREATE DOMAIN a.d AS int CHECK (pg_backend_pid() > 0); ALTER TABLE b.t ADD j a.d", "INSERT INTO t VALUES (1, 1)", "a b"},
		{"CREATE TABLE a.k () INHERITS (b.t); CREATE TRIGGER x AFTER DELETE ON a.k EXECUTE FUNCTION a.fire()", "DELETE FROM t", "a b"},
		{"CREATE TABLE a.k (i int REFERENCES b.t ON DELETE CASCADE); CREATE TRIGGER x AFTER DELETE ON a.k EXECUTE FUNCTION a.fire()", "DELETE FROM t", "a b"},
		{`CREATE TYPE b.e AS ENUM (); CREATE FUNCTION a.conv(int) RETURNS b.e LANGUAGE sql AS 'SELECT NULL::b.e WHERE pg_backend_pid() > 0';
			CREATE CAST (int AS b.e) WITH FUNCTION a.conv`, "SELECT 1::e", "a b"},
	} {
		mustQuery(t, conn, "SET jit = off;"+private+c.definitions)
		catalog, err := NewCatalog(mustQuery(t, conn, RestQuery))
		if err != nil {
			t.Fatal(err)
		}
		class, got := Classify([]byte(c.sql), true, catalog), "all"
		if class.ScopedPin != PinNone {
			got = mustQuery(t, conn, "SELECT string_agg(nspname, ' ' ORDER BY nspname) FROM pg_namespace WHERE oid = ANY ('"+class.PinSchemas+"'::oidvector)")[0][0]
		}
		if got != c.want || class.Pin == PinNone {
			t.Errorf("%s; %s: pins the users of %q, want %q: %+v", c.definitions, c.sql, got, c.want, class)
		}
		mustQuery(t, conn, "DROP SCHEMA a, b, c CASCADE; DROP FUNCTION IF EXISTS f")
	}
}
