package session_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// These tests check when a transaction on a follower waits, for replay or for a connection to the leader.

// TestParseInFollowerTxnDoesNotWaitForLeader prepares a statement on a lagging follower, while reads that
// may belong to the same thread hold their whole share of the leader's pool.
func TestParseInFollowerTxnDoesNotWaitForLeader(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", func(s *settings) { s.pool.Size = 2 })
	writer := p.connect(t, "")
	for _, hint := range []string{"", "/* lsnproxy: consistency=strong */"} {
		r, holder := p.dialRaw(t, nil), p.dialRaw(t, nil)
		eventually(t, "a transaction on the follower", func() bool { r.mustRun("rollback", beginRepeatable); return p.holdsFollowerConn(t) })
		pgtest.Must(t, c.Followers()[0].SetApplyDelay(t.Context(), time.Hour))
		mustExec(t, writer, "update changed set v = v + 1")
		holder.mustRun(beginRepeatable)
		want := holder.firstRow("table changed")
		resume := stopReplayFor(t, c.Followers()[0], time.Second)
		if got := r.exchange(messageTurn(parse("s", hint+"table changed"), sync)); got[0] != "ParseComplete" {
			t.Errorf("%q", got)
		}
		resume()
		holder.mustRun("commit")
		if got := r.exchange(messageTurn(bind("", "s"), execute("", 0), sync)); !slices.Contains(got, "DataRow "+want) {
			t.Errorf("%q, want %s", got, want)
		}
		r.mustRun("commit")
	}
}

// TestTxnDoesNotWaitForReplayThatItBlocks reads in a transaction whose finished portal blocks the follower's replay, while
// reads that may belong to the same thread hold their whole share of the leader's pool.
func TestTxnDoesNotWaitForReplayThatItBlocks(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", func(s *settings) { s.pool.Size = 2 })
	pgtest.Must(t, c.Followers()[0].Set(t.Context(), "hot_standby_feedback", "off"))
	writer, follower := p.connect(t, ""), dialRaw(t, c.Followers()[0].Addr(), nil)
	r, holder := p.dialRaw(t, nil), p.dialRaw(t, nil)
	for _, first := range []turn{setsTenant(""), query("set local app.t = 'a'")} {
		startTxnOnFollower(t, p, r, first)
		r.exchange(rawTurn(runExtended("table changed"), wireBytes(sync)))
		eventually(t, "the replay is blocked", func() bool {
			mustExec(t, writer, "update changed set v = v + 1", "vacuum changed")
			return follower.firstRow("select count(*) from pg_stat_activity where wait_event = 'RecoveryConflictSnapshot'") == "1"
		})
		mustExec(t, writer, "update changed set v = v + 1")
		holder.mustRun(beginRepeatable)
		r.expectRow("select current_setting('app.t') || v from changed", "a"+holder.firstRow("table changed"))
		if !p.holdsFollowerConn(t) {
			t.Error("the transaction has left its follower")
		}
		holder.mustRun("commit")
	}
}

// TestTxnWithParameterStaysIfLeaderIsFull calls a VOLATILE function while transactions that may belong to the same
// thread hold the leader's share for reads. The setting that the function makes must last.
func TestTxnWithParameterStaysIfLeaderIsFull(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `create table changed as select 0 v;
		create function sets() returns text language plpgsql as 'begin return set_config(''app.t'', ''b'', true); end'`,
		func(s *settings) { s.pool.Size = 2 })
	r, holder, writer := p.dialRaw(t, nil), p.dialRaw(t, nil), p.dialRaw(t, nil)
	const call = "select sets() || pg_is_in_recovery()"
	startTxnOnFollower(t, p, holder, setsTenant(""))
	holder.expectRow(call, "bfalse")
	startTxnOnFollower(t, p, r, setsTenant(""))
	r.expectRow(call, "btrue")
	resume := stopReplayFor(t, c.Followers()[0], 300*time.Millisecond)
	writer.mustRun("update changed set v = 1")
	r.expectRow("select current_setting('app.t') || v from changed", "b1")
	resume()

	// A write after the end of the transaction waits for as long as it must.
	startTxnOnFollower(t, p, r, setsTenant(""))
	writer.mustRun("begin", "select txid_current()")
	r.Send(&pgproto3.Query{String: "commit; update changed set v = 2"})
	r.flush()
	eventually(t, "the write waits", func() bool { return p.countWaiting() == 1 })
	time.Sleep(1500 * time.Millisecond) // longer than a function call waits
	writer.mustRun("commit")
	if got := r.untilReady(); !slices.Contains(got, "CommandComplete UPDATE 1") {
		t.Errorf("%q", got)
	}
}

