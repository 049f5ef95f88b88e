package session_test

import (
	"bytes"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// loginResult logs in and returns the final value of each reported parameter, sorted, followed by the
// response to a query for several settings. If the login fails, it returns the error.
func loginResult(t *testing.T, addr string, params map[string]string) []string {
	t.Helper()
	conn := dialTCP(t, addr)
	r := &rawClient{t: t, Frontend: pgproto3.NewFrontend(conn, conn), conn: conn}
	all := map[string]string{"user": "guest", "database": "postgres"}
	maps.Copy(all, params)
	r.Send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: all})
	r.flush()
	told := make(map[string]string)
	for {
		msg, err := r.Receive()
		if err != nil {
			t.Fatalf("after %q: %v", told, err)
		}
		switch msg := msg.(type) {
		case *pgproto3.ErrorResponse:
			return []string{msg.Severity + " " + msg.Code + " " + msg.Message}
		case *pgproto3.ParameterStatus:
			if msg.Name != "lsnproxy.token" {
				told[msg.Name] = formatMessage(msg)
			}
		case *pgproto3.ReadyForQuery:
			return append(slices.Sorted(maps.Values(told)), r.exchange(query("select current_setting('work_mem'), current_setting('search_path'), current_setting('timezone'),"+
				" current_setting('is_superuser'), current_setting('app.tenant', true), current_user::regrole::oid"))...)
		}
	}
}

// TestLoginSeesCurrentRolesAndSettings changes roles and settings bypassing the proxies, and checks that the
// next login through each proxy has the same result as a direct login. The pools are warm before
// each change.
func TestLoginSeesCurrentRolesAndSettings(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	leader := c.Nodes()[0]
	proxies := []*proxy{startProxy(t, c, nil), startProxy(t, c, func(s *settings) { s.pool.Size = 1 })}
	for _, p := range proxies {
		p.awaitFollowers(t, 1)
	}
	changes := []struct{ name, sql string }{
		{"nothing", "create role guest login"},
		{"read-only database", "alter database postgres set default_transaction_read_only = on"},
		{"and no more", "set default_transaction_read_only = off; alter database postgres reset default_transaction_read_only"},
		{"settings of the role", "alter role guest set timezone = 'Asia/Tokyo'; alter role guest set work_mem = '7MB'; alter role guest set app.tenant = 'a'"},
		{"of the role in the database", "alter role guest in database postgres set search_path = pg_catalog"},
		{"of all roles", "alter role all set datestyle = 'German'"},
		{"superuser", "alter role guest superuser"},
		{"not to log in", "alter role guest nologin"},
		{"again", "alter role guest login nosuperuser"},
		{"no right to connect", "revoke connect on database postgres from public"},
		{"a right to", "grant connect on database postgres to guest"},
		{"no connections", "alter role guest connection limit 0"},
		{"any number", "alter role guest connection limit -1"},
		{"dropped", "revoke connect on database postgres from guest; drop role guest"},
		{"another of that name", "create role guest login; grant connect on database postgres to public"},
		{"configuration", "alter system set timezone = 'America/Lima'"},
	}
	for _, change := range changes {
		execOnNode(t, leader, strings.Split(change.sql, "; ")...)
		if change.name == "configuration" {
			execOnNode(t, leader, "select pg_reload_conf()")
			eventually(t, "the new configuration", func() bool { return dialRaw(t, leader.Addr(), nil).queryValue("show timezone") == "America/Lima" })
		}
		want := loginResult(t, leader.Addr(), nil)
		for i, p := range proxies {
			if got := loginResult(t, p.addr, nil); !slices.Equal(got, want) {
				t.Errorf("%s, proxy %d:\ngot  %q\nwant %q", change.name, i, got, want)
			}
		}
	}
}

