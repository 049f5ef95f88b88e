package session_test

import (
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestLeavingDefaultRole runs SET ROLE NONE where the login has a default role. The client must keep that setting, and
// another client of the connection must not get it.
func TestLeavingDefaultRole(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `create role limited; create role by_role superuser login; create role by_option superuser login;
		alter role by_role set role limited`, withOneConnection)
	const show = "select current_user || ' ' || current_setting('role') from txid_current()" // on the leader's only connection
	for _, params := range []map[string]string{{"user": "by_role"}, {"user": "by_option", "options": "-c role=limited"}} {
		for _, statements := range [][]string{
			{"set role none"},
			{"select set_config('role', 'none', false)"},
			{"begin read only", "set role none", "commit"},
			{"set role none", "reset role"},
			{"begin", "set role none", "rollback"},
			{"set session authorization by_role"},
			{"do $$ begin execute 'set ro' || 'le none'; end $$"},
		} {
			r, other := p.dialRaw(t, params), p.dialRaw(t, params)
			control := dialRaw(t, c.Leader().Addr(), params)
			r.mustRun(statements...)
			control.mustRun(statements...)
			for range 2 {
				if got := other.firstRow(show); got != "limited limited" {
					t.Errorf("%v: after %q, another client has %q", params, statements, got)
				}
				if got, want := r.firstRow(show), control.firstRow(show); got != want {
					t.Errorf("%v: after %q, the client has %q, want %q", params, statements, got, want)
				}
			}
			_, _, _ = r.conn.Close(), other.conn.Close(), control.conn.Close()
		}
	}
}

// TestPrivilegedSettingUnderRole makes a setting that only the session's role may make, and not its login. The proxy must
// be able to apply it again after another client has used the connection.
func TestPrivilegedSettingUnderRole(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `create role admin superuser; create role limited; create role app login in role admin, limited;
		create role boss superuser login`, withOneConnection)
	const show = "select current_user || ' ' || current_setting('session_replication_role') || ' ' || current_setting('work_mem')"
	const replica = "set session_replication_role = replica"
	for _, x := range []struct {
		user       string
		statements []string
	}{
		{"app", []string{"set role admin", replica, "set work_mem = '5MB'", "set session_replication_role = origin", "reset role", "discard all"}},
		{"app", []string{"set role admin; " + replica, "set role limited", "set role admin", "reset all"}},
		{"boss", []string{replica + "; set role limited", "set work_mem = '5MB'"}},
	} {
		params := map[string]string{"user": x.user}
		r, other, control := p.dialRaw(t, params), p.dialRaw(t, params), dialRaw(t, c.Leader().Addr(), params)
		for _, sql := range x.statements {
			r.mustRun(sql)
			control.mustRun(sql)
			for _, where := range []string{" from txid_current()", ""} { // on the leader, and perhaps on the follower
				other.expectRow(show+where, x.user+" origin 4MB")
				r.expectRow(show+where, control.firstRow(show))
			}
		}
	}
}

// TestPrivilegedSettingsOfOtherClients leaves a setting that the login may not reset on every connection. A client that
// has set nothing must get no error, and its write must arrive even if it has closed its connection.
func TestPrivilegedSettingsOfOtherClients(t *testing.T) {
	t.Parallel()
	const size = 5 // more than the attempts of one request
	c, p := startWithSchema(t, 1, `create role admin superuser; create role app login in role admin;
		create table t (v int); grant all on t to app`, func(s *settings) { s.pool.Size = size })
	params, leader := map[string]string{"user": "app"}, connectDirect(t, c.Leader())
	fillPool := func() (release func()) {
		var holders []*rawClient
		for range size {
			r := p.dialRaw(t, params)
			r.mustRun("begin", "set role admin", "set session_replication_role = replica")
			holders = append(holders, r)
		}
		return func() {
			for _, r := range holders {
				r.mustRun("commit")
			}
		}
	}
	for _, sql := range []string{"insert into t values (1)", "/* lsnproxy: consistency=leader */ select 1"} {
		r := p.dialRaw(t, params)
		fillPool()()
		p.awaitIdleSessions(t)
		r.mustRun(sql)
	}

	r := p.dialRaw(t, params)
	startTxnOnFollower(t, p, r, query("declare c cursor for select now()"))
	r.exchange(query("select 1/0"))
	fillPool()()
	r.mustRun("rollback; insert into t values (1)")

	r = p.dialRaw(t, params)
	release := fillPool()
	r.Send(&pgproto3.Query{String: "insert into t values (2)"})
	r.flush()
	pgtest.Must(t, r.conn.Close())
	mustExec(t, leader, "select pg_sleep(0.3)") // longer than the proxy waits before it probes a closed socket
	release()
	eventually(t, "the closed client's row", func() bool { return queryInt(t, leader, "select count(*) from t where v = 2") == 1 })
}

// TestHandOverKeepsPrivilegedSetting hands a client over that has made a setting with the privileges of a role.
func TestHandOverKeepsPrivilegedSetting(t *testing.T) {
	t.Parallel()
	c, old := startWithSchema(t, 1, "create role admin superuser; create role app login in role admin", nil)
	next := startProxy(t, c, nil)
	next.awaitFollowers(t, 1)
	r := old.dialRaw(t, map[string]string{"user": "app"})
	r.mustRun("set role admin", "set session_replication_role = replica", "reset role")
	old.handOver(t, next, nil)
	awaitClients(t, old, next, 0, 1)
	r.expectRow("select current_user || ' ' || current_setting('session_replication_role') from txid_current()", "app replica")
}