// TestTxnCanMoveAfterCancelledWait cancels a statement while it waits for the leader. It has not run on the follower,
// so the transaction can move later.
func TestTxnCanMoveAfterCancelledWait(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create table changed as select 0 v", func(s *settings) { s.pool.Size = 1 })
	conn, holder := p.connect(t, "default_query_exec_mode=exec"), p.dialRaw(t, nil)
	eventually(t, "a cancel during the wait", func() bool {
		holder.mustRun("rollback")
		mustExec(t, conn, "rollback", beginCommitted)
		_, err := conn.Exec(t.Context(), "select set_config('app.t', $1, true)", "a")
		if pgtest.Must(t, err); !p.holdsFollowerConn(t) {
			return false
		}
		mustExec(t, conn, "savepoint s")
		holder.mustRun("begin", "update changed set v = v")
		done := make(chan error, 1)
		go func() { _, err := conn.Exec(t.Context(), "select pg_is_in_recovery()"); done <- err }()
		eventually(t, "the statement waits", func() bool { return p.countWaiting() == 1 || len(done) == 1 })
		pgtest.Must(t, conn.PgConn().CancelRequest(t.Context()))
		return <-done != nil // the wait may have ended first
	})
	holder.mustRun("rollback")
	mustExec(t, conn, "rollback to s", "select txid_current()")
}

// TestParseLosesLastLeaderConn lets a read and a Parse of one thread leave their lagging follower at the same
// time, when the leader has a connection for only one of them.
func TestParseLosesLastLeaderConn(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", func(s *settings) { s.pool.Size = 2 })
	writer := p.connect(t, "")
	for range 12 {
		reading, parsing := p.dialRaw(t, nil), p.dialRaw(t, nil)
		for i, r := range []*rawClient{reading, parsing} {
			eventually(t, "a transaction on the follower", func() bool { r.mustRun("rollback", beginRepeatable); return p.countFollowerConns(t) == i+1 })
		}
		resume := stopReplayFor(t, c.Followers()[0], 300*time.Millisecond)
		mustExec(t, writer, "update changed set v = v + 1")
		reading.Send(&pgproto3.Query{String: "table changed"})
		reading.flush()
		if got := parsing.exchange(messageTurn(parse("s", "table changed"), sync)); got[0] != "ParseComplete" {
			t.Fatalf("%q", got)
		}
		resume()
		parsing.mustRun("commit")
		reading.untilReady()
		reading.mustRun("commit")
		_, _ = reading.conn.Close(), parsing.conn.Close()
	}
}

// TestParseWaitsForSlowLeaderLogin moves a transaction for a Parse, when a new leader connection takes longer to
// open than a Parse waits for other clients.
func TestParseWaitsForSlowLeaderLogin(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", func(s *settings) { s.pool.Size = 1 })
	p.server.SetSpareConnTimeout(time.Millisecond)
	r, leader := p.dialRaw(t, nil), connectDirect(t, c.Leader())
	eventually(t, "a transaction on the follower", func() bool { r.mustRun("rollback", beginRepeatable); return p.holdsFollowerConn(t) })
	defer stopReplayFor(t, c.Followers()[0], time.Hour)()
	mustExec(t, leader, "update changed set v = v + 1")
	pgtest.Must(t, c.Leader().Set(t.Context(), "pre_auth_delay", "1"))
	p.pool.Vacate(0, "postgres")
	if got := r.exchange(messageTurn(parse("s", "table changed"), sync)); got[0] != "ParseComplete" {
		t.Errorf("%q", got)
	}
}

