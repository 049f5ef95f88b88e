package session_test

import (
	"context"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// showVariable returns the value of the proxy variable lsnproxy.<name>.
func (r *rawClient) showVariable(name string) string {
	r.t.Helper()
	got := r.exchange(query("show lsnproxy." + name))
	if len(got) != 4 {
		r.t.Fatalf("show lsnproxy.%s: %q", name, got)
	}
	return strings.TrimPrefix(got[1], "DataRow ")
}

// startSingleConnProxy starts a proxy whose sessions share one connection to each node.
func startSingleConnProxy(t *testing.T) *proxy {
	t.Helper()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 1 })
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	return p
}

// TestPinsAndReleases creates server session state and removes it again. The session must be pinned
// only in between, and other sessions must get a clean connection before and after.
func TestPinsAndReleases(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	connectDirect(t, sharedCluster(t).Leader()) // checks that the leader is up
	for name, c := range map[string]struct{ begin, pinned, end string }{
		"listen":              {"listen pins_a", "listen", "unlisten *"},
		"listen one by one":   {"listen pins_a; listen pins_b", "listen", "unlisten pins_a; unlisten pins_b"},
		"table":               {"create temp table pins_t(i int)", "temporary object", "drop table pins_t"},
		"table discarded":     {"select 1 as i into temp pins_t", "temporary object", "discard temp"},
		"function":            {"create function pg_temp.f() returns int language sql as 'select 1'", "temporary object", "drop function pg_temp.f()"},
		"type":                {"create type pg_temp.e as enum ('a')", "temporary object", "drop type pg_temp.e"},
		"lock":                {"select pg_advisory_lock(4711)", "advisory lock", "select pg_advisory_unlock(4711)"},
		"lock tried":          {"select pg_try_advisory_lock_shared(4711)", "advisory lock", "select pg_advisory_unlock_all()"},
		"lock under an error": {"select pg_advisory_lock(4711), 1 / (select 0)", "advisory lock", "select pg_advisory_unlock_all()"},
		"cursor":              {"declare pins_c binary cursor with hold for select 1", "cursor with hold", "close pins_c"},
		"prepared":            {"prepare pins_p as select 1", "prepared statement", "deallocate pins_p"},
		"several": {
			"listen pins_a; create temp table pins_t(i int)", "listen, temporary object",
			"do 'begin unlisten *; drop table pins_t; end'",
		},
		"block":           {"do 'begin perform pg_advisory_lock(4711); end'", "advisory lock", "do 'begin perform pg_advisory_unlock(4711); end'"},
		"library":         {"load 'auto_explain'", "library", "discard all"},
		"rule in a query": {"with u as (update pg_settings set setting = '5MB' where name = 'work_mem') select 1", "setting", "discard all"},
		"all":             {"listen pins_a; prepare pins_p as select 1", "prepared statement, listen", "discard all"},
		"transaction":     {"begin; create temp table pins_t(i int); commit", "temporary object", "begin; drop table pins_t; commit"},
	} {
		t.Run(name, func(t *testing.T) {
			p := startSingleConnProxy(t)
			one, two := p.dialRaw(t, nil), p.dialRaw(t, nil)
			two.expect(query("select 1 from pg_class where false for update"), "RowDescription", "CommandComplete SELECT 0", "ReadyForQuery I")
			one.exchange(query(c.begin))
			if got := one.showVariable("pinned"); got != c.pinned {
				t.Errorf("pinned by %q, want %q", got, c.pinned)
			}
			if n := p.server.Stat().Pinned; n != 1 {
				t.Errorf("%d sessions are pinned", n)
			}
			one.exchange(query(c.end))
			two.expect(query("select "+leftoverStateCount), "RowDescription", "DataRow 0", "CommandComplete SELECT 1", "ReadyForQuery I")
			if got := one.showVariable("pinned"); got != "" {
				t.Errorf("still pinned by %q", got)
			}
			st := p.server.Stat()
			delete(st.Pins, "definitions") // SELECT INTO and DROP pin briefly, because they may change the catalog
			if st.Pinned != 0 || len(st.Pins) != strings.Count(c.pinned, ",")+1 {
				t.Errorf("counted %d, %v", st.Pinned, st.Pins)
			}
		})
	}
}

