package session_test

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestLookupQueryIgnoresTenantSchemas checks that a role that can create objects in the monitoring
// role's search path cannot overload the names in auth.lookup, and that a query that needs such a
// schema still works.
func TestLookupQueryIgnoresTenantSchemas(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := startSCRAMCluster(t, 0)
	owner := connectDirect(t, c.Leader())
	mustExec(t, owner, "CREATE ROLE tenant", "GRANT CREATE ON SCHEMA public TO tenant", "CREATE SCHEMA private",
		"CREATE VIEW hashes AS SELECT usename, passwd FROM pg_shadow",
		"CREATE FUNCTION private.find(who text) RETURNS SETOF hashes LANGUAGE plpgsql AS "+
			"$$BEGIN IF who = 'app' THEN RETURN QUERY SELECT * FROM hashes WHERE usename = who; END IF; END$$",
		"CREATE FUNCTION private.declares(who text) RETURNS SETOF hashes LANGUAGE plpgsql AS "+
			"$$DECLARE r hashes%ROWTYPE; BEGIN RETURN QUERY SELECT * FROM public.hashes WHERE usename = who; END$$",
		"CREATE FUNCTION private.locks(who text) RETURNS SETOF hashes LANGUAGE plpgsql AS "+
			"$$BEGIN LOCK hashes IN ACCESS SHARE MODE; RETURN QUERY SELECT * FROM public.hashes WHERE usename = who; END$$",
		"CREATE FUNCTION private.copies(who text) RETURNS SETOF hashes LANGUAGE plpgsql AS "+
			"$$DECLARE u hashes.usename%TYPE; BEGIN RETURN QUERY SELECT * FROM public.hashes WHERE usename = who; END$$",
		"SET ROLE tenant", "CREATE FUNCTION lower(name) RETURNS name LANGUAGE sql AS $$SELECT 'nobody'$$", "RESET ROLE")
	const overloaded = "SELECT usename, passwd FROM pg_shadow WHERE lower(usename) = $1"
	if tag, err := owner.Exec(t.Context(), overloaded, "app"); err != nil || tag.RowsAffected() != 0 {
		t.Fatalf("the tenant's function does not affect a plain connection: %v, %v", tag, err)
	}
	for _, lookup := range []string{
		overloaded, "SELECT * FROM hashes WHERE usename = $1", "SELECT * FROM private.find($1)", "SELECT * FROM private.declares($1)", "SELECT * FROM private.locks($1)",
		"SELECT * FROM private.copies($1)",
		overloaded + " AND pg_has_role($1::name, $1::name, 'member')",                                       // fails with 42704 for a role that does not exist
		overloaded + " AND CASE WHEN $1 = 'app' THEN true ELSE ('pg_catalog.' || $1)::regclass IS NULL END", // and this with 42P01
	} {
		p := startProxy(t, c, func(s *settings) {
			withMonitorPassword(s)
			s.session.Auth.Method, s.session.Auth.Lookup = auth.SCRAM, lookup
		})
		if _, code := p.loginAs(t, "typo", "first", ""); code == "" {
			t.Errorf("%s: a role that does not exist has logged in", lookup)
		}
		for password, want := range map[string]string{"first": "", "wrong": "28P01"} {
			if _, code := p.loginAs(t, "app", password, ""); code != want {
				t.Errorf("%s: password %s: %q, want %q", lookup, password, code, want)
			}
		}
	}
}