// TestFollowerTxnDoesNotWaitWithoutReading sends requests that read no table while the follower replays nothing
// and a writer, perhaps of the same thread, holds the leader's pool.
func TestFollowerTxnDoesNotWaitWithoutReading(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", func(s *settings) { s.pool.Size = 1 })
	writer := p.dialRaw(t, nil)
	for _, e := range []struct {
		before  []string
		request string
	}{
		{[]string{beginRepeatable, "table changed"}, "rollback; reset all"},
		{[]string{beginRepeatable, "table changed"}, "commit; begin read only"},
		{[]string{beginCommitted, "declare c cursor for table changed"}, "deallocate all"},
		{[]string{beginCommitted, "set local work_mem = 1000"}, "close all"},
	} {
		r := p.dialRaw(t, nil)
		eventually(t, "a transaction on the follower", func() bool {
			r.mustRun(append([]string{"rollback"}, e.before...)...)
			return p.holdsFollowerConn(t)
		})
		resume := stopReplayFor(t, c.Followers()[0], time.Hour)
		writer.mustRun("update changed set v = v + 1", "begin", holdLeaderConn)
		r.mustRun(e.request)
		resume()
		writer.mustRun("rollback")
		_ = r.conn.Close()
	}
}

// TestClosedPortalDoesNotKeepTxnOnFollower closes a portal with rows left at the start of the next request, as pgjdbc
// does. The follower replays nothing, so the transaction must move. In the controls a portal stays open, and it cannot.
func TestClosedPortalDoesNotKeepTxnOnFollower(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v from generate_series(1, 5)", func(s *settings) {
		s.session.LeaderWait = time.Second
	})
	type messages = []pgproto3.FrontendMessage
	closeP, closeQ := &pgproto3.Close{ObjectType: 'P', Name: "p"}, &pgproto3.Close{ObjectType: 'P', Name: "q"}
	both := messages{&pgproto3.Close{ObjectType: 'S', Name: "s"}, closeP, closeQ}
	read, writer := extendedMessages("select max(v) from changed"), p.dialRaw(t, nil)
	for name, e := range map[string]struct {
		request messages
		moves   bool
	}{
		"read":           {slices.Concat(both, read), true},
		"lock":           {slices.Concat(both, extendedMessages("select max(v) from changed, pg_advisory_xact_lock(1)")), true},
		"one stays open": {slices.Concat(messages{closeP}, read), false},
		"fetched first":  {slices.Concat(messages{closeQ, execute("p", 1), closeP}, read), false},
	} {
		r := p.dialRaw(t, nil)
		startTxnOnFollower(t, p, r, messageTurn(parse("", "table changed"), bind("p", ""), execute("p", 1), bind("q", ""), execute("q", 1), sync))
		resume := stopReplayFor(t, c.Followers()[0], time.Hour)
		want := "DataRow " + writer.firstRow("update changed set v = v + 1 returning v") + "; CommandComplete"
		if !e.moves {
			want = "ErrorResponse 25001"
		}
		if got := strings.Join(r.exchange(messageTurn(append(e.request, sync)...)), "; "); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
		resume()
		_ = r.conn.Close()
	}
}

// TestClosedPortalCausesNoWaitForLeader calls a function after closing a portal, while a transaction that may belong to the
// same thread holds the leader's pool. A move must not run a closed portal's set_config for the rows that were left.
func TestClosedPortalCausesNoWaitForLeader(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, `create table t as select generate_series(1, 5) v;
		create function tenant() returns text language plpgsql as 'begin return (select current_setting(''app.t'') from t limit 1); end'`, withOneConnection)
	holder := p.dialRaw(t, nil)
	for sql, held := range map[string]bool{"table t": true, "select set_config('app.t', v::text, true) from t": false} {
		r := p.dialRaw(t, map[string]string{"options": "-c app.t=1"})
		startTxnOnFollower(t, p, r, messageTurn(parse("", sql), bind("p", ""), execute("p", 1), sync))
		if held {
			holder.mustRun("begin", holdLeaderConn)
		}
		if got := r.sendBatch(&pgproto3.Close{ObjectType: 'P', Name: "p"}, parse("", "select tenant()"), bind("", ""), execute("", 0)); !slices.Contains(got, "DataRow 1") {
			t.Errorf("after %s: %q", sql, got)
		}
		holder.mustRun("rollback")
		r.mustRun("rollback")
	}
}

