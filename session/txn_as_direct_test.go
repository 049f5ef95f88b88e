package session_test

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// These tests check that a transaction which is deferred or on a follower behaves as it would on the leader.

const tenantSchema = `create table members as select 'a' tenant; create table changed as select 0 v;
	create function listed() returns refcursor stable language plpgsql as 'declare c refcursor := ''c''; begin open c for table changed; return c; end';
	create function noted() returns int stable language plpgsql as 'begin raise notice ''ran''; return 1; end';
	create function sets() returns text stable language sql as 'select set_config(''app.t'', (table members), true)'`

// TestEachSnapshotIsChecked reads twice in a transaction on a follower whose replay stops in between. The control is level session.
func TestEachSnapshotIsChecked(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, tenantSchema, nil)
	r, writer, follower := p.dialRaw(t, nil), p.dialRaw(t, nil), c.Followers()[0]
	r.mustRun("set lsnproxy.staleness = '1B'")
	for level, fresh := range map[string]bool{"auto": true, "strong": true, "service": true, "bounded": true, "session": false} {
		r.mustRun("set lsnproxy.consistency = " + level)
		startTxnOnFollower(t, p, r, query("set local app.t = 'a'"))
		old := r.firstRow("table changed")
		pgtest.Must(t, follower.PauseReplay(t.Context()))
		writer.mustRun("update changed set v = v + 1")
		if got := r.firstRow("table changed"); (got != old) != fresh {
			t.Errorf("%s: %s, and %s after the update", level, old, got)
		}
		r.mustRun("commit")
		pgtest.Must(t, follower.ResumeReplay(t.Context()))
	}
}

func TestMovedTxnKeepsComputedSettings(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, tenantSchema, nil)
	r, direct := p.dialRaw(t, nil), dialRaw(t, c.Leader().Addr(), nil)
	const computed, show = "select set_config('app.t', (table members), true)", "select current_setting('app.t') || pg_is_in_recovery()"
	const odd = `'é'' \'`
	for name, first := range map[string]turn{"Query": query(computed), "portal": extended(computed)} {
		direct.mustRun("update members set tenant = " + odd)
		startTxnOnFollower(t, p, r, first)
		r.mustRun("savepoint s", "select set_config('app.t', 'inner' || (table members), true)")
		direct.mustRun("update members set tenant = 'b'")
		if got := r.firstRow(show); got != `inneré' \false` {
			t.Errorf("%s: %s in the savepoint", name, got)
		}
		r.mustRun("rollback to s")
		r.expectRow(show, `é' \false`)
		r.mustRun("commit")
		r.expectRow(show, "false")
	}
	// The proxy cannot record these, so they take the transaction to the leader first.
	for _, sql := range []string{"select sets()", "select set_config('app.' || 't', (table members), true)", "select set_config('app.t', (table members), false)"} {
		direct.mustRun("update members set tenant = 'a'")
		startTxnOnFollower(t, p, r, query("set local app.u = 'a'"))
		r.mustRun(sql)
		direct.mustRun("update members set tenant = 'b'")
		r.expectRow(show, "afalse")
	}
}

func TestStartTimeNeverChangesSilently(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, tenantSchema, nil)
	r, writer := p.dialRaw(t, nil), p.dialRaw(t, nil)
	startTxnOnFollower(t, p, r, query("select now()"))
	start := r.firstRow("select now()")
	resume := stopReplayFor(t, c.Followers()[0], 1500*time.Millisecond) // longer than other reads wait before they move
	writer.mustRun("update changed set v = 1")
	r.expectRow("select now() || ' ' || v from changed", start+" 1")
	resume()

	r.mustRun("select 1; select 2", "set local role none")
	r.runConversation([]turn{messageTurn(parse("", "set local app.x = 1"), bind("", ""), execute("", 0), parse("", "select 1"), bind("", ""), execute("", 0), sync)})
	r.expectRow("select now()", start)

	expectWarning := func(sql string, want bool) {
		t.Helper()
		response := strings.Join(r.runConversation([]turn{query(sql)}), " ")
		if warned := strings.Contains(response, "start time of the transaction has changed"); warned != want || strings.Contains(response, "ErrorResponse") {
			t.Errorf("%s: %s", sql, response)
		}
	}
	expectWarning("select now(), pg_advisory_xact_lock(1)", true)
	expectWarning("select now()", false)

	startTxnOnFollower(t, p, r, query("select now()"))
	r.mustRun("savepoint s")
	r.expectErrorAndStatus(query("select 1/0"), "22012", "E")
	expectWarning("rollback to s; select now()", true)

	startTxnOnFollower(t, p, r, query("select now()"))
	defer stopReplayFor(t, c.Followers()[0], time.Hour)()
	writer.mustRun("update changed set v = 2")
	r.expectRow("select v from changed", "2")
	expectWarning("select 'today'", false)
	expectWarning("select now()", true)
	r.mustRun("commit and chain")
	expectWarning("select now()", false)
}

