package session_test

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/topology"
)

func withConsole(s *settings) {
	s.session.Console = &session.Console{Database: "lsnproxy", Version: "15", Admits: func(string) bool { return true }}
}

func (p *proxy) wantLogin(t *testing.T, when, user, password, extra, want string) {
	t.Helper()
	conn, code := p.loginAs(t, user, password, extra)
	if code != want {
		t.Errorf("%s: %s with password %q: %q, want %q", when, user, password, code, want)
	}
	if conn != nil {
		_ = conn.Close(t.Context())
	}
}

// TestConsoleOnOwnHost: local console clients need a password unless a server trusts the host.
func TestConsoleOnOwnHost(t *testing.T) {
	t.Parallel()
	c := startSCRAMCluster(t, 0, "host all trusted,unseen 127.0.0.1/32 trust", "host all operator 127.0.0.1/32 reject")
	p := startProxy(t, c, func(s *settings) {
		withMonitorPassword(s)
		withConsole(s)
		s.session.Passwords = map[string]string{"operator": "secret"}
	})
	p.awaitFollowers(t, 0)
	check := func(when string) {
		for _, x := range [][3]string{
			{"app", "wrong", "28P01"}, {"app", "first", ""}, {"operator", "wrong", "28P01"}, {"operator", "secret", ""}, {"trusted", "", ""},
		} {
			p.wantLogin(t, when, x[0], x[1], "dbname=lsnproxy", x[2])
		}
	}
	check("with a server")
	pgtest.Must(t, c.Leader().Kill())
	eventually(t, "no leader", func() bool { return p.board.View().Leader == topology.NoLeader })
	check("without a server")
	p.wantLogin(t, "without a server", "unseen", "anything", "dbname=lsnproxy", "57P03")
}

// TestMonitorLockedOut: a cached password hash admits nobody whom the server refuses.
func TestMonitorLockedOut(t *testing.T) {
	t.Parallel()
	c := startSCRAMCluster(t, 0, "host all trusted 127.0.0.1/32 trust")
	owner := connectDirect(t, c.Leader())
	mustExec(t, owner, "CREATE ROLE monitor LOGIN SUPERUSER PASSWORD 'monitor'", "CREATE ROLE trusted LOGIN PASSWORD 'first'")
	p := startProxy(t, c, func(s *settings) {
		withConsole(s)
		s.session.Monitor.User, s.watch.User = "monitor", "monitor"
		s.session.Monitor.Password, s.watch.Password = "monitor", "monitor"
		s.session.Auth.Method = auth.SCRAM
	})
	p.wantLogin(t, "before", "app", "first", "", "")
	p.wantLogin(t, "before", "trusted", "first", "", "")
	mustExec(t, owner, "ALTER ROLE monitor PASSWORD 'rotated'", "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE application_name = 'lsnproxy-login'")
	p.wantLogin(t, "same password", "app", "first", "", "")
	p.wantLogin(t, "the server verifies nothing", "trusted", "first", "", "57P03")
	mustExec(t, owner, "ALTER ROLE app NOLOGIN")
	p.wantLogin(t, "NOLOGIN", "app", "first", "", "28000")
	mustExec(t, owner, "ALTER ROLE app LOGIN PASSWORD 'second'")
	p.wantLogin(t, "old password", "app", "first", "", "28P01")
	p.wantLogin(t, "old password, console", "app", "first", "dbname=lsnproxy", "28P01")
}

