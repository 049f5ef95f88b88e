package session_test

import (
	"encoding/binary"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

const (
	beginRepeatable = "begin isolation level repeatable read read only"
	beginCommitted  = "begin read only"
)

// countFollowerConns returns the number of sessions that hold a connection to the only follower. SHOW
// lsnproxy.node would drop the unnamed portal.
func (p *proxy) countFollowerConns(t *testing.T) int {
	t.Helper()
	p.awaitIdleSessions(t)
	return len(slices.DeleteFunc(p.server.List(), func(c session.Client) bool { return !c.Holds || c.Node != 1 }))
}

func (p *proxy) holdsFollowerConn(t *testing.T) bool { return p.countFollowerConns(t) > 0 }

// stopReplayFor keeps a follower from replaying commits for a time. The function that it returns ends that
// at once.
func stopReplayFor(t *testing.T, follower *pgcluster.Node, d time.Duration) (resume func()) {
	t.Helper()
	pgtest.Must(t, follower.SetApplyDelay(t.Context(), time.Hour))
	done := make(chan error, 1)
	timer := time.AfterFunc(d, func() { done <- follower.SetApplyDelay(t.Context(), 0) })
	return func() {
		if timer.Stop() {
			done <- follower.SetApplyDelay(t.Context(), 0)
		}
		pgtest.Must(t, <-done)
	}
}

// setsTenant returns a request that passes a parameter to set_config, in the given portal.
func setsTenant(portal string) turn {
	return messageTurn(parse("", "select set_config('app.t', $1, true)"),
		&pgproto3.Bind{DestinationPortal: portal, Parameters: [][]byte{[]byte("a")}}, execute(portal, 0), sync)
}

// readLargeObject returns the calls of lo_open, loread and lo_close with which libpq and JDBC read a large object.
func readLargeObject(oid uint32) []turn {
	call := func(function uint32, args ...uint32) turn {
		m := &pgproto3.FunctionCall{Function: function, ArgFormatCodes: []uint16{1}, ResultFormatCode: 1}
		for _, arg := range args {
			m.Arguments = append(m.Arguments, binary.BigEndian.AppendUint32(nil, arg))
		}
		return messageTurn(m)
	}
	const invRead = 0x40000
	return []turn{call(952, oid, invRead), call(954, 0, 100), call(953, 0)}
}

// TestFollowerTxnMatchesLeader runs requests in a transaction on a follower, commits a change that the
// follower replays late, and runs more requests. Each response must equal that of a direct connection,
// and no other client may get the session's settings.
func TestFollowerTxnMatchesLeader(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `create table changed as select 0 v; create table unchanged as select 7 v; create table written (v int);
		create role boss superuser; create function changed() returns int language plpgsql as 'begin return (select v from changed); end';
		create function opens(c refcursor) returns void language plpgsql as 'begin open c for select changed(); end';
		create function same(int) returns int language plpgsql as 'begin return $1; end';
		create function calls() returns int language plpgsql as 'begin return same(changed()); end';
		create function sets() returns void language plpgsql as 'begin set local work_mem = 777; end';
		create view setting as select set_config('app.t', 'b', true);
		create view calling as select calls(); select lo_from_bytea(4242, 'a')`,
		func(s *settings) { s.watch.Timeout = time.Minute })
	follower, writer := c.Followers()[0], p.connect(t, "")
	queries := func(sql ...string) (turns []turn) {
		for _, text := range sql {
			turns = append(turns, query(text))
		}
		return turns
	}
	extended := func(parts ...[]byte) turn { return rawTurn(append(parts, wireBytes(sync))...) }
	const (
		read, first, write = "select v from changed", "table unchanged", "insert into written values (1)"
		state              = "select current_user, current_setting('work_mem'), nullif(current_setting('app.t', true), ''), v from changed"
		cursor             = "declare c cursor for table unchanged"
		stays              = `set local search_path = "$user", public` // cannot be recorded
		overwrite          = "select lo_put(4242, 0, (select v::text::bytea from changed))"
	)
	bound := func(sql string) turn { return messageTurn(parse("", sql), bind("p", ""), sync) }
	runBound := []turn{messageTurn(execute("p", 0), sync)}
	for _, e := range []struct {
		name          string
		before, after []turn
		ddl           string
	}{
		// One request ends the transaction and begins the next.
		{"COMMIT; BEGIN", queries(beginRepeatable, first, first), queries("commit; begin", read, write), ""},
		{"another tenant", queries(beginRepeatable, "set local app.t = 'a'", first), queries("commit; begin read only; set local app.t = 'b'", state), ""},
		{"another tenant after a read", queries(beginRepeatable, "set local app.t = 'a'", first, first+"; commit; begin read only; set local app.t = 'b'"), queries(state), ""},
		{"another level", queries(beginCommitted, cursor, first, first+"; rollback; "+beginRepeatable), queries(read, read), ""},
		{"chain after a read", queries(beginRepeatable, first, first+"; commit and chain"), queries(read), ""},
		{"error in the next transaction", queries(beginRepeatable, first, first+"; commit; begin read only; savepoint s; select 1/0"), queries("rollback to s", read), ""},
		{"COMMIT in an earlier portal", append(queries(beginRepeatable, first), bound("commit and chain"), runBound[0]), queries(read), ""},
		{"read behind that portal", append(queries(beginRepeatable, first), bound("commit")), []turn{extended(wireBytes(execute("p", 0)), runExtended(read))}, ""},
		{
			"chain after SET TRANSACTION", queries(beginCommitted, stays, "set transaction isolation level repeatable read", first, "commit and chain"),
			queries(read, "show transaction_isolation"), "",
		},
		{"COMMIT that is only prepared", append(queries(beginRepeatable, first), messageTurn(parse("", "commit and chain"), sync)), queries(read), ""},
		{"COMMIT that fails to parse", queries(beginRepeatable, first, "savepoint s"), queries("commit; selec", "rollback to s", read), ""},
		{"write in the same string", queries(beginRepeatable, first), queries("commit; " + write), ""},
		{"second BEGIN", append(queries(beginRepeatable, first), extended(runExtended("begin"))), queries("commit; " + write), ""},
		{"write after a Close", queries(beginRepeatable, first), []turn{extended(runExtended("commit"), wireBytes(closeMsg('S', "x")), runExtended(write))}, ""},

		// Settings are committed, but the session does not become idle.
		{"SET and chain", queries(beginCommitted, "set app.t = 'a'", first), queries("commit and chain", state, "rollback", state), ""},
		{"SET ROLE and chain", queries(beginRepeatable, first, "set role boss"), queries("commit and chain", state, "rollback", state), ""},
		{"SET in the string", queries(beginRepeatable, first, "set work_mem = 777; commit; begin read only"), queries(state, "rollback", state), ""},
		{"SET and an error", queries(beginRepeatable, first, "set work_mem = 777; commit; begin read only", "select 1/0"), queries("rollback; "+state, state), ""},
		{"computed setting", queries(beginRepeatable, "select set_config('app.t', (select v::text from changed), false)"), queries("commit and chain", state), ""},
		{"local setting and chain", queries(beginRepeatable, "select set_config('app.u', 'a', true)", first, "commit and chain"), queries("select pg_advisory_xact_lock_shared(1)"), ""},
		{"SET ROLE beside a cursor", queries(beginCommitted, cursor, "set role boss", "close c"), queries(state), ""},
		{"several SETs beside a cursor", queries(beginCommitted, cursor, "set local work_mem = 777; set local app.t = 'a'", "close c"), queries(state), ""},

		{"setting in a function", queries(beginCommitted, cursor, "select sets()", "close c"), queries(state), ""},
		{"setting in a view", queries(beginCommitted, cursor, "table setting", "close c"), queries(state), ""},
		{"open large object", append(queries(beginCommitted, cursor), readLargeObject(4242)[0], query("close c")), append(queries(read), readLargeObject(4242)[1]), ""},

		// The transaction moves with its parameter values.
		{"set_config with a parameter", []turn{query(beginCommitted), setsTenant("")}, queries(state), ""},
		{"set_config in a replaced portal", []turn{query(beginCommitted), setsTenant(""), extended(runExtended(first))}, queries(state), ""},
		{"set_config in an open portal", []turn{query(beginCommitted), setsTenant("p")}, append(queries(state), messageTurn(describeMsg('P', "p"), sync)), ""},
		{"set_config after CLOSE", []turn{query(beginCommitted), setsTenant("p"), query("close all")}, queries(state), ""},
		{"set_config that is rolled back", []turn{query(beginCommitted), query("savepoint s"), setsTenant(""), query("rollback to s")}, queries(state), ""},

		// The snapshot is kept.
		{"set_config", queries(beginRepeatable, "select set_config('app.t', 'a', true)"), queries(read), ""},
		{"set_config of a table", queries(beginRepeatable, "select set_config('app.t', (select v::text from changed), true)"), queries(state), ""},
		{"failed read", queries(beginRepeatable, "savepoint s", "select v/0 from changed", "rollback to s"), queries(read), ""},

		// The snapshot is taken later.
		{"syntax error", queries(beginRepeatable, "savepoint s", "select from from", "rollback to s"), queries(read), ""},
		{"failed SET", queries(beginRepeatable, stays, "savepoint s", "set missing = 1; "+read, "rollback to s"), queries(read), ""},
		{"failed SHOW", append(queries(beginRepeatable, stays, "savepoint s"), extended(runExtended("show missing"), runExtended(read)), query("rollback to s")), queries(read), ""},
		{"CLOSE", queries(beginRepeatable), queries("close all", read), ""},
		{"CLOSE after a chain", queries(beginRepeatable, first, "commit and chain"), queries("close all", read), ""},
		{"prepared COPY", append(queries(beginRepeatable), messageTurn(parse("", "copy changed to stdout"), sync)), queries(read), ""},
		{"prepared FETCH", append(queries(beginRepeatable), messageTurn(parse("", "fetch c"), sync)), queries(read), ""},
		{"bound COPY", append(queries(beginRepeatable), bound("copy changed to stdout")), append(runBound, query(read)), ""},
		{"bound DECLARE", append(queries(beginCommitted), bound("declare d cursor for "+read)), append(runBound, query("fetch d")), ""},
		{"cursor of a function", queries(beginCommitted, cursor, "select opens('d')"), queries("fetch d"), ""},
		{"function in a cursor", queries(beginCommitted, cursor, "declare d cursor for select changed()"), queries("fetch d"), ""},
		{"function beside set_config", append(queries(beginCommitted, cursor), bound("select set_config('app.u', 'a', true), changed()")), runBound, ""},
		{"function in a portal", append(queries(beginCommitted, cursor), bound("select changed()")), runBound, ""},
		{"function in a function", queries(beginCommitted, cursor, "declare d cursor for select same(calls())"), queries("fetch d"), ""},
		{"function in a view", queries(beginCommitted, cursor, "set local work_mem = 777; declare d cursor for table calling"), queries("fetch d"), ""},
		{"function beside a table", queries(beginCommitted, cursor), queries("select same(v) from changed"), ""},
		{"large object", queries(beginCommitted, cursor), readLargeObject(4242), overwrite},

		// A Parse reads the catalog.
		{"new table", queries(beginCommitted, "select now() is null"), []turn{messageTurn(parse("", "table created"), sync)}, "create table created ()"},
		{"new column", queries(beginCommitted, cursor), []turn{messageTurn(parse("", "select added from changed"), sync)}, "alter table changed add added int"},
	} {
		var proxied, direct *rawClient
		var want, got []string
		eventually(t, e.name+" on the follower", func() bool {
			if proxied != nil {
				_ = proxied.conn.Close()
			}
			proxied, got = p.dialRaw(t, nil), nil
			for _, request := range e.before {
				got = append(got, proxied.exchange(request)...)
			}
			return p.holdsFollowerConn(t)
		})
		direct = dialRaw(t, c.Leader().Addr(), nil)
		for _, request := range e.before {
			want = append(want, direct.exchange(request)...)
		}
		resume := stopReplayFor(t, follower, 300*time.Millisecond)
		mustExec(t, writer, "update changed set v = v + 1", e.ddl)
		for _, request := range e.after {
			want, got = append(want, direct.exchange(request)...), append(got, proxied.exchange(request)...)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s:\n got %q\nwant %q", e.name, got, want)
		}
		resume()
		direct.mustRun("rollback")
		proxied.mustRun("rollback")
		other := p.dialRaw(t, nil)
		other.beginOnServingFollower()
		if got := other.firstRow(state); !strings.HasPrefix(got, "postgres 4MB  ") {
			t.Errorf("%s: another client has %q", e.name, got)
		}
		other.mustRun("rollback")
	}
}