// A request can complete a savepoint command and then fail. A move must not restore the savepoints as they were before it.
func TestSavepointCommandBeforeError(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, tenantSchema, nil)
	r := p.dialRaw(t, nil)
	startTxnOnFollower(t, p, r, query("set local app.t = 'a'"))
	r.mustRun("savepoint s", "set local app.t = 'b'", "savepoint s")
	r.exchange(messageTurn(parse("", "release s"), bind("", ""), execute("", 0), describeMsg('S', "missing"), sync))
	r.mustRun("rollback to s")
	r.expectRow("select current_setting('app.t') from pg_stat_get_backend_idset() limit 1", "a")
}

// An error resets the modes of a transaction before AND CHAIN copies them.
func TestChainAfterErrorInString(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, tenantSchema, nil)
	r, begin := p.dialRaw(t, nil), "begin isolation level repeatable read read only"
	eventually(t, "a transaction on the follower", func() bool {
		r.mustRun("rollback", begin, "table changed")
		return p.holdsFollowerConn(t)
	})
	direct := dialRaw(t, c.Leader().Addr(), nil)
	direct.mustRun(begin, "table changed")
	turns := []turn{query("select 1; select 1/0"), query("rollback and chain"), query("show transaction_isolation"), query("update changed set v = v"), query("rollback")}
	if got, want := r.runConversation(turns), direct.runConversation(turns); !slices.Equal(got, want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
}

func TestBoundedTxnReadsUnchangedTableBesideCursor(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, tenantSchema, nil)
	r, writer := p.dialRaw(t, nil), p.dialRaw(t, nil)
	r.mustRun("set lsnproxy.consistency = bounded", "set lsnproxy.staleness = '300ms'")
	startTxnOnFollower(t, p, r, query("declare c cursor for select 1"))
	defer stopReplayFor(t, c.Followers()[0], time.Hour)()
	writer.mustRun("update changed set v = 1", "select pg_sleep(0.4)")
	r.expectRow("select count(*) > 0 from members", "t")
}

// TestMoveDoesNotRepeatRead prepares a write after a read that announces each run. Its finished portal must still be there.
func TestMoveDoesNotRepeatRead(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, tenantSchema+"; alter database postgres set log_min_messages = notice", nil)
	turns := []turn{
		query("begin"), extended("select noted(), v, v from changed where v <> $1; -- the end", "9"),
		messageTurn(parse("w", "insert into changed values ($1)"), sync),
		messageTurn(describeMsg('P', ""), execute("", 0), sync), query("rollback"),
	}
	countRuns := func() (n int) {
		for _, node := range c.Nodes() {
			log, err := os.ReadFile(node.LogFile())
			pgtest.Must(t, err)
			n += strings.Count(string(log), "NOTICE:  ran")
		}
		return n
	}
	want := dialRaw(t, c.Leader().Addr(), nil).runConversation(turns)
	direct := countRuns()
	if got := p.dialRaw(t, nil).runConversation(turns); !slices.Equal(got, want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
	if proxied := countRuns() - direct; direct != 1 || proxied != 1 {
		t.Errorf("the read ran %d times directly, and %d times through the proxy", direct, proxied)
	}
}

func TestDeferredTxnShowsItsModesAndKeepsCursors(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, tenantSchema, nil)
	r, direct := p.dialRaw(t, nil), dialRaw(t, c.Leader().Addr(), nil)
	for _, begin := range []string{"begin isolation level read uncommitted", "begin deferrable", "begin read only, deferrable"} {
		for _, sql := range []string{"show transaction isolation level", "select current_setting('transaction_deferrable')", "select listed()"} {
			turns := []turn{query(begin), query(sql), query("fetch all from c"), query("rollback")}
			if got, want := r.runConversation(turns), direct.runConversation(turns); !slices.Equal(got, want) {
				t.Errorf("%s; %s:\ngot  %q\nwant %q", begin, sql, got, want)
			}
		}
	}
}

func TestTxnHasLeadersDefaultIsolation(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, tenantSchema, func(s *settings) { s.pool.Size = 1 })
	holder := p.dialRaw(t, nil)
	for _, poolFull := range []bool{false, true} {
		if poolFull {
			holder.mustRun("begin", holdLeaderConn)
		}
		for _, levels := range [][2]string{{"repeatable read", "read committed"}, {"read committed", "repeatable read"}} {
			pgtest.Must(t, c.Leader().Set(t.Context(), "default_transaction_isolation", levels[0]))
			pgtest.Must(t, c.Followers()[0].Set(t.Context(), "default_transaction_isolation", levels[1]))
			for _, optimistic := range []string{"on", "off"} {
				r := p.dialRaw(t, map[string]string{"options": "-c lsnproxy.optimistic=" + optimistic})
				eventually(t, "the leader's level, "+levels[0]+", on the follower", func() bool {
					defer r.mustRun("rollback")
					r.mustRun(beginCommitted)
					return r.firstRow("show transaction_isolation") == levels[0] && p.holdsFollowerConn(t)
				})
			}
		}
	}
}