// TestLoginWithoutLeader checks that a login succeeds through a follower while the leader is down.
func TestLoginWithoutLeader(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 1)
	execOnNode(t, c.Nodes()[0], "create role guest login")
	loginResult(t, p.addr, nil)
	eventually(t, "the follower has the role", func() bool {
		return dialRaw(t, c.Nodes()[1].Addr(), nil).queryValue("select count(*) from pg_roles where rolname = 'guest'") == "1"
	})
	pgtest.Must(t, c.Nodes()[0].Kill())
	if got := loginResult(t, p.addr, nil); strings.Contains(got[0], "FATAL") {
		t.Errorf("%q", got)
	}
}

// The follower has the setting as a former leader does.
func TestLoginWaitsForTheLeaderIfTheServerIsReadOnly(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	leader, follower := c.Nodes()[0], c.Nodes()[1]
	execOnNode(t, leader, "create role guest login", "create role reader login", "alter role reader set default_transaction_read_only = on")
	execOnNode(t, follower, "alter system set default_transaction_read_only = on", "select pg_reload_conf()")
	eventually(t, "the follower has the roles and the setting", func() bool {
		return dialRaw(t, follower.Addr(), nil).queryValue("select current_setting('default_transaction_read_only') || count(*) from pg_db_role_setting") == "on1"
	})
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 1)
	pgtest.Must(t, leader.Kill())
	eventually(t, "the proxy has no leader", func() bool { return p.board.View().Leader == topology.NoLeader })
	reader := p.dialRaw(t, map[string]string{"user": "reader"})
	started := make(chan error, 1)
	go func() {
		const waits = "select count(*) > 0 from pg_stat_activity where usename = 'guest' and query = 'ROLLBACK'"
		for err := error(nil); err == nil && t.Context().Err() == nil; time.Sleep(10 * time.Millisecond) {
			var out []byte
			if out, err = follower.Command(c.Program("psql"), "-XAtc", waits, follower.URL("postgres")).Output(); bytes.HasPrefix(out, []byte("t")) {
				break
			}
		}
		started <- leader.Start(t.Context())
	}()
	guest := p.dialRaw(t, map[string]string{"user": "guest"})
	pgtest.Must(t, <-started)
	if got := guest.queryValue(readOnlyOnLeader) + " " + reader.queryValue(readOnlyOnLeader); got != "off on" {
		t.Errorf("got %s", got)
	}
}

const readOnlyOnLeader = "select current_setting('transaction_read_only') from pg_current_wal_insert_lsn()"

func TestSessionDoesNotKeepAReadOnlyDefaultFromAReload(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{})
	leader := c.Nodes()[0]
	p := startProxy(t, c, func(s *settings) { s.pool.Size = 1 })
	plain, frozen := p.dialRaw(t, nil), p.dialRaw(t, nil)
	var asked *rawClient
	for _, value := range []string{"on", "off"} {
		execOnNode(t, leader, "alter system set default_transaction_read_only = "+value, "select pg_reload_conf()")
		eventually(t, "the session follows the server", func() bool { return plain.queryValue(readOnlyOnLeader) == value })
		if value == "on" {
			frozen.exchange(query("set default_transaction_read_only = on"))
			asked = p.dialRaw(t, map[string]string{"default_transaction_read_only": "on"})
		}
	}
	if got := frozen.queryValue(readOnlyOnLeader) + " " + asked.queryValue(readOnlyOnLeader); got != "on on" {
		t.Errorf("the sessions' own values are %s", got)
	}
}