// TestUnusedUnnamedPortalIsGivenUp leaves the unnamed portal unfinished, as asyncpg's fetchrow and pgjdbc's setMaxRows do.
// A request that does not replace it then needs newer data. In the control the follower has that data, and the portal lasts.
func TestUnusedUnnamedPortalIsGivenUp(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v from generate_series(1, 5)", nil)
	// Otherwise the leader may prune the dropped table's catalog rows, and the portal then blocks the control's replay.
	mustExec(t, connectDirect(t, c.Leader()), "begin isolation level repeatable read; select 1")
	const read = "select max(v) from changed"
	writer, fetch := p.dialRaw(t, nil), messageTurn(execute("", 1), sync)
	for name, requests := range map[string][]turn{
		"prepared apart": {messageTurn(parse("s", read), &pgproto3.Describe{ObjectType: 'S', Name: "s"}, sync), messageTurn(bind("p", "s"), execute("p", 0), sync)},
		"named portal":   {messageTurn(parse("s", read), bind("p", "s"), execute("p", 0), sync)},
	} {
		for stopped, ending := range map[bool]string{false: "PortalSuspended", true: "ErrorResponse 34000"} {
			r := p.dialRaw(t, nil)
			startTxnOnFollower(t, p, r, messageTurn(parse("", "table changed"), bind("", ""), execute("", 1), sync))
			resume := stopReplayFor(t, c.Followers()[0], time.Hour)
			writer.mustRun("create table other (v int)", "drop table other")
			want := writer.firstRow("update changed set v = v + 1 returning v")
			if !stopped {
				resume()
				writer.expectOnFollower(read, want)
			}
			var got []string
			for _, request := range requests {
				got = r.exchange(request)
			}
			if !slices.Contains(got, "DataRow "+want) {
				t.Errorf("%s, stopped %v: %q, want %s", name, stopped, got, want)
			}
			moved := !p.holdsFollowerConn(t)
			if got := strings.Join(r.exchange(fetch), "; "); moved != stopped || !strings.Contains(got, ending) {
				t.Errorf("%s, stopped %v: moved %v, and the fetch gives %s", name, stopped, moved, got)
			}
			if stopped {
				resume()
			}
			r.mustRun("rollback")
		}
	}
}

// TestUnusedPortalDoesNotFailHint prepares a statement whose hint the follower cannot satisfy, as asyncpg does after fetchrow.
func TestUnusedPortalDoesNotFailHint(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v from generate_series(1, 5)", nil)
	writer := p.dialRaw(t, nil)
	for _, hint := range []string{"token=", "consistency=strong", "consistency=leader"} {
		r := p.dialRaw(t, nil)
		startTxnOnFollower(t, p, r, messageTurn(parse("", "table changed"), bind("", ""), execute("", 1), sync))
		resume := stopReplayFor(t, c.Followers()[0], time.Hour)
		want := "DataRow " + writer.firstRow("update changed set v = v + 1 returning v")
		if hint == "token=" {
			hint += writer.showVariable("token")
		}
		got := r.sendBatch(parse("s", "/* lsnproxy: "+hint+" */ select max(v) from changed"), &pgproto3.Describe{ObjectType: 'S', Name: "s"})
		if got = append(got, r.sendBatch(bind("", "s"), execute("", 0))...); !slices.Contains(got, want) {
			t.Errorf("%s: %q, want %s", hint, got, want)
		}
		resume()
		r.mustRun("rollback")
	}
}

// TestClosedPortalOfGivenSettingMoves closes the portal of a set_config whose only row was fetched, as pgjdbc does at fetch size 1.
func TestClosedPortalOfGivenSettingMoves(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", nil)
	r := p.dialRaw(t, nil)
	startTxnOnFollower(t, p, r, messageTurn(parse("", "select set_config('app.t', $1, true)"),
		&pgproto3.Bind{DestinationPortal: "p", Parameters: [][]byte{[]byte("a")}}, execute("p", 1), sync))
	defer stopReplayFor(t, c.Followers()[0], time.Hour)()
	p.dialRaw(t, nil).mustRun("update changed set v = 1")
	got := r.sendBatch(&pgproto3.Close{ObjectType: 'P', Name: "p"}, parse("", "select current_setting('app.t') || v from changed"), bind("", ""), execute("", 0))
	if !slices.Contains(got, "DataRow a1") {
		t.Errorf("%q", got)
	}
}

