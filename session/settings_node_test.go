package session_test

import (
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// execOnNode runs statements directly on a node and fails the test on an error.
func execOnNode(t testing.TB, n *pgcluster.Node, sql ...string) {
	t.Helper()
	r := dialRaw(t, n.Addr(), nil)
	for _, one := range sql {
		if lines := r.exchange(query(one)); strings.HasPrefix(lines[0], "Error") {
			t.Fatalf("%s: %s", one, lines[0])
		}
	}
}

// queryValue runs a query and returns its last row, or the error.
func (r *rawClient) queryValue(sql string) string {
	r.t.Helper()
	got := ""
	for _, line := range r.exchange(query(sql)) {
		if rest, ok := strings.CutPrefix(line, "DataRow "); ok {
			got = rest
		}
		if strings.HasPrefix(line, "ErrorResponse") {
			return line
		}
	}
	return got
}

// expectOnFollower repeats a query until a follower has served it, and checks the result each time.
func (r *rawClient) expectOnFollower(sql, want string) {
	r.t.Helper()
	for end := time.Now().Add(10 * time.Second); ; time.Sleep(5 * time.Millisecond) {
		if got := r.queryValue(sql); got != want {
			r.t.Fatalf("%s: %s, want %s", sql, got, want)
		}
		where := r.queryValue("show lsnproxy.node")
		if strings.Contains(where, "follower") {
			return
		}
		if time.Now().After(end) {
			r.t.Fatalf("no follower serves %s: %s", sql, where)
		}
	}
}

// TestRowSecurityOnFollowers checks that sessions with different roles and settings read from
// followers over shared connections, and that each sees only its own rows.
func TestRowSecurityOnFollowers(t *testing.T) {
	t.Parallel()
	execOnNode(t, sharedCluster(t).Nodes()[0], `drop table if exists owned`, `drop role if exists tenant`, `create role tenant`,
		`create table owned(tenant text, note text)`, `insert into owned values ('a', 'of a'), ('b', 'of b'), ('b', 'more')`,
		`alter table owned enable row level security`, `grant select on owned to tenant`,
		`create policy own on owned using (tenant = current_setting('app.tenant', true))`)
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 1 })
	p.awaitFollowers(t, 2)
	all, a, b := p.dialRaw(t, nil), p.dialRaw(t, nil), p.dialRaw(t, nil)
	all.runConversation([]turn{query("create temp table wait_for_catalog(i int)"), query("discard all")})
	for r, tenant := range map[*rawClient]string{a: "a", b: "b"} {
		r.runConversation([]turn{query("set role tenant"), query("set app.tenant = '" + tenant + "'"), query("set application_name = 'app " + tenant + "'")})
	}
	for range 5 {
		if got := all.queryValue("select count(*) from owned"); got != "3" { // may run on the leader, because this session has not set app.tenant
			t.Fatalf("all of them: %s", got)
		}
		a.expectOnFollower("select count(*) from owned", "1")
		b.expectOnFollower("select count(*) from owned", "2")
		a.expectOnFollower("select current_user || current_setting('app.tenant') || current_setting('application_name')", "tenantaapp a")
		all.expectOnFollower("select current_user || current_setting('application_name')", "postgres")
		b.expectOnFollower("show app.tenant", "b")
	}
	b.runConversation([]turn{query("begin"), query("set local app.tenant = 'a'")})
	if got := b.queryValue("select count(*) from owned"); got != "1" {
		t.Errorf("inside the transaction: %s", got)
	}
	b.exchange(query("commit"))
	b.expectOnFollower("select count(*) from owned", "2")
	for _, r := range []*rawClient{a, b, all} {
		if got := r.queryValue("show lsnproxy.pinned"); got != "" {
			t.Errorf("pinned: %s", got)
		}
	}
	a.exchange(query("reset role"))
	a.expectOnFollower("select count(*) from owned", "3")
}