// TestServersWithOtherDefaults checks that query results do not depend on the configuration of the
// node that runs them, for both reported and unreported settings.
func TestServersWithOtherDefaults(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	leader, follower := c.Nodes()[0], c.Nodes()[1]
	execOnNode(t, follower, "alter system set bytea_output = 'escape'", "alter system set extra_float_digits = -5", "alter system set default_text_search_config = 'english'",
		"alter system set search_path = 'pg_catalog'", "alter system set timezone = 'Asia/Tokyo'", "select pg_reload_conf()")
	eventually(t, "the follower's configuration", func() bool { return dialRaw(t, follower.Addr(), nil).queryValue("show bytea_output") == "escape" })
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 1)
	for name, params := range map[string]map[string]string{"plain": nil, "with a name": {"application_name": "mine"}, "with its own": {"options": "-c extra_float_digits=0"}} {
		t.Run(name, func(t *testing.T) {
			r, direct := p.dialRaw(t, params), dialRaw(t, leader.Addr(), params)
			for range 2 {
				for _, sql := range []string{
					`select '\x4142'::bytea, 0.1::float8 + 0.2, to_tsvector('the cats'), current_schemas(true)::text, timestamptz '2001-01-01 00:00:00Z'`,
					"show bytea_output", "show search_path",
				} {
					r.expectOnFollower(sql, direct.queryValue(sql))
				}
				for _, sql := range []string{"set bytea_output = 'escape'", "set search_path = public", "reset all"} {
					r.exchange(query(sql))
				}
			}
		})
	}
}

// TestStartupSettings checks that startup settings are validated and applied as on a direct
// connection, whatever other sessions have done with the pooled connections.
func TestStartupSettings(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	leader := sharedCluster(t).Nodes()[0]
	execOnNode(t, leader, "drop role if exists guest", "create role guest login")
	t.Cleanup(func() { execOnNode(t, leader, "alter database postgres reset all", "drop role guest") })
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 2 })
	p.awaitFollowers(t, 2)
	all := []map[string]string{
		{"application_name": "plain"},
		{"application_name": "grüße\x01"},
		{"application_name": strings.Repeat("long", 20)},
		{"application_name": ""},
		{"DateStyle": "ISO", "TimeZone": "Europe/Berlin", "client_encoding": "UTF8", "extra_float_digits": "2"},
		{"client_encoding": "'utf-8'", "datestyle": "ISO, MDY"},
		{"DateStyle": "German"},
		{"DateStyle": "SQL"},
		{"options": "-c work_mem=9MB -c search_path=tenant_17"},
		{"options": `-csearch_path=a,\ b --work-mem=64kB -c app.tenant=17`},
		{"options": "-c geqo=off", "work_mem": "5000"},
		{"options": "-c work_mem=1MB", "work_mem": "2MB"},
		{"options": "-S 5000"},
		{"options": "-c"},
		{"options": "-x"},
		{"options": "--work-mem"},
		{"options": "-c post_auth_delay=0 -c work_mem=3MB"},
		{"ignore_system_indexes": "on", "application_name": "own kind"},
		{"no_such_setting": "1"},
		{"work_mem": "much"},
		{"work_mem": "-5"},
		{"log_statement": "all"},
		{"max_connections": "7"},
		{"TimeZone": "Nowhere/Land"},
		{"role": "guest"},
		{"role": "nobody"},
		{"options": "-c role=guest"},
		{"session_authorization": "guest"},
		{"default_transaction_isolation": "serializable"},
		{"statement_timeout": "1min", "lock_timeout": "5s"},
		{"default_tablespace": "nowhere"},
		{"is_superuser": "on"},
		{"client_encoding": "SJIS"},
		{"client_encoding": "nonsense"},
	}
	for _, before := range []string{"alter database postgres reset all", "alter database postgres set datestyle = 'Postgres, DMY'"} {
		execOnNode(t, leader, before)
		for _, params := range all {
			want := loginResult(t, leader.Addr(), params)
			for range 2 {
				if got := loginResult(t, p.addr, params); !slices.Equal(got, want) {
					t.Errorf("%q after %s:\ngot  %q\nwant %q", params, before, got, want)
				}
			}
		}
	}
}