// TestFetchDoesNotWaitForFollower fetches rows in steps, as drivers do with a fetch size, while the follower replays
// nothing. The rows come from the portal's snapshot. Some other requests need no replay either.
func TestFetchDoesNotWaitForFollower(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, `create table changed as select generate_series(1, 10) v;
		create function same(int) returns int stable language plpgsql as 'begin return $1; end';
		create function counts() returns int stable language plpgsql as 'begin return (select count(*) from changed); end';
		create function tenant() returns text language plpgsql as 'begin return current_setting(''app.t'', true); end';
		create view of_tenant as select v, tenant() from changed; select lo_from_bytea(4242, 'a')`, nil)
	writer := p.connect(t, "")
	opens := func(sql string) []byte { return wireBytes(parse("", sql), bind("p", ""), execute("p", 1), sync) }
	const plain, calling = "table changed", "select same(v) from changed"
	step := messageTurn(execute("p", 1), sync)
	withPortal := func(more ...turn) []turn {
		return append([]turn{query(beginCommitted), rawTurn(opens(plain))}, more...)
	}
	failsFirst := func(failing turn) []turn {
		return []turn{query(beginRepeatable), query("savepoint s"), failing, query("rollback to s")}
	}
	for name, e := range map[string]struct {
		before []turn
		fetch  turn
	}{
		"VOLATILE function":             {withPortal(query("declare c cursor for select v, tenant() from changed")), query("fetch c")},
		"view with that function":       {withPortal(query("declare c cursor for table of_tenant")), query("fetch c")},
		"call between fetches":          {withPortal(query("select tenant()")), step},
		"the call itself":               {withPortal(), query("select tenant()")},
		"several statements":            {[]turn{query(beginCommitted), query("declare c cursor for table changed"), query("select 1; select counts()")}, query("fetch c")},
		"large object":                  {withPortal(readLargeObject(4242)...), step},
		"large-object call":             {withPortal(), readLargeObject(4242)[0]},
		"set_config with a parameter":   {[]turn{query(beginCommitted), setsTenant("")}, query(plain)},
		"failed first query":            {failsFirst(query("select 1/0")), query(plain)},
		"failed first Parse":            {failsFirst(rawTurn(runExtended("select missing"), wireBytes(sync))), query(plain)},
		"portal":                        {[]turn{query(beginCommitted), rawTurn(opens(plain))}, step},
		"REPEATABLE READ":               {[]turn{query(beginRepeatable), rawTurn(opens(calling))}, step},
		"STABLE function":               {[]turn{query(beginCommitted), rawTurn(opens(calling))}, step},
		"BEGIN in the request":          {[]turn{rawTurn(runExtended(beginCommitted), opens(calling))}, step},
		"set_config":                    {[]turn{query(beginCommitted), query("select set_config('app.t', same(1)::text, true)"), rawTurn(opens(plain))}, step},
		"bound first":                   {[]turn{query(beginCommitted), messageTurn(parse("", calling), bind("p", ""), sync)}, step},
		"VOLATILE function bound first": {withPortal(messageTurn(parse("", "select v, tenant() from changed"), bind("q", ""), sync)), step},
		"query beside that portal": {
			[]turn{query(beginRepeatable), query(plain), messageTurn(parse("", "select v, tenant() from changed"), bind("q", ""), sync)},
			messageTurn(parse("", plain), bind("", ""), execute("", 1), sync),
		},
		"Describe between": {[]turn{query(beginCommitted), rawTurn(opens(plain)), messageTurn(describeMsg('P', "p"), sync)}, step},
		"cursor":           {[]turn{query(beginCommitted), query("declare c cursor for " + calling)}, query("fetch c")},
		"prepared FETCH":   {[]turn{query(beginCommitted), query("declare c cursor for " + calling)}, rawTurn(runExtended("fetch c"), wireBytes(sync))},
	} {
		var r *rawClient
		eventually(t, name+" on the follower", func() bool {
			if r != nil {
				_ = r.conn.Close()
			}
			r = p.dialRaw(t, nil)
			r.runConversation(e.before)
			return p.holdsFollowerConn(t)
		})
		resume := stopReplayFor(t, c.Followers()[0], time.Hour)
		for range 3 {
			mustExec(t, writer, "update changed set v = v + 1")
			if got := strings.Join(r.exchange(e.fetch), "; "); !strings.Contains(got, "DataRow") && !strings.Contains(got, "FunctionCallResponse") {
				t.Errorf("%s: %s", name, got)
				break
			}
		}
		resume()
		r.mustRun("rollback")
	}
}
