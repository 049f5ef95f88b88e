package session_test

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/session"
)

// startSCRAMCluster starts a cluster that requires SCRAM authentication, except as the given pg_hba.conf
// lines say. It creates the role app and the table kept.
func startSCRAMCluster(t *testing.T, followers int, hba ...string) *pgcluster.Cluster {
	t.Helper()
	c := pgtest.Start(t, pgcluster.Options{Followers: followers, HBA: append(hba, pgcluster.DemandSCRAM)})
	mustExec(t, connectDirect(t, c.Leader()), "CREATE ROLE app LOGIN PASSWORD 'first'", "CREATE TABLE kept(i int)", "GRANT ALL ON kept TO app")
	return c
}

// withMonitorPassword gives the proxy the password of its own monitor role, and no client passwords.
func withMonitorPassword(s *settings) {
	s.session.Monitor.Password, s.watch.Password = pgcluster.Password, pgcluster.Password
}

// TestPasswordVerifiedByServer checks that with password lookups off, the servers verify the clients'
// passwords.
func TestPasswordVerifiedByServer(t *testing.T) {
	t.Parallel()
	c := startSCRAMCluster(t, 0, "host all idle 127.0.0.1/32 trust")
	mustExec(t, connectDirect(t, c.Leader()), "CREATE ROLE idle LOGIN PASSWORD 'right'")
	blind := func(s *settings) {
		withMonitorPassword(s)
		s.session.Auth.Lookup = "off"
	}
	p := startProxy(t, c, blind)
	for _, x := range []struct{ user, password, code string }{
		{"app", "wrong", "28P01"},
		{"app", "first", ""},
		{"app", "wrong", "28P01"}, // with a warm pool, and a password that was accepted
		{"app", "first", ""},
		{"nobody", "first", "28P01"},
		{"idle", "anything", ""}, // the server trusts this role from the proxy's host
	} {
		if _, code := p.loginAs(t, x.user, x.password, ""); code != x.code {
			t.Errorf("%s with %s: %q, want %q", x.user, x.password, code, x.code)
		}
	}
	mustExec(t, connectDirect(t, c.Leader()), "ALTER ROLE app PASSWORD 'second'")
	if _, code := p.loginAs(t, "app", "second", ""); code != "" {
		t.Errorf("a new password: %s", code)
	}

	// A server that trusts the role has not verified the password, so the method "password" must
	// refuse the client.
	asking := startProxy(t, c, func(s *settings) {
		blind(s)
		s.session.Auth.Method = auth.Password
	})
	for _, password := range []string{"anything", "right"} {
		if _, code := asking.loginAs(t, "idle", password, ""); code != "28P01" {
			t.Errorf("idle with %s: %q", password, code)
		}
	}

	// A remote client must not be asked for a cleartext password without TLS.
	p.server.OverrideClientAddr(remoteClientAddr)
	if _, code := p.loginAs(t, "app", "second", ""); code != "28000" {
		t.Errorf("a cleartext password from another host: %q", code)
	}
}

// TestConsoleAndReplicationAuthenticate checks that replication and console connections cannot bypass authentication.
func TestConsoleAndReplicationAuthenticate(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		s.session.Console = &session.Console{Database: "lsnproxy", Admits: func(string) bool { return true }}
	})
	p.server.OverrideClientAddr(remoteClientAddr)
	for _, extra := range []string{"replication=true", "replication=database", "dbname=lsnproxy", "dbname=absent"} {
		if _, code := p.loginAs(t, "postgres", "guessed", extra); code != "28P01" {
			t.Errorf("%s: %q", extra, code)
		}
	}
}

// TestRulesForReplication checks that an authentication rule for one database does not apply to
// physical replication, which copies the whole server.
func TestRulesForReplication(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		s.session.Auth.Rules = []auth.Rule{{Databases: []string{"template1"}, Method: auth.Trust}}
	})
	p.server.OverrideClientAddr(remoteClientAddr)
	for extra, want := range map[string]string{
		"dbname=template1":                      "",
		"dbname=template1&replication=database": "",
		"dbname=template1&replication=true":     "28P01",
	} {
		if _, code := p.loginAs(t, "postgres", "guessed", extra); code != want {
			t.Errorf("%s: %q, want %q", extra, code, want)
		}
	}
}

