package session_test

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestStartupDefaults: startup settings are the session's defaults, as on a direct connection.
func TestStartupDefaults(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 2 })
	p.awaitFollowers(t, 2)
	params := map[string]string{"options": "-c search_path=tenant -c work_mem=9MB -c app.id=7", "DateStyle": "SQL, DMY"}
	const show = "select current_setting('search_path'), current_setting('work_mem'), current_setting('app.id'), current_setting('datestyle')"
	const onLeader = " from txid_current()"
	for _, statements := range [][]string{
		{"set work_mem = '1MB'", "begin", "set local work_mem to default", show, "commit", show},
		{"begin", "set local search_path to other", "set local search_path to default", show, "rollback", show},
		{"begin", "set local work_mem = '1MB'", "set transaction isolation level repeatable read", show, "commit"},
		{"begin", "set local app.id to default", show, "commit"},
		{"begin", "do $$ begin reset search_path; end $$", show, "commit", show},
		{"do $$ begin reset search_path; end $$", show},
		{"reset all; " + show, show},
		{"begin", "set search_path = other", "set local app.id = 8", "deallocate all", show, "commit", show},
		{"begin", "set search_path = other", "prepare search_path as select", "deallocate search_path", show, "commit"},
		{"begin", "set search_path = other", "reset work_mem; deallocate all", show, "commit", show},
		{"begin; set datestyle = default; savepoint a; reset datestyle; rollback to a; show datestyle; commit"},
		{"set search_path = other", "begin", "set local search_path to default; reset lock_timeout", show, "commit", show + onLeader},
		{"set search_path = other", "begin", "set local search_path to default; deallocate all", show, "commit", show + onLeader},
		{"begin", "set local search_path to 'default'", show, "set local app.id = 'reset all'", show, "commit", show},
		{"begin", `set search_path to "default", public`, "set app.id = 8 /* queue='default' */", show, "commit", show + onLeader},
		{"begin read only", "set local search_path to 'default'", show, show + onLeader, "commit"},
		{"begin", "set local datestyle = 'German'", "set local datestyle to default", show, "commit"},
		{"begin", "select set_config('app.id', '', false)", show, "commit", show},
		{"begin", "reset all", "set transaction isolation level repeatable read", show, "commit"},
		{"begin read only", "reset search_path", "set transaction read write", show, "commit"},
		{"select set_config('work_mem', null, false)", show},
		{"select reset_val from pg_settings where name = 'work_mem'"},
	} {
		r, control := p.dialRaw(t, params), dialRaw(t, sharedCluster(t).Leader().Addr(), params)
		for _, sql := range statements {
			if got, want := r.exchange(query(sql)), control.exchange(query(sql)); !slices.Equal(got, want) {
				t.Errorf("%s in %q:\ngot  %q\nwant %q", sql, statements, got, want)
			}
		}
		_ = r.conn.Close()
	}
}

// TestResetInFollowerTxn resets a startup setting on a follower, which then lags. The transaction is repeated on the
// leader, or on its own connection if the leader's pool is full. The same RESET gives the server's default on both.
func TestResetInFollowerTxn(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", func(s *settings) { s.pool.Size = 1 })
	r, writer := p.dialRaw(t, map[string]string{"options": "-c search_path=$User,public"}), p.dialRaw(t, nil)
	for _, reset := range []turn{
		query("reset search_path"), query("set local search_path to default"), messageTurn(append(extendedMessages("reset all"), sync)...),
	} {
		for _, leaderIsFull := range []bool{false, true} {
			r.mustRun("set search_path = other")
			startTxnOnFollower(t, p, r, reset)
			resume := stopReplayFor(t, c.Followers()[0], 1500*time.Millisecond) // longer than a read waits for the leader
			v := writer.firstRow("update changed set v = v + 1 returning v")
			if leaderIsFull {
				writer.mustRun("begin", "select txid_current()")
			}
			r.expectRow("select current_setting('search_path') || v from changed", `"$user", public`+v)
			resume()
			writer.mustRun("rollback")
			r.expectRow("select current_setting('search_path') from txid_current()", `"$user", public`)
			r.mustRun("commit")
		}
	}
}

