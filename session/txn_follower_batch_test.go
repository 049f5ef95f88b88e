package session_test

import (
	"encoding/binary"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/txn"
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
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, `create table changed as select 0 v; create table unchanged as select 7 v; create table written (v int);
		create role boss superuser; create function changed() returns int language plpgsql as 'begin return (select v from changed); end';
		create function opens(c refcursor) returns void language plpgsql as 'begin open c for select changed(); end';
		create function same(int) returns int language plpgsql as 'begin return $1; end';
		create function calls() returns int language plpgsql as 'begin return same(changed()); end';
		create function sets() returns void language plpgsql as 'begin set local work_mem = 777; end';
		create view setting as select set_config('app.t', 'b', true);
		create view calling as select calls(); select lo_from_bytea(4242, 'a')`,
		nil)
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
			"chain after SET TRANSACTION", queries(beginCommitted, unrecordableSet, "set transaction isolation level repeatable read", first, "commit and chain"),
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
		{"computed setting", queries(beginRepeatable, first, "select set_config('app.t', (select v::text from changed), false)"), queries("commit and chain", state), ""},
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
		{"failed SET", queries(beginRepeatable, unrecordableSet, "savepoint s", "set missing = 1; "+read, "rollback to s"), queries(read), ""},
		{"failed SHOW", append(queries(beginRepeatable, unrecordableSet, "savepoint s"), extended(runExtended("show missing"), runExtended(read)), query("rollback to s")), queries(read), ""},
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

// unrecordableSet is too long for a transaction's record, so the transaction cannot move after it.
var unrecordableSet = "set local app.long = '" + strings.Repeat("x", txn.MaxBytes) + "'"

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
	startTxnOnFollower(t, p, r, query(unrecordableSet))
	r.mustRun("rollback; select pg_advisory_unlock_all(); close all; unlisten *; reset all")
}

// TestComputedSettingKeepsItsValue lets the follower lag behind a transaction whose set_config would give
// another value if it were repeated on the leader.
func TestComputedSettingKeepsItsValue(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", nil)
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

// TestReadOnlySessionRefusesStaleRead checks reads.fallback: error on a connection that a read-only session
// holds. The control, with the default fallback, gets the stale row.
func TestReadOnlySessionRefusesStaleRead(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v", func(s *settings) {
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