// TestPassThrough checks that the proxy logs in to servers that require SCRAM with the keys from
// the client's SCRAM exchange, without knowing the password.
func TestPassThrough(t *testing.T) {
	t.Parallel()
	c := startSCRAMCluster(t, 1)
	p := startProxy(t, c, func(s *settings) {
		withMonitorPassword(s)
		s.watch.MaxLag = time.Hour
	})
	p.awaitFollowers(t, 1)
	for range 2 { // the second time with a warm pool
		if _, code := p.loginAs(t, "app", "wrong", ""); code != "28P01" {
			t.Errorf("a wrong password: %q", code)
		}
		conn, code := p.loginAs(t, "app", "first", "")
		if code != "" {
			t.Fatalf("the right password: %s", code)
		}
		mustExec(t, conn, "insert into kept values (1)")
		awaitFollower(t, conn, "select from kept")
	}

	// A new password takes effect at once, although the follower has not replayed the change.
	old, _ := p.loginAs(t, "app", "first", "")
	follower := c.Followers()[0]
	pgtest.Must(t, follower.SetApplyDelay(t.Context(), time.Hour))
	owner := connectDirect(t, c.Leader())
	mustExec(t, owner, "ALTER ROLE app PASSWORD 'second'")
	mustExec(t, connectDirect(t, follower), "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'app'") // forces the proxy to open new connections
	if _, code := p.loginAs(t, "app", "first", ""); code != "28P01" {
		t.Errorf("the old password: %q", code)
	}
	conn, code := p.loginAs(t, "app", "second", "")
	if code != "" {
		t.Fatalf("the new password: %s", code)
	}
	mustExec(t, conn, "SET lsnproxy.consistency = 'eventual'")
	awaitFollower(t, conn, "select from pg_catalog.pg_class limit 1")
	mustExec(t, old, "select 1")
	pgtest.Must(t, follower.SetApplyDelay(t.Context(), 0))

	// The same password has another salt when it is set again.
	mustExec(t, owner, "ALTER ROLE app PASSWORD 'second'")
	if conn, code = p.loginAs(t, "app", "second", ""); code != "" {
		t.Fatalf("the same password set again: %s", code)
	}
	mustExec(t, conn, "insert into kept values (2)")
}

// TestConfiguredPasswords checks that clients authenticate against the passwords and hashes in the
// configuration.
func TestConfiguredPasswords(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := startSCRAMCluster(t, 0)
	mustExec(t, connectDirect(t, c.Leader()), "CREATE ROLE listed LOGIN PASSWORD 'secret'")
	var secret string
	pgtest.Must(t, connectDirect(t, c.Leader()).QueryRow(t.Context(), "select rolpassword from pg_authid where rolname = 'listed'").Scan(&secret))
	p := startProxy(t, c, func(s *settings) {
		withMonitorPassword(s)
		s.session.Auth.Lookup = "off"
		s.session.Passwords = map[string]string{"app": "first"}
		s.session.Auth.Secrets = map[string]string{"listed": secret}
	})
	for _, x := range []struct{ user, password, code string }{
		{"app", "wrong", "28P01"},
		{"app", "first", ""},
		{"app", "wrong", "28P01"},
		{"listed", "wrong", "28P01"},
		{"listed", "secret", ""},
		{"listed", secret, "28P01"},
	} {
		if _, code := p.loginAs(t, x.user, x.password, ""); code != x.code {
			t.Errorf("%s with %s: %q, want %q", x.user, x.password, code, x.code)
		}
	}
}