// TestDroppedRole checks that if a session's role has been dropped, its statements fail instead
// of running as another role.
func TestDroppedRole(t *testing.T) {
	t.Parallel()
	leader := sharedCluster(t).Nodes()[0]
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 1 })
	p.awaitFollowers(t, 2)
	execOnNode(t, leader, "drop role if exists fleeting", "create role fleeting")
	r, other := p.dialRaw(t, nil), p.dialRaw(t, nil)
	r.exchange(query("set role fleeting"))
	other.exchange(query("insert into pg_description select where false"))
	execOnNode(t, leader, "drop role fleeting")
	for _, sql := range []string{
		"select current_user", "create table mine(i int)", "rollback", "rollback; create table mine(i int)", "begin isolation level serializable", "select 1; select 2",
	} {
		if got := r.queryValue(sql); !strings.Contains(got, `role "fleeting" does not exist`) {
			t.Errorf("%s: %q", sql, got)
		}
	}
	got := r.exchange(messageTurn(append(append(extendedMessages("commit"), extendedMessages("create table mine(i int)")...), sync)...))
	if !strings.Contains(strings.Join(got, "\n"), `role "fleeting" does not exist`) {
		t.Errorf("pipeline: %q", got)
	}
	if got := other.queryValue("select to_regclass('mine') is null"); got != "t" {
		t.Error("the table was created under another role")
	}
}

// TestDefaultsThatChange checks that clients which connect after ALTER ROLE or ALTER DATABASE get
// the new defaults, while earlier clients keep the old defaults on their older leader connections.
func TestDefaultsThatChange(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	t.Cleanup(func() {
		execOnNode(t, sharedCluster(t).Nodes()[0], "alter role postgres reset work_mem", "alter database postgres reset all")
	})
	stays := map[string]string{"options": "-c lsnproxy.consistency=leader"}
	before := p.dialRaw(t, stays)
	if got := before.queryValue("show work_mem"); got != "4MB" {
		t.Fatal(got)
	}
	before.exchange(query("alter role postgres set work_mem = '7MB'"))
	if got := p.dialRaw(t, nil).queryValue("show work_mem"); got != "7MB" {
		t.Errorf("after ALTER ROLE: %s", got)
	}
	before.exchange(query("alter database postgres set datestyle = 'German'"))
	if got := p.dialRaw(t, nil).queryValue("select date '2001-02-03'"); got != "03.02.2001" {
		t.Errorf("after ALTER DATABASE: %s", got)
	}
	if got := before.queryValue("show work_mem") + before.queryValue("select date '2001-02-03'"); got != "4MB2001-02-03" {
		t.Errorf("who was there before: %s", got)
	}
	before.runConversation([]turn{query("begin"), query("alter role postgres set work_mem = '8MB'")})
	early := p.dialRaw(t, stays)
	before.exchange(query("commit"))
	if got := early.queryValue("show work_mem") + p.dialRaw(t, nil).queryValue("show work_mem"); got != "7MB8MB" {
		t.Errorf("around a transaction: %s", got)
	}
}

// TestStartupParameters checks that RESET restores the client's startup settings.
func TestStartupParameters(t *testing.T) {
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 2 })
	p.awaitFollowers(t, 2)
	params := map[string]string{"options": "-c work_mem=9MB -c app.x=start", "DateStyle": "German", "application_name": "mine"}
	r, plain := p.dialRaw(t, params), p.dialRaw(t, nil)
	for range 3 {
		for _, sql := range []string{"set work_mem = '1MB'", "set app.x = 'other'", "set datestyle = 'ISO'", "set application_name = 'else'"} {
			r.exchange(query(sql))
			plain.exchange(query(sql))
		}
		r.exchange(query("reset all"))
		plain.exchange(query("reset all"))
		r.expectOnFollower("select current_setting('work_mem') || current_setting('application_name') || date '2001-02-03'", "9MBmine03.02.2001")
		plain.expectOnFollower("select current_setting('work_mem') || current_setting('application_name') || date '2001-02-03'", "4MB2001-02-03")
		if got := r.queryValue("show app.x"); got != "start" {
			t.Errorf("app.x: %s", got)
		}
	}
}