// leftoverStateCount is an SQL expression that counts the session state left on a connection.
const leftoverStateCount = `(select count(*) from pg_listening_channels())
	+ (select count(*) from pg_class where relnamespace = pg_my_temp_schema())
	+ (select count(*) from pg_locks where locktype = 'advisory')
	+ (select count(*) from pg_cursors where is_holdable)`

// TestNoPinWithoutSessionState checks that statements which were rolled back, failed, or were only
// prepared do not pin the session.
func TestNoPinWithoutSessionState(t *testing.T) {
	t.Parallel()
	p := startSingleConnProxy(t)
	one, two := p.dialRaw(t, nil), p.dialRaw(t, nil)
	for _, turns := range [][]turn{
		{query("begin"), query("create temp table pins_t(i int)"), query("rollback")},
		{query("begin; create temp table pins_t(i int); select 1/0"), query("rollback")},
		{query("begin"), query("savepoint a"), query("create temp table pins_t(i int)"), query("rollback to a"), query("commit")},
		{query("begin"), query("listen x"), query("rollback")},
		{query("begin"), query("declare c cursor with hold for select 1"), query("rollback")},
		{query("begin"), query("declare c cursor with hold for select 1"), query("close c"), query("commit")},
		{query("create temp table pins_t(i int, i int)")},
		{query("load 'no such library'")},
		{query("prepare p as select * from nowhere")},
		{query("select pg_try_advisory_lock(1) where false")},
		{query("begin"), query("create temp table pins_t(i int)"), query("drop table pins_t"), query("commit")},
		{query("do 'begin create temp table pins_t(i int); drop table pins_t; end'")},
		{messageTurn(parse("l", "listen x"), describeMsg('S', "l"), sync)},
		{query("select setting from pg_settings where name = 'max_index_keys'")}, // only an UPDATE of the view sets anything
		{query("select version(), current_setting('work_mem'), count(*) from pg_catalog.pg_settings")},
	} {
		for _, turn := range turns {
			one.exchange(turn)
		}
		two.expect(query("select "+leftoverStateCount), "RowDescription", "DataRow 0", "CommandComplete SELECT 1", "ReadyForQuery I")
		if got := one.showVariable("pinned"); got != "" {
			t.Errorf("pinned by %q", got)
		}
	}
}

// TestPinnedConnectionIsNotShared checks that a session's temporary table is invisible to other
// sessions, and that reads of it stay on the pinned connection.
func TestPinnedConnectionIsNotShared(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 3 })
	p.awaitFollowers(t, 2)
	createTable(t, "pins_shadowed")
	one, two, three := p.dialRaw(t, nil), p.dialRaw(t, nil), p.dialRaw(t, nil)
	one.exchange(query("create temp table pins_shadowed as select 1 as a"))
	two.exchange(query("create temp table pins_shadowed as select 2 as a"))
	for range 3 {
		one.expect(query("select a from pins_shadowed"), "RowDescription", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I")
		two.expect(query("select a from pins_shadowed"), "RowDescription", "DataRow 2", "CommandComplete SELECT 1", "ReadyForQuery I")
		three.expect(query("select a from pins_shadowed"), "RowDescription", "CommandComplete SELECT 0", "ReadyForQuery I")
	}
}

// TestFunctionCallThatLocks checks that an advisory lock taken by a FunctionCall message pins the
// session.
func TestFunctionCallThatLocks(t *testing.T) {
	t.Parallel()
	p := startSingleConnProxy(t)
	one, two := p.dialRaw(t, nil), p.dialRaw(t, nil)
	call := func(oid byte) turn { // pg_advisory_lock(int8) is 2880, pg_advisory_unlock(int8) is 2884
		return rawTurn([]byte{'F', 0, 0, 0, 28, 0, 0, 11, oid, 0, 1, 0, 1, 0, 1, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 1, 0, 1})
	}
	one.expect(call(0x40), `FunctionCallResponse ""`, "ReadyForQuery I")
	if got := one.showVariable("pinned"); got != "advisory lock" {
		t.Errorf("pinned by %q", got)
	}
	one.expect(call(0x44), `FunctionCallResponse "\x01"`, "ReadyForQuery I")
	two.expect(query("select "+leftoverStateCount), "RowDescription", "DataRow 0", "CommandComplete SELECT 1", "ReadyForQuery I")
}