// TestLoginPrivilegeRevoked checks that a role which may no longer log in is refused at once, although the
// pool has connections for it, and without repeated login attempts on the server.
func TestLoginPrivilegeRevoked(t *testing.T) {
	t.Parallel()
	c := startSCRAMCluster(t, 0)
	p := startProxy(t, c, withMonitorPassword)
	owner := connectDirect(t, c.Leader())
	for _, x := range []struct{ lost, regained, code string }{
		{"ALTER ROLE app NOLOGIN", "ALTER ROLE app LOGIN", "28000"},
		{"ALTER ROLE app VALID UNTIL '2001-01-01'", "ALTER ROLE app VALID UNTIL 'infinity'", "28P01"},
		{"REVOKE CONNECT ON DATABASE postgres FROM PUBLIC", "GRANT CONNECT ON DATABASE postgres TO PUBLIC", "42501"},
		{"ALTER ROLE app CONNECTION LIMIT 0", "ALTER ROLE app CONNECTION LIMIT -1", "53300"},
	} {
		conn, code := p.loginAs(t, "app", "first", "")
		if code != "" {
			t.Fatalf("before %s: %s", x.lost, code)
		}
		mustExec(t, conn, "select 1")
		mustExec(t, owner, x.lost)
		before := countRefusedLogins(t, c.Leader())
		if _, code := p.loginAs(t, "app", "first", ""); code != x.code {
			t.Errorf("%s: %q, want %q", x.lost, code, x.code)
		}
		if n := countRefusedLogins(t, c.Leader()) - before; n > 2 {
			t.Errorf("%s: the server had to refuse %d times", x.lost, n)
		}
		mustExec(t, owner, x.regained)
	}
}

// countRefusedLogins returns the number of FATAL errors, that is, refused logins, in the node's
// log file.
func countRefusedLogins(t *testing.T, n *pgcluster.Node) int {
	t.Helper()
	text, err := os.ReadFile(n.LogFile())
	pgtest.Must(t, err)
	return strings.Count(string(text), "FATAL:")
}

// TestConnectionLimit checks that a role's CONNECTION LIMIT applies to server connections, which
// clients share. A client with a changed password can log in even if the limit is reached.
func TestConnectionLimit(t *testing.T) {
	t.Parallel()
	c := startSCRAMCluster(t, 0)
	owner := connectDirect(t, c.Leader())
	mustExec(t, owner, "ALTER ROLE app CONNECTION LIMIT 1")
	p := startProxy(t, c, withMonitorPassword)
	before := countRefusedLogins(t, c.Leader())
	for _, password := range []string{"first", "first", "second", "second"} {
		mustExec(t, owner, "ALTER ROLE app PASSWORD '"+password+"'")
		conn, code := p.loginAs(t, "app", password, "")
		if code != "" {
			t.Fatalf("with %s: %s", password, code)
		}
		mustExec(t, conn, "select 1")
		if _, code := p.loginAs(t, "app", "wrong", ""); code != "28P01" {
			t.Errorf("with a wrong password: %q", code)
		}
	}
	if n := countRefusedLogins(t, c.Leader()) - before; n > 12 {
		t.Errorf("the server had to refuse %d times", n)
	}
}

// TestFollowerWithOtherRules gives a follower a different authentication method from the leader's.
// If the proxy cannot log in to the follower, the leader serves the reads.
func TestFollowerWithOtherRules(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := startSCRAMCluster(t, 1)
	follower := c.Followers()[0]
	for _, x := range []struct {
		method string
		serves bool
	}{{"trust", true}, {"md5", true}, {"scram-sha-256", true}, {"password", false}, {"reject", false}} {
		t.Run(x.method, func(t *testing.T) {
			pgtest.Must(t, follower.WriteFile("pg_hba.conf", []byte("host all,replication postgres all scram-sha-256\nhost all all all "+x.method+"\n")))
			pgtest.Must(t, follower.Reload(t.Context()))
			p := startProxy(t, c, withMonitorPassword)
			p.awaitFollowers(t, 1)
			conn, code := p.loginAs(t, "app", "first", "")
			if code != "" {
				t.Fatal(code)
			}
			if x.serves {
				awaitFollower(t, conn, "select from kept")
				return
			}
			eventually(t, "the follower was asked", func() bool {
				mustExec(t, conn, "select from kept")
				if servedByFollower(t, conn) {
					t.Fatal("a follower has served")
				}
				return slices.ContainsFunc(p.pool.Stat(), func(s pool.Stat) bool { return s.Address == follower.Addr() && s.Failed > 0 })
			})
			mustExec(t, conn, "select from kept")
		})
	}
}