// TestResetOnConnWithStartupDefaults resets a setting on a follower connection that was opened with the client's
// startup parameters. The leader's connection has other defaults.
func TestResetOnConnWithStartupDefaults(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "select", nil)
	for _, reset := range []string{"reset search_path", "set local search_path to default", "reset all"} {
		r := p.dialRaw(t, map[string]string{"options": "-c search_path=tenant -c app.t=7"})
		startTxnOnFollower(t, p, r, query("select set_config('app.t', '5', true), null")) // this text selects such a connection
		r.mustRun(reset)
		r.expectRow("select current_setting('search_path') from txid_current()", "tenant")
		r.mustRun("commit")
	}
}

// TestResetTakesNoSnapshot resets search_path before the first query of a REPEATABLE READ transaction, which must see
// a commit between the two.
func TestResetTakesNoSnapshot(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create table changed as select 0 v", nil)
	r, writer := p.dialRaw(t, map[string]string{"options": "-c search_path=tenant,public"}), p.dialRaw(t, nil)
	for _, mode := range []string{"read only", "read write"} {
		for _, reset := range []string{"reset search_path", "reset all", "set local search_path to default"} {
			r.mustRun("begin isolation level repeatable read "+mode, reset)
			r.expectRow("select v from changed", writer.firstRow("update changed set v = v + 1 returning v"))
			r.mustRun("commit")
		}
	}
}

// TestResetAfterDefaultChanged resets a setting on a follower after its role has got another default. The session
// must keep the default of its login when the transaction moves.
func TestResetAfterDefaultChanged(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create role app login superuser; alter role app set search_path = blue", nil)
	r := p.dialRaw(t, map[string]string{"user": "app", "application_name": "old"})
	p.dialRaw(t, nil).mustRun("alter role app set search_path = green")
	eventually(t, "a follower connection with the new default", func() bool {
		value, onFollower := p.dialRaw(t, map[string]string{"user": "app"}).queryValueAndNode("show search_path")
		return value == "green" && onFollower
	})
	for _, reset := range []string{"reset search_path", "reset all"} {
		startTxnOnFollower(t, p, r, query(reset))
		r.expectRow("select current_setting('search_path') || pg_is_in_recovery() from txid_current()", "bluefalse")
	}
}

// TestReconnectGetsNewProcessID: short-lived clients rotate over a few server connections.
func TestReconnectGetsNewProcessID(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	var pids []uint32
	for i := range 30 {
		c := p.connect(t, "")
		pid := c.PgConn().PID()
		if i > 0 && pid == pids[i-1] {
			t.Errorf("client %d has the process id of the one before", i)
		}
		pids = append(pids, pid)
		_ = c.Close(t.Context())
		eventually(t, "the end of the session", func() bool { return p.server.Stat().Connected == 0 })
	}
	if slices.Sort(pids); len(slices.Compact(pids)) > 9 {
		t.Error("more than 9 server connections")
	}
}

// TestCredentialLost: a session ends with FATAL if a follower and the leader refuse its login.
// TestFollowerWithOtherRules is the control, where the leader accepts it.
func TestCredentialLost(t *testing.T) {
	t.Parallel()
	c := startSCRAMCluster(t, 1)
	p := startProxy(t, c, withMonitorPassword)
	p.awaitFollowers(t, 1)
	reader, _ := p.loginAs(t, "app", "first", "")
	awaitFollower(t, reader, "select from kept")
	mustExec(t, connectDirect(t, c.Leader()), "ALTER ROLE app PASSWORD 'second'")
	follower := connectDirect(t, c.Followers()[0])
	var err error
	eventually(t, "a failed read", func() bool {
		mustExec(t, follower, "select pg_terminate_backend(pid, 5000) from pg_stat_activity where usename = 'app'")
		_, err = reader.Exec(t.Context(), "select from kept")
		return err != nil
	})
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Severity != "FATAL" || e.Code != "28P01" || !reader.IsClosed() {
		t.Errorf("%v, closed: %v", err, reader.IsClosed())
	}
	writer, _ := p.loginAs(t, "app", "second", "")
	_, err = writer.Exec(t.Context(), "insert into kept values (1)")
	pgtest.Must(t, err)
}

