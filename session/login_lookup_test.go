package session_test

import (
	"context"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/auth"
)

// TestLookup checks each way in which the monitor role may be able to read password hashes, and
// that a lookup function owned by an ordinary role is ignored.
func TestLookup(t *testing.T) {
	t.Parallel()
	owner := connectDirect(t, sharedCluster(t).Leader())
	mustExec(t, owner, "CREATE ROLE looker LOGIN IN ROLE pg_monitor", "CREATE ROLE planter", "CREATE ROLE looked_up LOGIN PASSWORD 'right'",
		"CREATE SCHEMA pgbouncer", "GRANT ALL ON SCHEMA pgbouncer TO planter, looker")
	t.Cleanup(func() {
		if _, err := owner.Exec(context.Background(), "RESET ROLE; DROP SCHEMA pgbouncer CASCADE; REVOKE ALL (rolname, rolpassword) ON pg_authid FROM looker;"+
			"DROP ROLE looker, planter, looked_up"); err != nil {
			t.Error(err)
		}
	})
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		s.session.Monitor.User, s.watch.User = "looker", "looker"
		s.session.Auth.Method = auth.SCRAM
	})
	const body = " RETURNS TABLE(name name, secret text) LANGUAGE sql SECURITY DEFINER AS "
	for _, c := range []struct{ what, statement, right, planted string }{
		{"no way", "SELECT", "28P01", "28P01"},
		{"somebody else's function", "SET ROLE planter; CREATE FUNCTION pgbouncer.get_auth(text)" + body + "$$SELECT $1::name, 'planted'$$; RESET ROLE", "28P01", "28P01"},
		{"a superuser's function", "DROP FUNCTION pgbouncer.get_auth(text); CREATE FUNCTION pgbouncer.get_auth(text)" + body +
			"$$SELECT usename, passwd FROM pg_catalog.pg_shadow WHERE usename = $1$$", "", "28P01"},
		{"another in its place", "DROP FUNCTION pgbouncer.get_auth(text); SET ROLE planter; CREATE FUNCTION pgbouncer.get_auth(text)" + body +
			"$$SELECT $1::name, 'planted'$$; RESET ROLE", "28P01", "28P01"},
		{"the catalog", "DROP FUNCTION pgbouncer.get_auth(text); GRANT SELECT (rolname, rolpassword) ON pg_authid TO looker", "", "28P01"},
		{"no more", "REVOKE ALL (rolname, rolpassword) ON pg_authid FROM looker", "28P01", "28P01"},
	} {
		mustExec(t, owner, c.statement)
		if _, code := p.loginAs(t, "looked_up", "right", ""); code != c.right {
			t.Errorf("%s: %q, want %q", c.what, code, c.right)
		}
		if _, code := p.loginAs(t, "looked_up", "planted", ""); code != c.planted {
			t.Errorf("%s: with what was planted: %q, want %q", c.what, code, c.planted)
		}
	}
}

// TestLookupSearchPath: a configured lookup query finds functions on the monitor role's search
// path. The proxy's own queries ignore that path, even if it hides operators of pg_catalog.
func TestLookupSearchPath(t *testing.T) {
	t.Parallel()
	c := startSCRAMCluster(t, 0)
	owner := connectDirect(t, c.Leader())
	mustExec(t, owner, "CREATE ROLE monitor LOGIN PASSWORD 'monitor' IN ROLE pg_monitor", "CREATE SCHEMA private", "GRANT USAGE ON SCHEMA private TO monitor",
		"CREATE FUNCTION find_user(text) RETURNS TABLE(usename name, passwd text) LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog AS"+
			" $$SELECT usename, passwd FROM pg_shadow WHERE usename = $1$$",
		"CREATE FUNCTION private.never(name, name) RETURNS bool LANGUAGE sql AS 'SELECT false'",
		"CREATE OPERATOR private.= (FUNCTION = private.never, LEFTARG = name, RIGHTARG = name)")
	for _, x := range []struct{ setup, code string }{
		{"SELECT", ""},
		{"ALTER FUNCTION find_user SET SCHEMA private", "28P01"},
		{"ALTER ROLE monitor SET search_path = private, pg_catalog", ""},
	} {
		mustExec(t, owner, x.setup)
		p := startProxy(t, c, func(s *settings) {
			withMonitorPassword(s)
			s.session.Monitor.User, s.watch.User = "monitor", "monitor"
			s.session.Monitor.Password, s.watch.Password = "monitor", "monitor"
			s.session.Auth.Method, s.session.Auth.Lookup = auth.SCRAM, "SELECT usename, passwd FROM find_user($1)"
		})
		for range 2 { // the second login sends both queries in one string
			if _, code := p.loginAs(t, "app", "first", ""); code != x.code {
				t.Errorf("after %s: %q, want %q", x.setup, code, x.code)
			}
		}
		if _, code := p.loginAs(t, "app", "wrong", ""); code != "28P01" {
			t.Errorf("after %s, with a wrong password: %q", x.setup, code)
		}
	}
}