// TestLoginTriggers checks that every session gets the settings that a login trigger makes,
// whatever other sessions have set on the connection, and that RESET behaves as on a direct
// connection.
func TestLoginTriggers(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	leader := c.Nodes()[0]
	if dialRaw(t, leader.Addr(), nil).queryValue("select current_setting('server_version_num')::int >= 170000") != "t" {
		t.Skip("login triggers came with PostgreSQL 17")
	}
	execOnNode(t, leader, "create role guest login", "create schema app", "create table app.t(i int)", "grant usage on schema app to public", "grant select on app.t to public",
		`create function at_login() returns event_trigger language plpgsql as $$ begin
			perform set_config('search_path', 'app', false), set_config('work_mem', '64MB', false), set_config('datestyle', 'German', false);
			perform set_config('app.tenant', session_user || current_setting('application_name'), false);
		end $$`,
		"create event trigger at_login on login execute function at_login()", "alter event trigger at_login enable always")
	p := startProxy(t, c, func(s *settings) { s.pool.Size = 1 })
	p.awaitFollowers(t, 1)
	for _, params := range []map[string]string{nil, {"application_name": "mine"}, {"work_mem": "5MB"}} {
		for range 2 {
			if got, want := loginResult(t, p.addr, params), loginResult(t, leader.Addr(), params); !slices.Equal(got, want) {
				t.Errorf("%v:\ngot  %q\nwant %q", params, got, want)
			}
			r, direct := p.dialRaw(t, params), dialRaw(t, leader.Addr(), params)
			for _, sql := range []string{
				"select count(*) from t", "set search_path = public", "set app.tenant = 'other'", "show datestyle", "set datestyle = 'ISO'", "reset work_mem", "show work_mem",
				"reset all", "show search_path", "show datestyle", "select 1",
			} {
				if got, want := r.exchange(query(sql)), direct.exchange(query(sql)); !slices.Equal(got, want) {
					t.Errorf("%v, %s:\ngot  %q\nwant %q", params, sql, got, want)
				}
			}
			_ = r.conn.Close()
		}
	}
}

// The query for the changed settings is sent with the request, before the server reports the reload.
func TestRequestThatChangesASettingKeepsNoReadOnlyDefault(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{})
	leader := c.Nodes()[0]
	p := startProxy(t, c, func(s *settings) { s.pool.Size = 1 })
	reload := func(value string) {
		execOnNode(t, leader, "alter system set default_transaction_read_only = "+value, "select pg_reload_conf()")
		eventually(t, "the server has reloaded", func() bool { return dialRaw(t, leader.Addr(), nil).queryValue(readOnlyOnLeader) == value })
	}
	for _, sql := range []string{
		"set work_mem = '5MB'", "select set_config('work_mem', '5MB', false)", "do 'begin set work_mem = 5120; end'",
		"set work_mem = 'much'", "set session characteristics as transaction isolation level read committed, not deferrable",
	} {
		client, other := p.dialRaw(t, nil), p.dialRaw(t, nil)
		if !strings.Contains(sql, "5") {
			client.exchange(query("set work_mem = '5MB'"))
		}
		client.queryValue(readOnlyOnLeader)
		reload("on")
		client.exchange(query(sql))
		other.queryValue(readOnlyOnLeader) // so that the client's settings are applied again
		reload("off")
		if got := client.queryValue(readOnlyOnLeader) + " " + client.queryValue("show work_mem"); got != "off 5MB" {
			t.Errorf("after %s: %s", sql, got)
		}
	}
}

func TestReadWriteDefaultOverridesAReloadOnlyInItsSession(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{})
	leader := c.Nodes()[0]
	p := startProxy(t, c, func(s *settings) { s.pool.Size = 1 })
	client, other := p.dialRaw(t, nil), p.dialRaw(t, nil)
	client.exchange(query("set default_transaction_read_only = off"))
	execOnNode(t, leader, "alter system set default_transaction_read_only = on", "select pg_reload_conf()")
	eventually(t, "the server has reloaded", func() bool { return dialRaw(t, leader.Addr(), nil).queryValue(readOnlyOnLeader) == "on" })
	if got := other.queryValue(readOnlyOnLeader) + " " + client.queryValue(readOnlyOnLeader); got != "on off" {
		t.Errorf("the other session and the one with the SET have: %s", got)
	}
}
