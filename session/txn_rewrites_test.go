package session_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// rewriteFixture has a client of the proxy, and a direct connection for migrations that bypass it.
type rewriteFixture struct {
	*testing.T
	p           *proxy
	app, direct *rawClient
}

func startRewriteFixture(t *testing.T, change func(*settings)) *rewriteFixture {
	c, p := startWithSchema(t, 1, `create table prices (n int); create table other (n int); create table log (n int);
		create view price_list as table prices;
		create table parts (n int) partition by list (n); create table part partition of parts default;
		create function total() returns bigint stable language sql as 'select sum(n) from prices'`, change)
	return &rewriteFixture{t, p, p.dialRaw(t, nil), dialRaw(t, c.Leader().Addr(), nil)}
}

// beginAndRead leaves the client in a transaction that has run the read and keeps no lock.
func (f *rewriteFixture) beginAndRead(begin, read string) {
	f.direct.mustRun("delete from prices; insert into prices values (5)")
	eventually(f, "an optimistic read on the follower", func() bool {
		f.p.awaitRelationMap(f, "postgres")
		f.app.mustRun("rollback", begin)
		_, onFollower := f.app.queryValueAndNode(read)
		return onFollower && !f.p.holdsFollowerConn(f.T)
	})
}

// finish runs statements until one fails, and returns its SQLSTATE and the transaction status.
func (f *rewriteFixture) finish(statements ...string) string {
	for _, sql := range statements {
		got := f.app.runAll(sql)
		if _, rest, failed := strings.Cut(got, "ErrorResponse "); failed {
			return rest[:5] + " " + got[len(got)-1:]
		}
	}
	return "ok"
}

func TestRewriteFailsOptimisticTxn(t *testing.T) {
	t.Parallel()
	f := startRewriteFixture(t, nil)
	for _, c := range []struct {
		read, migration string
		conflict        bool
	}{
		{"table prices", "alter table prices alter n type int using n * 100", true},
		{"table prices", "truncate prices", true},
		{"table prices", "vacuum full prices", true},
		{"table prices", "begin; savepoint s; lock prices; release s; update prices set n = 0; commit", true},
		{"table price_list", "truncate prices", true},
		{"select count(*) from parts", "truncate part", true},
		{"table prices", "update prices set n = 6", false},
		{"table prices", "alter table prices add unique (n), add note text; alter table prices drop note, drop constraint prices_n_key", false},
		{"table other", "create table copy as select 1 n; alter table other rename to former; alter table copy rename to other", true},
		{"table prices", "truncate other", false},
		{"table prices", "begin; truncate prices; rollback", false},
		{"table prices", "begin; lock prices; insert into other values (1); commit", false},
		{"table prices", "begin; alter table prices add note text default 'x'; create index i on prices (n); commit", false},
		{"table prices", "begin; alter table prices drop note; drop index i; commit", false},
	} {
		if strings.Contains(c.migration, " type ") { // the view would prevent it
			f.direct.mustRun("drop view price_list")
		}
		f.beginAndRead("begin", c.read)
		f.app.mustRun("insert into log values (1)")
		f.direct.mustRun(c.migration)
		want, rows := "ok", "1"
		if c.conflict {
			want, rows = "40001 I", "0"
		}
		if got := f.finish("commit"); got != want {
			t.Errorf("%s, then %s: %s, want %s", c.read, c.migration, got, want)
		}
		f.direct.expectRow("with gone as (delete from log returning 1) select count(*) from gone", rows)
		f.direct.mustRun("create or replace view price_list as select n from prices")
	}

	// A rewrite before the read, and one by the transaction itself, are no conflicts. Nor does one outlast its transaction.
	for _, statements := range [][]string{
		{"truncate prices", "begin", "table prices", "insert into prices values (1)", "commit"},
		{"begin", "table prices", "truncate prices", "commit and chain", "insert into prices values (1)", "commit"},
		{"begin", "table prices", "truncate prices", "commit; begin", "insert into prices values (1)", "commit"},
	} {
		if got := f.finish(statements...); got != "ok" {
			t.Errorf("%q: %s", statements, got)
		}
	}
}

// TestRewriteThatTheWriteWaitsFor lets the migration commit only after the transaction's write has been sent.
func TestRewriteThatTheWriteWaitsFor(t *testing.T) {
	t.Parallel()
	f := startRewriteFixture(t, nil)
	f.beginAndRead("begin", "table prices")
	f.direct.mustRun("begin", "lock prices", "update prices set n = n * 100")
	f.app.SendQuery(&pgproto3.Query{String: "update prices set n = 6"})
	f.app.flush()
	eventually(t, "the write waits", func() bool { return f.direct.firstRow("select count(*) from pg_locks where not granted") == "1" })
	f.direct.mustRun("commit")
	f.app.untilReady()
	if got := f.finish("commit"); got != "40001 I" {
		t.Errorf("the commit gives %s", got)
	}
	f.direct.expectRow("table prices", "500")
}