// TestSettingsTrialKeepsUnnamedStatements checks that a login whose settings are tried on a pooled
// connection does not drop the unnamed statement that an idle session has there.
func TestSettingsTrialKeepsUnnamedStatements(t *testing.T) {
	t.Parallel()
	p := startSingleConnProxy(t)
	idle := p.dialRaw(t, nil)
	for i := range 4 {
		idle.sendBatch(parse("", holdLeaderConn))
		_ = p.dialRaw(t, map[string]string{"lock_timeout": strconv.Itoa(1000 + i)}).conn.Close()
		idle.expect(messageTurn(describeMsg('S', ""), sync), "ParameterDescription", "RowDescription", "ReadyForQuery I")
	}
}

// TestResetInFunction resets a startup setting in code that a statement calls.
func TestResetInFunction(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	bodies := []string{
		"set local search_path to other; set local search_path to default",
		"set local app.id = default",
		"set search_path = other; reset search_path",
		"set session app.id to default",
		"reset all",
		"perform set_config('timezone', null, false)",
		"set local app.id = ''; perform set_config('app.' || 'other', null, true)",
		"set local time zone local",
		"perform set_config('search_path', null, true)",
		"perform set_config('app.id', null::text, true)",
		"execute 'set local search_path to default'",
		"set local search_path to default; perform set_config('app.id', '', true)",
		"set local search_path to default; set local search_path to other",
	}
	var schema strings.Builder
	schema.WriteString("create function resets(name text) returns void language plpgsql as $$ begin execute format('reset %I', name); end $$;")
	for i, body := range bodies {
		fmt.Fprintf(&schema, `create function f%[1]d() returns int language plpgsql as $$ begin %[2]s; return 1; end $$;
			create view v%[1]d as select f%[1]d(); create table t%[1]d (v int);
			create function g%[1]d() returns trigger language plpgsql as 'begin perform public.f%[1]d(); return new; end';
			create trigger g before insert on t%[1]d for each row execute function g%[1]d();`, i, body)
	}
	c, p := startWithSchema(t, 1, schema.String(), nil)
	params := map[string]string{"options": "-c search_path=tenant -c app.id=7", "TimeZone": "Asia/Tokyo"}
	const show = "select current_setting('search_path') || ' ' || current_setting('app.id') || ' ' || current_setting('timezone')"
	r, control := p.dialRaw(t, params), dialRaw(t, c.Leader().Addr(), params)
	for i, body := range bodies {
		for _, call := range []string{"select public.f#()", "select 1; table public.v#", "insert into public.t# values (1)", "do $$ begin " + body + "; end $$"} {
			call = strings.ReplaceAll(call, "#", strconv.Itoa(i))
			for _, set := range []string{"select", "set search_path = mine; set app.id = 8; set timezone = 'Europe/Paris'"} {
				for _, sql := range []string{"begin", set, call, "commit", "reset all"} {
					r.mustRun(sql)
					control.mustRun(sql)
					if got, want := r.firstRow(show), control.firstRow(show); got != want {
						t.Errorf("%q, %q, %q: after %q got %q, want %q", body, set, call, sql, got, want)
					}
				}
			}
		}
	}
	r.mustRun("begin", "select public.resets('search_path'), public.resets('timezone')", "commit")
	r.expectRow(show, "tenant 7 Asia/Tokyo")
}

// TestProxyQueryTakesFreshSnapshot runs a command that takes no snapshot, but makes the proxy run a query that does. The
// transaction must see what was committed before that command.
func TestProxyQueryTakesFreshSnapshot(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create extension pg_trgm; create table changed as select 0 v", nil)
	writer := p.dialRaw(t, nil)
	for _, command := range []string{"show pg_trgm.similarity_threshold", "reset all", "reset work_mem; reset app.name"} {
		r := p.dialRaw(t, map[string]string{"options": "-c app.name=José"})
		eventually(t, "a transaction on the follower", func() bool {
			r.mustRun("rollback", beginRepeatable, "show timezone")
			return p.holdsFollowerConn(t)
		})
		resume := stopReplayFor(t, c.Followers()[0], time.Hour)
		v := writer.firstRow("update changed set v = v + 1 returning v")
		r.mustRun(command)
		resume()
		follower := dialRaw(t, c.Followers()[0].Addr(), nil)
		eventually(t, "the replay", func() bool { return follower.firstRow("table changed") == v })
		if got := r.firstRow("table changed"); got != v {
			t.Errorf("after %q got %s, want %s", command, got, v)
		}
		r.mustRun("commit")
	}
}