// TestConcurrentLoginsShareLookups checks that 1000 concurrent logins share their role lookups. A lock on pg_authid blocks
// the lookups until all clients have connected.
func TestConcurrentLoginsShareLookups(t *testing.T) {
	t.Parallel()
	clients := pgtest.Size(100, 1000)
	c := pgtest.Start(t, pgcluster.Options{Settings: map[string]string{"max_connections": "50"}})
	server := c.Leader()
	// The verifier has one SCRAM iteration, to keep the clients' hashing cheap.
	mustExec(t, connectDirect(t, server), "CREATE ROLE app LOGIN PASSWORD 'SCRAM-SHA-256$1:c2FsdA==$Otk5kdnAo/6UDUcm0KaO+uESed84FVLF7Qg4N9v1MRA=:Uc4DDcQRN5WJ44eNiyKPEO+MJvVo84Ucr4WI9nixz60='")
	pgtest.Must(t, server.WriteFile("pg_hba.conf", []byte("host all,replication postgres all trust\nhost all all all scram-sha-256\n")))
	pgtest.Must(t, server.Reload(pgtest.Soon(t)))
	p := startProxy(t, c, func(s *settings) {
		s.session.LoginTimeout = time.Minute
		s.session.Auth.Strangers = 2 * clients
	})
	if outcome := tryLogin(t, p.addr, "app", "pencil", "sslmode=disable"); outcome != "in" {
		t.Fatal(outcome)
	}

	before := p.server.Stat().Lookups
	owner := connectDirect(t, server)
	mustExec(t, owner, "BEGIN", "LOCK TABLE pg_catalog.pg_authid")
	outcomes := make(chan string)
	for range clients {
		go func() { outcomes <- tryLogin(t, p.addr, "app", "pencil", "sslmode=disable") }()
	}
	eventuallyWithin(t, time.Minute, "all clients are there", func() bool { return p.server.Stat().Connected >= int64(clients) })
	mustExec(t, owner, "COMMIT")
	for range clients {
		if outcome := <-outcomes; outcome != "in" {
			t.Error(outcome)
		}
	}
	lookups := p.server.Stat().Lookups - before
	t.Logf("%d lookups for %d logins", lookups, clients)
	if lookups == 0 || lookups > uint64(clients)/10 {
		t.Errorf("%d lookups for %d logins", lookups, clients)
	}
}

// TestLocalClientAuthentication checks that a client on the proxy's host needs a password exactly if the server
// requires one from that host.
func TestLocalClientAuthentication(t *testing.T) {
	t.Parallel()
	const open = "host all app 127.0.0.1/32 trust"
	c := startSCRAMCluster(t, 0, open)
	p := startProxy(t, c, withMonitorPassword)
	conn, code := p.loginAs(t, "app", "", "")
	if code != "" {
		t.Fatalf("where the server trusts this host: %s", code)
	}
	mustExec(t, conn, "select 1")
	if _, code := p.loginAs(t, "postgres", "wrong", ""); code != "28P01" {
		t.Errorf("as a role that it does not trust: %q", code)
	}
	if _, code := p.loginAs(t, "app", "wrong", "replication=true"); code != "28P01" {
		t.Errorf("for replication, for which it does not: %q", code)
	}

	pgtest.Must(t, c.Leader().WriteFile("pg_hba.conf", []byte(pgcluster.DemandSCRAM+"\n")))
	pgtest.Must(t, c.Leader().Reload(t.Context()))
	if _, code := p.loginAs(t, "app", "wrong", ""); code != "28P01" {
		t.Errorf("when it does not any more: %q", code)
	}
	if _, code := p.loginAs(t, "app", "first", ""); code != "" {
		t.Errorf("with the password: %s", code)
	}

	p.server.OverrideClientAddr(remoteClientAddr)
	pgtest.Must(t, c.Leader().WriteFile("pg_hba.conf", []byte(open+"\n"+pgcluster.DemandSCRAM+"\n")))
	pgtest.Must(t, c.Leader().Reload(t.Context()))
	if _, code := p.loginAs(t, "app", "wrong", ""); code != "28P01" {
		t.Errorf("from another host: %q", code)
	}
}