// TestCommittedSettingIsNotLostSilently loses a connection that alone knows a committed setting. The
// session must end, and not go on without it. An uncommitted setting is lost with its transaction.
func TestCommittedSettingIsNotLostSilently(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLinks)
	for _, e := range []struct{ last, severity string }{{"commit and chain", "FATAL"}, {"select 1", "ERROR"}} {
		conn := p.connect(t, "default_query_exec_mode=simple_protocol")
		mustExec(t, conn, "begin", "set work_mem = 777", e.last)
		p.resetLink(0)
		if _, err := conn.Exec(t.Context(), "select 1"); err == nil || conn.IsClosed() != (e.severity == "FATAL") {
			t.Errorf("after %s: %v, want %s", e.last, err, e.severity)
		}
	}
}

// TestParseInFollowerTxnDoesNotWaitForLeader prepares a statement on a lagging follower, while reads that
// may belong to the same thread hold their whole share of the leader's pool.
func TestParseInFollowerTxnDoesNotWaitForLeader(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", func(s *settings) { s.pool.Size, s.watch.Timeout = 2, time.Minute })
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
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", func(s *settings) { s.pool.Size, s.watch.Timeout = 2, time.Minute })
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
		func(s *settings) { s.pool.Size, s.watch.Timeout = 2, time.Minute })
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