// TestFunctionNotKnownYet checks that the proxy detects session state created by a function that
// was just defined over a direct connection.
func TestFunctionNotKnownYet(t *testing.T) {
	p := startProxy(t, sharedCluster(t), func(s *settings) { withOneConnection(s); withoutWALStream(s) }) // the stream would report the function
	p.awaitFollowers(t, 2)
	one, two := p.dialRaw(t, nil), p.dialRaw(t, nil)
	p.awaitRead(t, one)
	maker := connectDirect(t, sharedCluster(t).Nodes()[0])
	mustExec(t, maker, "create or replace function pins_new() returns int language plpgsql as "+
		"'begin perform pg_advisory_lock(4712); execute ''create temp table pins_made(i int)''; return 1; end'")
	t.Cleanup(func() { _, _ = maker.Exec(context.Background(), "drop function pins_new()") })
	one.expect(query("select pins_new()"), "RowDescription", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I")
	eventually(t, "the catalog with the function", func() bool { return one.showVariable("pinned") != "definitions" })
	if got := one.showVariable("pinned"); got != "temporary object, advisory lock" {
		t.Errorf("pinned by %q", got)
	}
	one.exchange(query("discard all"))
	two.expect(query("select "+leftoverStateCount), "RowDescription", "DataRow 0", "CommandComplete SELECT 1", "ReadyForQuery I")
}

// TestStateFromCodeThatCopyRuns copies tables that have code that takes an advisory lock. The session must
// be pinned exactly if a direct connection holds the lock afterwards.
func TestStateFromCodeThatCopyRuns(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `create function locks() returns int language sql as 'select 1 from pg_advisory_lock_shared(1)';
		create function fire() returns trigger language plpgsql as 'begin perform locks(); return new; end';
		create table plain (v int); create table "Triggered" (v int); create table "binary" (v int check (locks() = 1));
		create trigger t before insert on "Triggered" for each row execute function fire();
		create table parent (v int) partition by list (v); create table part partition of parent default;
		create trigger t after insert on part for each row execute function fire();
		create table defaulted (v int, w int default locks());
		create domain checked as int check (locks() = 1); create table typed (v checked)`, nil)
	const locks = "select count(*) from pg_locks where locktype = 'advisory'"
	r, control := p.dialRaw(t, nil), dialRaw(t, c.Leader().Addr(), nil)
	for _, sql := range []string{
		`copy "Triggered" from stdin`, `copy public."Triggered" (v) from stdin with (format csv)`, `copy "Triggered" from program 'echo 1'`,
		`copy "binary" from stdin`, "copy parent from stdin", "copy defaulted (v) from stdin", "copy typed from stdin",
		"copy plain from stdin where locks() = 1", "copy plain (v) from stdin with (format csv, force_null (v)) where v = (locks())",
		`copy (insert into "Triggered" values (1) returning v) to '/dev/null'`,
		"copy plain from stdin where v = 1", `copy "Triggered" to stdout`, `copy "Triggered" to '/dev/null'`, "copy typed (v) to stdout",
	} {
		request := query(sql)
		if strings.Contains(sql, "stdin") {
			request = messageTurn(&pgproto3.Query{String: sql}, &pgproto3.CopyData{Data: []byte("1\n")}, &pgproto3.CopyDone{})
		}
		run := func(client *rawClient) {
			if got := strings.Join(client.exchange(request), "; "); strings.Contains(got, "ErrorResponse") {
				t.Fatalf("%s: %s", sql, got)
			}
		}
		run(control)
		want := control.firstRow(locks) == "1"
		control.mustRun("discard all")
		run(r)
		if got := r.showVariable("pinned"); strings.Contains(got, "advisory lock") != want {
			t.Errorf("%s: pinned for %q, but a direct connection holds the lock: %v", sql, got, want)
		}
		r.mustRun("discard all")
	}
}