func TestSnapshotOfFollowerCanBeImported(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 2, tenantSchema, nil)
	exporter, writer := p.dialRaw(t, nil), p.dialRaw(t, nil)
	eventually(t, "a transaction on a follower", func() bool {
		exporter.mustRun("rollback", beginRepeatable)
		_, onFollower := exporter.queryValueAndNode("table changed")
		return onFollower
	})
	imports := "set transaction snapshot '" + exporter.firstRow("select pg_export_snapshot()") + "'"
	for _, follower := range c.Followers() { // other transactions would now begin on the leader
		pgtest.Must(t, follower.PauseReplay(t.Context()))
	}
	writer.mustRun("update changed set v = 1")
	for _, request := range []turn{query(imports), extended(imports)} {
		worker := p.dialRaw(t, nil)
		worker.mustRun(beginRepeatable)
		worker.exchange(request)
		worker.expectRow("table changed", "0")
		worker.mustRun("commit")
		worker.expectRow("table changed", "1")
	}
	writer.mustRun("begin isolation level repeatable read")
	writer.expectErrorAndStatus(query(imports), "22023", "E")
	exporter.mustRun("commit")
	writer.mustRun("rollback", beginRepeatable)
	if got := writer.runAll(imports); !strings.Contains(got, "ErrorResponse") || strings.Contains(got, "follower") {
		t.Errorf("after the exporter has ended: %s", got)
	}
}

func TestServerTimeoutsEndDeferredTxn(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, tenantSchema+"; create role hasty login; alter role hasty set idle_in_transaction_session_timeout = '1s'", nil)
	expectEnd := func(r *rawClient, code string) {
		t.Helper()
		if got := r.until("ErrorResponse"); !strings.HasPrefix(got[len(got)-1], "ErrorResponse "+code) {
			t.Errorf("%q, want %s", got, code)
		}
	}
	outside, inside := p.dialRaw(t, map[string]string{"user": "hasty"}), p.dialRaw(t, map[string]string{"user": "hasty"})
	inside.mustRun("begin")
	expectEnd(inside, "25P03")
	outside.expectRow("select 1", "1")

	if dialRaw(t, c.Leader().Addr(), nil).firstRow("select count(*) from pg_settings where name = 'transaction_timeout'") == "0" {
		return // before PostgreSQL 17
	}
	// Each of the last two sleeps is within the limit, but their transaction is not.
	for _, statements := range [][]string{{}, {"select pg_sleep(60)"}, {"select pg_sleep(2)", "select pg_current_xact_id(), pg_sleep(3)", "commit"}} {
		r := p.dialRaw(t, map[string]string{"options": "-c transaction_timeout=4s"})
		r.mustRun("begin")
		for _, sql := range statements {
			r.SendQuery(&pgproto3.Query{String: sql})
		}
		r.flush()
		expectEnd(r, "25P04")
	}
}

// A request can close a portal and then fail. A move must not open the portal again. It must open one whose Close or CLOSE
// has failed or was skipped.
func TestPortalClosedBeforeError(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, tenantSchema, nil)
	r, fails := p.dialRaw(t, nil), describeMsg('S', "missing")
	for _, x := range []struct {
		request turn
		want    string
	}{
		{messageTurn(closeMsg('P', "a"), fails, closeMsg('P', "b"), sync), "b"},
		{messageTurn(fails, parse("", "close all"), bind("", ""), execute("", 0), sync), "a b"},
		{messageTurn(parse("", "close all"), bind("", ""), execute("", 0), fails, sync), "none"},
		{query("close missing"), "a b"},
	} {
		startTxnOnFollower(t, p, r, messageTurn(parse("", "select 1"), bind("a", ""), execute("a", 0), bind("b", ""), execute("b", 0), sync))
		r.mustRun("savepoint s")
		r.exchange(x.request)
		r.mustRun("rollback to s", "select pg_advisory_xact_lock(1)")
		r.expectRow("select coalesce(string_agg(name, ' ' order by name), 'none') from pg_cursors", x.want)
	}
}

// A text that the proxy cannot scan may change the transaction's modes, but not if the server has rejected it.
func TestUnreadableTextKeepsTxnMovable(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, tenantSchema, nil)
	r := p.dialRaw(t, nil)
	startTxnOnFollower(t, p, r, query("set local app.t = 'a'"))
	r.mustRun("savepoint s")
	r.expectErrorAndStatus(query("select 'x"), "42601", "E")
	r.mustRun("rollback to s")
	r.expectRow("select current_setting('app.t') || pg_advisory_xact_lock(1)::text", "a")
}