// TestLockOrSequenceBehindAnotherConstruct checks that a statement does not take a lock or read a sequence on a
// follower, whatever comes first in its text.
func TestLockOrSequenceBehindAnotherConstruct(t *testing.T) {
	t.Parallel()
	const lock, set = "pg_try_advisory_xact_lock(7)", "set_config('lock_timeout', '1s', true)"
	c, p := startWithSchema(t, 1, `create table unchanged (); create sequence s; select nextval('s'); select nextval('s');
		create function locks() returns bool language plpgsql as 'begin return `+lock+`; end';
		create view locking as select locks();
		create function sets_and_reads() returns text stable language sql as $$select `+set+` || last_value from s$$`, nil)
	r, direct := p.dialRaw(t, nil), dialRaw(t, c.Leader().Addr(), nil)
	dialRaw(t, c.Leader().Addr(), nil).mustRun("select pg_advisory_lock(7)")
	for sql, code := range map[string]string{
		"select " + set + ", " + lock:             "25006",
		"select " + set + ", locks()":             "25006",
		"select locks()":                          "25006",
		"table locking":                           "25006",
		"savepoint a; select " + lock:             "25006",
		"do 'begin perform " + lock + "; end'":    "25006",
		"select " + set + ", last_value from s":   "0A000",
		"select sets_and_reads()":                 "0A000",
		"select " + set + ", pg_is_in_recovery()": "",
	} {
		direct.mustRun("rollback", beginCommitted)
		startTxnOnFollower(t, p, r, query("select now()"))
		r.expect(query(sql), direct.exchange(query(sql))...)
		if code == "" {
			continue
		}
		startTxnOnFollower(t, p, r, query("declare c cursor for table unchanged"))
		if got := r.exchange(query(sql)); !strings.HasPrefix(got[0], "ErrorResponse "+code) {
			t.Errorf("%s, beside a cursor: %q, want %s", sql, got, code)
		}
	}
	// The pool of asyncpg ends an open transaction in this way.
	startTxnOnFollower(t, p, r, query(`set local search_path = "$user", public`))
	r.mustRun("rollback; select pg_advisory_unlock_all(); close all; unlisten *; reset all")
}