// TestResetOfCustomStartupSetting resets a custom startup setting in other ways than by a single command, also where the
// role has a default for it.
func TestResetOfCustomStartupSetting(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, `create role plain login; create role with_default login; alter role with_default set app.t = 'shared';
		create function resets() returns void language plpgsql as $$ begin set app.t = 'other'; reset app.t; end $$;
		create function sets(v text) returns text language sql as $$ select set_config('app.t', v, false) $$`, withOneConnection)
	const show = "select current_setting('app.t')"
	for _, user := range []string{"plain", "with_default"} {
		for _, statements := range [][]string{
			{"select pg_advisory_unlock_all(); close all; unlisten *; reset all"}, // asyncpg's pool
			{"reset all; reset role"},
			{"reset app.t; reset work_mem"},
			{"set app.t to default; set work_mem = '5MB'"},
			{"select resets()"},
			{"do $$ begin perform set_config('app.t', null, false); end $$"},
			{"begin", "select resets()", show, "commit"},
			{"begin", "reset app.t; reset work_mem", show, "commit"},
			{"begin", "reset app.t; commit"},
			{"begin", "reset all; set app.t = 'mine'", show, "commit"},
			{"begin", "set local app.t = 'mine'", "reset work_mem; reset lock_timeout", show, "commit"},
			{"begin", "reset all; set local app.t = 'mine'", show, "rollback"},
			{"reset all; set app.t = 'mine'"},
			{"reset work_mem; set app.t = ''"},
			{"reset work_mem; set app.t = 'shared'"},
			{"select sets('')"},
		} {
			params := map[string]string{"user": user, "options": "-c app.t=acme"}
			r, control := p.dialRaw(t, params), dialRaw(t, c.Leader().Addr(), params)
			for _, sql := range slices.Concat([]string{"set app.t = 'before'"}, statements, []string{show, show + " from txid_current()"}) {
				if got, want := r.exchange(query(sql)), control.exchange(query(sql)); !slices.Equal(got, want) {
					t.Errorf("%s, %s in %q:\ngot  %q\nwant %q", user, sql, statements, got, want)
				}
			}
			_, _ = r.conn.Close(), control.conn.Close()
		}
	}
}

// TestResetWithoutPrivileges runs RESET ALL among other statements, under a role that may not make a startup setting of a library.
func TestResetWithoutPrivileges(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create role limited", nil)
	r := p.dialRaw(t, map[string]string{"options": "-c plpgsql.variable_conflict=use_column -c app.t=acme -c search_path=acme"})
	r.mustRun("do 'begin end'", "set role limited", "unlisten *; reset all")
	r.expectRow("select concat_ws(' ', current_user, current_setting('app.t'), current_setting('search_path'))", "limited acme acme")
	if got := r.showVariable("pinned"); got != "" {
		t.Errorf("pinned for %q", got)
	}
}

// TestResetInFunctionAfterDDL calls a function that resets a custom startup setting, before the proxy has read its source.
func TestResetInFunctionAfterDDL(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create role app superuser login; alter role app set app.t = 'shared'", nil)
	for _, user := range []string{"postgres", "app"} {
		r := p.dialRaw(t, map[string]string{"user": user, "options": "-c app.t=acme"})
		p.dialRaw(t, nil).mustRun("create function by_" + user + "() returns void language plpgsql as 'begin reset app.t; end'")
		r.mustRun("select by_" + user + "()")
		eventually(t, "the catalog's reload", func() bool { return r.showVariable("pinned") == "" })
		r.expectRow("select current_setting('app.t')", "acme")
	}
}