// TestNodesWithOtherDefaults checks that the parameters reported at login also apply on a follower
// with different defaults.
func TestNodesWithOtherDefaults(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	execOnNode(t, c.Nodes()[1], "alter system set timezone = 'Asia/Tokyo'", "alter system set datestyle = 'German'", "select pg_reload_conf()")
	eventually(t, "the follower's configuration", func() bool {
		return dialRaw(t, c.Nodes()[1].Addr(), nil).queryValue("show datestyle") == "German, DMY"
	})
	p := startProxy(t, c, useLongWait)
	p.awaitFollowers(t, 1)
	r := p.dialRaw(t, nil)
	r.expectOnFollower("select timestamptz '2001-01-01 00:00:00Z'", dialRaw(t, c.Nodes()[0].Addr(), nil).queryValue("select timestamptz '2001-01-01 00:00:00Z'"))
	r.exchange(query("set time zone 'America/Lima'"))
	r.expectOnFollower("select timestamptz '2001-01-01 00:00:00Z'", "2000-12-31 19:00:00-05")
	if lines := r.exchange(query("select date '2001-02-03'")); len(lines) != 4 {
		t.Errorf("more is told than was asked: %q", lines)
	}
}

// TestShortTimeouts checks that one session's statement_timeout does not affect the next session on
// the connection.
func TestShortTimeouts(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 1 })
	p.awaitFollowers(t, 2)
	hasty, r := p.dialRaw(t, nil), p.dialRaw(t, nil)
	hasty.exchange(query("set statement_timeout = 30"))
	r.exchange(query("set work_mem = '5MB'"))
	for range 10 {
		if got := hasty.queryValue("insert into pg_description select from pg_sleep(5) where false"); !strings.Contains(got, "57014") && got != "" {
			t.Errorf("the hasty one: %s", got)
		}
		if got := r.queryValue("select current_setting('statement_timeout') || current_setting('work_mem') from pg_sleep(0.05)"); got != "05MB" {
			t.Errorf("the other: %s", got)
		}
	}
}

// TestConnectionLostWithSettings checks that settings made in a lost transaction are reverted, and
// that the client receives ParameterStatus for them.
func TestConnectionLostWithSettings(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLinks)
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, nil)
	r.runConversation([]turn{query("set work_mem = '5MB'"), query("set time zone 'Asia/Tokyo'"), query("begin"), query("set work_mem = '6MB'"), query("set time zone 'UTC'")})
	p.resetLink(0)
	told := strings.Join(append(r.exchange(query("show work_mem")), r.exchange(query("rollback"))...), "\n")
	if !strings.Contains(told, "ParameterStatus TimeZone Asia/Tokyo") {
		t.Errorf("told %q", told)
	}
	if got := r.queryValue("show work_mem") + r.queryValue("show timezone"); got != "5MBAsia/Tokyo" {
		t.Errorf("afterwards %s", got)
	}
}

// TestSQLExecuteUsesSessionSettings checks that a statement which is prepared again for an SQL
// EXECUTE uses the session's settings, not the connection's previous ones.
func TestSQLExecuteUsesSessionSettings(t *testing.T) {
	t.Parallel()
	execOnNode(t, sharedCluster(t).Nodes()[0], "drop schema if exists named cascade", "create schema named", "create table named.t(i int)")
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 1 })
	p.awaitFollowers(t, 2)
	r, other := p.dialRaw(t, nil), p.dialRaw(t, nil)
	r.runConversation([]turn{query("set search_path = named"), messageTurn(parse("n", "select count(*) from t"), sync)})
	other.runConversation([]turn{query("set search_path = pg_catalog"), query("insert into pg_description select where false")})
	if got := r.queryValue("execute n"); got != "0" {
		t.Errorf("execute: %s", got)
	}
	if got := r.queryValue("deallocate n"); got != "" {
		t.Errorf("deallocate: %s", got)
	}
	if got := other.queryValue("show search_path"); got != "pg_catalog" {
		t.Errorf("the other has %s", got)
	}
}