// TestComputedSettingKeepsItsValue lets the follower lag behind a transaction whose set_config would give
// another value if it were repeated on the leader.
func TestComputedSettingKeepsItsValue(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", func(s *settings) { s.watch.Timeout = time.Minute })
	writer, r := p.connect(t, ""), p.dialRaw(t, nil)
	for _, value := range []string{"$1 || now()", "$1::timestamptz::text"} {
		startTxnOnFollower(t, p, r, messageTurn(parse("", "select set_config('app.t', "+value+", true)"), bind("", "", "now"), execute("", 0), sync))
		want := r.firstRow("show app.t")
		resume := stopReplayFor(t, c.Followers()[0], 500*time.Millisecond)
		mustExec(t, writer, "update changed set v = v + 1")
		r.expectRow("select current_setting('app.t') from changed", want)
		resume()
	}
}

// startTxnOnFollower begins a READ COMMITTED transaction whose first request runs on a follower.
func startTxnOnFollower(t *testing.T, p *proxy, r *rawClient, first turn) {
	t.Helper()
	eventually(t, "a transaction on the follower", func() bool {
		r.mustRun("rollback", beginCommitted)
		r.exchange(first)
		return p.holdsFollowerConn(t)
	})
}

// TestParseLosesLastLeaderConn lets a read and a Parse of one thread leave their lagging follower at the same
// time, when the leader has a connection for only one of them.
func TestParseLosesLastLeaderConn(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", func(s *settings) { s.pool.Size, s.watch.Timeout = 2, time.Minute })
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
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", func(s *settings) { s.pool.Size, s.watch.Timeout = 1, time.Minute })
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
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", func(s *settings) { s.pool.Size, s.watch.Timeout = 1, time.Minute })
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

// TestFetchDoesNotWaitForFollower fetches rows in steps, as drivers do with a fetch size, while the follower replays
// nothing. The rows come from the portal's snapshot. Some other requests need no replay either.
func TestFetchDoesNotWaitForFollower(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `create table changed as select generate_series(1, 10) v;
		create function same(int) returns int stable language plpgsql as 'begin return $1; end';
		create function counts() returns int stable language plpgsql as 'begin return (select count(*) from changed); end';
		create function tenant() returns text language plpgsql as 'begin return current_setting(''app.t'', true); end';
		create view of_tenant as select v, tenant() from changed; select lo_from_bytea(4242, 'a')`, func(s *settings) { s.watch.Timeout = time.Minute })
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

// TestReadOnlySessionRefusesStaleRead checks reads.fallback: error on a connection that a read-only session
// holds. The control, with the default fallback, gets the stale row.
func TestReadOnlySessionRefusesStaleRead(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", func(s *settings) {
		s.watch.Timeout = time.Minute
		s.session.Policy.Spent = placement.FallbackError
		s.session.PolicyOf = func(database, _ string) session.Policy {
			return session.Policy{ReadOnly: database == "replica", DBName: "postgres"}
		}
		s.setWait(50 * time.Millisecond)
	})
	follower, writer := c.Followers()[0], p.connect(t, "options=-c%20lsnproxy.fallback%3Dleader")
	onLeader, onFollower := connectDirect(t, c.Leader()), connectDirect(t, follower)
	open := func(fallback, before string) (r *rawClient) {
		r = p.dialRaw(t, map[string]string{"database": "replica", "options": "-c lsnproxy.wait=1min" + fallback})
		r.mustRun(strings.Split(before, "\n")...)
		return r
	}
	for _, e := range []struct {
		before, read string
		keepsOld     bool
	}{
		{"begin", "table changed", false},
		{"begin read only\ntable changed", "table changed", false},
		{beginRepeatable, "table changed", false},
		{beginRepeatable + "\ntable changed", "table changed", true},
		{beginRepeatable + "\ntable changed\ncommit and chain", "table changed", false},
		{beginRepeatable + "\ntable changed", "commit; table changed", false},
		{"select pg_advisory_lock_shared(1)", "table changed", false},
		{"select pg_advisory_lock_shared(1)\n" + beginRepeatable + "\ntable changed\ncommit", "table changed", false},
	} {
		awaitReplay(t, onLeader, onFollower)
		stale := "DataRow " + queryString(t, onLeader, "select v::text from changed")
		strict, control := open("", e.before), open(" -c lsnproxy.fallback=leader", e.before)
		resume := stopReplayFor(t, follower, time.Hour)
		mustExec(t, writer, "update changed set v = v + 1")
		read := query("/* lsnproxy: wait=10ms */" + e.read)
		if got := control.exchange(read); !slices.Contains(got, stale) {
			t.Errorf("control after %q: %q", e.before, got)
		}
		if got := strict.exchange(read); slices.Contains(got, stale) != e.keepsOld || !e.keepsOld && !strings.HasPrefix(got[0], "ErrorResponse LS002") {
			t.Errorf("%s after %q: %q", e.read, e.before, got)
		}
		resume()
		_, _ = strict.conn.Close(), control.conn.Close()
	}

	// A Parse beside another statement takes the snapshot of later reads.
	parsing := open("", beginRepeatable)
	resume := stopReplayFor(t, follower, time.Hour)
	mustExec(t, writer, "update changed set v = v + 1")
	request := rawTurn(runExtended("/* lsnproxy: wait=10ms */ set local work_mem = 1000"), wireBytes(parse("s", "/* lsnproxy: wait=10ms */ table changed"), sync))
	if got := parsing.exchange(request); !strings.HasPrefix(got[0], "ErrorResponse LS002") {
		t.Errorf("a Parse after SET LOCAL: %q", got)
	}
	resume()

	// reads.no_follower has its default, but that must not allow a stale read either.
	strict := open("", "select")
	pgtest.Must(t, follower.PauseReplay(t.Context()))
	mustExec(t, writer, "update changed set v = v + 1")
	p.awaitFollowers(t, 0)
	if got := strict.exchange(query("table changed")); !strings.HasPrefix(got[0], "ErrorResponse LS002") {
		t.Errorf("without a usable follower: %q", got)
	}
}