// TestMembershipsAtLogin compares logins over a warm pool with direct ones after each change.
func TestMembershipsAtLogin(t *testing.T) {
	t.Parallel()
	c := startSCRAMCluster(t, 0, "host all +banned 127.0.0.1/32 reject", "host all guest 127.0.0.1/32 trust")
	owner := connectDirect(t, c.Leader())
	mustExec(t, owner, "CREATE ROLE owner", "CREATE ROLE team IN ROLE owner", "CREATE ROLE banned", "CREATE ROLE guest LOGIN IN ROLE team")
	p := startProxy(t, c, func(s *settings) { withMonitorPassword(s); s.session.Auth.Method = auth.Trust })
	changes := []string{"SELECT", "ALTER ROLE guest SET role = owner", "REVOKE owner FROM team", "GRANT owner TO team"}
	version := queryString(t, owner, "SHOW server_version_num")
	if version >= "150000" {
		changes = append(changes, "GRANT SET ON PARAMETER log_statement TO team", "ALTER ROLE guest NOINHERIT", "ALTER ROLE guest INHERIT", "REVOKE SET ON PARAMETER log_statement FROM team")
	}
	if version >= "160000" {
		changes = append(changes, "GRANT owner TO team WITH SET FALSE", "GRANT owner TO team WITH SET TRUE")
	}
	for _, change := range append(changes, "ALTER ROLE owner RENAME TO former", "GRANT banned TO team") {
		mustExec(t, owner, change)
		for _, params := range []map[string]string{nil, {"options": "-c role=owner"}, {"log_statement": "ddl"}} {
			got, want := loginResult(t, p.addr, params), loginResult(t, c.Leader().Addr(), params)
			if g, w := got[max(len(got)-3, 0)], want[max(len(want)-3, 0)]; g != w { // compare the result row, or the login error
				t.Errorf("%s, %v:\ngot  %s\nwant %s", change, params, g, w)
			}
		}
	}
}

// TestConfiguredPasswordChanged checks that a configured password stops working, despite a warm
// pool, after the role's password has changed on the server. It stops at once if the monitor role
// can read password hashes, and after Auth.Recheck otherwise.
func TestConfiguredPasswordChanged(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := startSCRAMCluster(t, 0)
	for lookup, recheck := range map[string]time.Duration{"auto": time.Hour, "off": time.Nanosecond} {
		mustExec(t, connectDirect(t, c.Leader()), "ALTER ROLE app PASSWORD 'first'")
		p := startProxy(t, c, func(s *settings) {
			withMonitorPassword(s)
			s.session.Auth.Lookup, s.session.Auth.Recheck, s.session.Passwords = lookup, recheck, map[string]string{"app": "first"}
		})
		p.wantLogin(t, lookup, "app", "first", "", "")
		mustExec(t, connectDirect(t, c.Leader()), "ALTER ROLE app PASSWORD 'second'")
		p.wantLogin(t, lookup, "app", "first", "", "28P01")
	}
}

// TestLoginTriggerRefuses checks that a login trigger runs for every login and can refuse it.
func TestLoginTriggerRefuses(t *testing.T) {
	t.Parallel()
	c := startSCRAMCluster(t, 0)
	owner := connectDirect(t, c.Leader())
	if queryString(t, owner, "SHOW server_version_num") < "170000" {
		t.Skip("login triggers came with PostgreSQL 17")
	}
	mustExec(t, owner, `CREATE FUNCTION check_login() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
		IF session_user = 'app' AND (EXISTS (SELECT FROM public.kept) OR current_setting('application_name') <> 'shop') THEN RAISE 'refused'; END IF; END $$`,
		"CREATE EVENT TRIGGER check_login ON login EXECUTE FUNCTION check_login()")
	p := startProxy(t, c, func(s *settings) { withMonitorPassword(s); s.session.Passwords = map[string]string{"app": "first"} })
	p.wantLogin(t, "allowed", "app", "first", "application_name=shop", "")
	p.wantLogin(t, "another application", "app", "first", "application_name=other", "P0001")
	mustExec(t, owner, "INSERT INTO kept VALUES (1)")
	p.wantLogin(t, "banned", "app", "first", "application_name=shop", "P0001")
}

// TestIdentMayBeInUse covers a host that runs an ident server. There, a server login without a
// password proves trust authentication only if the server reports no authenticated identity or has
// no ident line in pg_hba.conf.
func TestIdentMayBeInUse(t *testing.T) {
	t.Parallel()
	for line, before16 := range map[string]string{"host all other all reject": "", "host all other all ident": "28P01"} {
		c := startSCRAMCluster(t, 0, line, "host all app 127.0.0.1/32 trust")
		p := startProxy(t, c, withMonitorPassword)
		p.server.PretendIdentServer()
		want := ""
		if queryString(t, connectDirect(t, c.Leader()), "SHOW server_version_num") < "160000" {
			want = before16
		}
		p.wantLogin(t, line, "app", "wrong", "", want)
	}
}
