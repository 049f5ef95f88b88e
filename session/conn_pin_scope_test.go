package session_test

import (
	"fmt"
	"testing"
)

// TestTenantsDoNotPinEachOther gives one tenant objects that pin a session, with the names of another
// tenant's harmless objects.
func TestTenantsDoNotPinEachOther(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, `CREATE ROLE app LOGIN; CREATE ROLE other LOGIN; CREATE ROLE member LOGIN NOINHERIT IN ROLE other;
		CREATE SCHEMA app AUTHORIZATION app; CREATE SCHEMA other AUTHORIZATION other;
		SET ROLE app;
		CREATE TABLE app.sessions (id serial); CREATE TABLE app.counter (); CREATE VIEW app.mine AS TABLE app.sessions;
		CREATE TYPE app.kind AS ENUM ('a');
		SET ROLE other;
		CREATE VIEW other.sessions AS SELECT pg_backend_pid() AS id;
		CREATE SEQUENCE other.s; CREATE VIEW other.counter AS SELECT currval('other.s');
		CREATE FUNCTION other.lower(int) RETURNS void LANGUAGE sql AS 'SELECT setseed(0)';
		CREATE DOMAIN other.kind AS text CHECK (pg_backend_pid() > 0);
		CREATE FUNCTION other.same(int, text) RETURNS bool LANGUAGE sql AS 'SELECT pg_backend_pid() > 0';
		CREATE OPERATOR other.% (LEFTARG = int, RIGHTARG = text, FUNCTION = other.same)`, func(s *settings) { s.pool.Size = 5 })
	app := p.dialRaw(t, map[string]string{"user": "app"})
	for _, statements := range [][]string{
		{"TABLE sessions"},
		{"TABLE mine"},
		{"SELECT lower('A')"},
		{"SELECT 'a'::kind"},
		{"SELECT 1 % 1"},
		{"BEGIN", "TABLE sessions", "INSERT INTO sessions DEFAULT VALUES", "COMMIT"},
		{"TABLE counter", "INSERT INTO sessions DEFAULT VALUES"},
	} {
		app.mustRun(statements...)
		if got := app.firstRow("SHOW lsnproxy.pinned"); got != "" {
			t.Fatalf("%q: pinned for %q", statements, got)
		}
	}
	for user, statements := range map[string][]string{
		"other": {"TABLE sessions"}, "member": {"BEGIN", "SET LOCAL ROLE other", "TABLE other.sessions", "COMMIT"}, "postgres": {"TABLE other.sessions"},
	} {
		r := p.dialRaw(t, map[string]string{"user": user})
		r.mustRun(statements...)
		r.expectRow("SHOW lsnproxy.pinned", "process id")
	}
}

// TestOtherTenantsSettingsAndOperators gives a tenant functions with many settings, and an operator that takes a lock.
// All have built-in names, which another tenant uses.
func TestOtherTenantsSettingsAndOperators(t *testing.T) {
	t.Parallel()
	schema := `CREATE ROLE app LOGIN; CREATE SCHEMA other;
		CREATE FUNCTION other.locks(int, int) RETURNS bool LANGUAGE sql AS 'SELECT pg_try_advisory_lock(1)';
		CREATE OPERATOR other.|| (LEFTARG = int, RIGHTARG = int, FUNCTION = other.locks);`
	for _, name := range []string{"abs", "sign"} {
		schema += "CREATE FUNCTION other." + name + "(text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN "
		for i := range 80 {
			schema += fmt.Sprintf("PERFORM set_config('app.%s_%d_abcdefghijklmnopqrstuvwxyz', 'x', false);", name, i)
		}
		schema += "END $$;"
	}
	_, p := startWithSchema(t, 1, schema, withOneConnection)
	app, owner := p.dialRaw(t, map[string]string{"user": "app"}), p.dialRaw(t, nil)
	for _, sql := range []string{"SELECT abs(1), sign(1)", "SELECT abs(1); SELECT sign(1)"} {
		app.mustRun(sql)
		app.expectRow("SHOW lsnproxy.pinned", "")
	}
	eventually(t, "a transaction on the follower", func() bool {
		app.mustRun("ROLLBACK", beginRepeatable, "SELECT FROM pg_class")
		return p.holdsFollowerConn(t)
	})
	app.expectRow("SELECT 'a' || 'b'", "ab")

	owner.mustRun("SELECT other.abs(''), other.sign('')")
	p.dialRaw(t, nil).mustRun("BEGIN", holdLeaderConn, "ROLLBACK")
	owner.expectRow("SELECT current_setting('app.sign_79_abcdefghijklmnopqrstuvwxyz', true)", "x")
}