// TestRewriteBesideUnknownTables checks that a read through a function fails for any rewrite, but not time and again.
func TestRewriteBesideUnknownTables(t *testing.T) {
	t.Parallel()
	f := startRewriteFixture(t, nil)
	f.beginAndRead("begin", "select total()")
	f.direct.mustRun("truncate other")
	if got := f.finish("insert into log values (1)", "commit"); !strings.HasPrefix(got, "40001") {
		t.Errorf("the first transaction gives %s", got)
	}
	f.app.mustRun("rollback", "begin", "select total()")
	f.direct.mustRun("truncate other")
	f.direct.expectRow("select count(*) from pg_locks where relation = 'prices'::regclass", "1")
	if got := f.finish("insert into log values (1)", "commit"); got != "ok" {
		t.Errorf("the second transaction gives %s", got)
	}
}

func TestRewriteIsMissedWithoutStream(t *testing.T) {
	t.Parallel()
	f := startRewriteFixture(t, withoutWALStream)
	f.beginAndRead("begin", "table prices")
	f.direct.mustRun("truncate prices")
	if got := f.finish("insert into log values (1)", "commit"); got != "ok" {
		t.Errorf("the commit gives %s", got)
	}
}

// TestFailedCommitIsRollback leaves session state in a transaction whose COMMIT fails. A direct connection that rolls back is the control.
func TestFailedCommitIsRollback(t *testing.T) {
	t.Parallel()
	f := startRewriteFixture(t, nil)
	state := query(`select count(*), current_setting('timezone'), coalesce(current_setting('app.x', true), ''), current_setting('work_mem'),
		(select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()), array(select pg_listening_channels()),
		array(select name from pg_prepared_statements where from_sql), array(select name from pg_cursors where is_holdable) from log`)
	for i, sql := range []string{
		"select pg_advisory_lock(1)", "set timezone = 'Asia/Tokyo'", "select set_config('app.x', '1', false)", "set work_mem = '9MB'; listen x",
		"prepare x as select 1", "declare x cursor with hold for select 1", "do 'begin execute ''set work_mem = 999''; end'",
	} {
		f.direct.mustRun("begin", sql, "rollback")
		want := f.direct.runConversation([]turn{state, query("discard all")})
		f.beginAndRead("begin", "table prices")
		f.app.mustRun("insert into log values (1)", sql)
		f.direct.mustRun("truncate prices")
		f.app.expectErrorAndStatus([]turn{query("commit"), extended("commit"), query("commit; begin")}[i%3], "40001", "I")
		if got := f.app.runConversation([]turn{state, query("discard all")}); !slices.Equal(got, want) {
			t.Errorf("%s:\ngot  %q\nwant %q", sql, got, want)
		}
	}
}

// A ROLLBACK needs no check for rewrites, but only if it is executed.
func TestUnexecutedRollbackDoesNotSkipTheCheck(t *testing.T) {
	t.Parallel()
	f := startRewriteFixture(t, nil)
	for portal, want := range map[string]string{"commit": "ErrorResponse 40001", "rollback": "CommandComplete ROLLBACK"} {
		f.beginAndRead("begin", "table prices")
		f.app.mustRun("insert into log values (1)")
		f.direct.mustRun("truncate prices")
		request := []pgproto3.FrontendMessage{parse("", "rollback"), bind("rollback", "")}
		if portal == "commit" {
			request = append(request, parse("", "commit"), bind("commit", ""))
		}
		if got := strings.Join(f.app.sendBatch(append(request, execute(portal, 0))...), " "); !strings.Contains(got, want) {
			t.Errorf("%s: %s", portal, got)
		}
	}
}

// A savepoint command needs no check either, but what follows it in the request does. pg8000 sends a Flush before every Execute.
func TestRewriteCheckOfRequestInParts(t *testing.T) {
	t.Parallel()
	f := startRewriteFixture(t, nil)
	type messages = []pgproto3.FrontendMessage
	run := func(sql string) messages { return messages{parse("", sql), bind("", ""), execute("", 0)} }
	flush := messages{&pgproto3.Flush{}}
	for _, c := range []struct {
		earlier, request messages
		want             string
	}{
		{nil, append(run("savepoint s")[:2], execute("", 1)), "CommandComplete SAVEPOINT"},
		{nil, slices.Concat(run("savepoint s"), flush, run("commit")), "ErrorResponse 40001"},
		{messages{parse("", "commit"), bind("p", "")}, append(run("savepoint s"), execute("p", 0)), "ErrorResponse 40001"},
		{nil, slices.Concat(run("rollback")[:2], flush, run("rollback")[2:], flush), "CommandComplete ROLLBACK"},
	} {
		f.beginAndRead("begin", "table prices")
		f.app.mustRun("insert into log values (1)")
		f.app.sendBatch(c.earlier...)
		f.direct.mustRun("truncate prices")
		if got := strings.Join(f.app.sendBatch(c.request...), " "); !strings.Contains(got, c.want) {
			t.Errorf("got %s, want %s", got, c.want)
		}
	}
}
