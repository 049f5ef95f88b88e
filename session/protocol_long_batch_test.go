package session_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestLongBatchIsOneTransaction checks that the proxy does not commit a part of a batch that it forwards
// in parts, after the batch has ended a transaction block.
func TestLongBatchIsOneTransaction(t *testing.T) {
	t.Parallel()
	createTable(t, "long_batch")
	repeat := func(sql string) []byte {
		return slices.Concat(wireBytes(parse("", sql)), slices.Repeat(wireBytes(bind("", ""), execute("", 0)), 2500))
	}
	const insert = "insert into long_batch values (1)"
	fail := []turn{query("delete from long_batch"), query("begin"), query("select 1/0")}
	count := query("select count(*) from long_batch")
	expectSameAsDirect(t, map[string][]turn{
		"commits": append(slices.Clone(fail), rawTurn(runExtended("rollback"), repeat(insert), wireBytes(sync)), count),
		"fails":   append(slices.Clone(fail), rawTurn(runExtended("rollback"), repeat(insert), runExtended("select 1/0"), wireBytes(sync)), count),
		"flushed": append(slices.Clone(fail), rawTurn(runExtended("rollback", insert), wireBytes(&pgproto3.Flush{}), runExtended("select 1/0"), wireBytes(sync)), count),
		"reads": {
			query("begin isolation level repeatable read read only"), query("select 1"),
			rawTurn(runExtended("commit"), repeat("select 2"), wireBytes(sync)),
		},
	})
}

// TestLongRequestInFollowerTxn checks that the part of a request that the proxy cannot buffer neither
// reads stale rows on the transaction's follower nor leaves session state there.
func TestLongRequestInFollowerTxn(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v; create table unchanged()",
		func(s *settings) { s.session.LeaderWait = 500 * time.Millisecond })
	leader, follower := connectDirect(t, c.Leader()), c.Followers()[0]
	padding, end := strings.Repeat(" ", 5<<20), wireBytes(sync)
	manyReads := slices.Concat(wireBytes(parse("k", "table unchanged")), slices.Repeat(wireBytes(bind("", "k"), execute("", 0)), 2100))
	longBind := wireBytes(parse("", "select v from changed where $1 <> ''"), bind("", "", padding), execute("", 0))
	const lock = "select v from changed, pg_advisory_lock(816)"
	value := 0
	// run sends the request in a transaction on the follower, which lacks the last commit.
	run := func(first string, request turn) (*rawClient, []string) {
		r := p.dialRaw(t, nil)
		eventually(t, "a transaction on the follower", func() bool {
			for _, sql := range []string{"rollback", "begin read only", "declare c cursor for table unchanged", first} {
				r.exchange(query(sql))
			}
			return strings.Contains(r.showVariable("node"), " follower")
		})
		pgtest.Must(t, follower.PauseReplay(t.Context()))
		defer func() { pgtest.Must(t, follower.ResumeReplay(t.Context())) }()
		value++
		mustExec(t, p.connect(t, ""), "update changed set v = v + 1")
		return r, r.exchange(request)
	}
	for _, e := range []struct {
		name    string
		request turn
		refusal string // if the transaction cannot move
	}{
		{"many messages", rawTurn(manyReads, runExtended("table changed"), end), "25001"},
		{"long Bind", rawTurn(longBind, end), "25001"},
		{"long Query", query("table changed" + padding), "25001"},
		{"Parse that is not analyzed", rawTurn(runExtended("table changed"+padding), end), "25001"},
		{"write after COMMIT", rawTurn(manyReads, runExtended("table changed", "commit", "delete from unchanged"), end), "25006"},
		{"lock with a long Bind", rawTurn(wireBytes(parse("", lock+" where $1 <> ''"), bind("", "", padding), execute("", 0)), end), "25006"},
		{"lock with a buffered Bind", rawTurn(wireBytes(parse("", lock+" where $1 <> ''"), bind("", "", padding[:300_000]), execute("", 0)), end), "25006"},
		{"lock after many messages", rawTurn(manyReads, runExtended(lock), end), "25006"},
		{"Parse that is not stored", rawTurn(runExtended("table changed"+strings.Repeat(padding, 7)), end), "25006"},
	} {
		r, got := run("close c", e.request)
		if !slices.Contains(got, fmt.Sprint("DataRow ", value)) || strings.HasPrefix(got[len(got)-2], "ErrorResponse") {
			t.Errorf("%s: %q, want %d", e.name, got[max(0, len(got)-4):], value)
		}
		r.exchange(query("commit"))
		r.expect(query("delete from unchanged"), "CommandComplete DELETE 0", "ReadyForQuery I")
		r.exchange(query("discard all"))

		r, got = run("select", e.request) // the cursor stays open
		// While the WAL stream is late, the reads of the unchanged table are refused too, with 25001.
		if last := got[len(got)-2]; !strings.HasPrefix(last, "ErrorResponse "+e.refusal) && !strings.HasPrefix(last, "ErrorResponse 25001") {
			t.Errorf("%s, with a cursor: %q, want %s", e.name, got[max(0, len(got)-4):], e.refusal)
		}
		r.exchange(query("rollback"))
		r.expect(query("delete from unchanged"), "CommandComplete DELETE 0", "ReadyForQuery I")
	}
	if got := queryInt(t, leader, "table changed"); got != value {
		t.Fatalf("the leader has %d, want %d", got, value)
	}

	// The proxy learns of a lock in a long Query only after the follower has taken it.
	r := p.dialRaw(t, nil)
	eventually(t, "a transaction on the follower", func() bool {
		for _, sql := range []string{"rollback", "begin read only", "declare c cursor for table unchanged"} {
			r.exchange(query(sql))
		}
		return strings.Contains(r.showVariable("node"), " follower")
	})
	r.exchange(query(lock + padding))
	r.exchange(query("commit"))
	r.Send(&pgproto3.Query{String: "table changed"})
	r.flush()
	r.expectFatal("25006")
}

// beginOnServingFollower begins a READ ONLY transaction that holds a connection to a follower.
func (r *rawClient) beginOnServingFollower(statements ...string) {
	r.t.Helper()
	eventually(r.t, "a transaction on the follower", func() bool {
		if r.mustRun("begin read only", "select now()"); strings.Contains(r.showVariable("node"), " follower") {
			return true
		}
		r.mustRun("rollback")
		return false
	})
	for _, sql := range statements {
		r.exchange(query(sql))
	}
}

// TestLongReadDoesNotWaitForLeader checks that a transaction on a follower responds to long requests
// while another transaction, perhaps of the same thread, holds the leader's pool.
func TestLongReadDoesNotWaitForLeader(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create table held ()", func(s *settings) { useLongWait(s); withOneConnection(s) })
	end := wireBytes(sync)
	holder, r := p.dialRaw(t, nil), p.dialRaw(t, nil)
	r.sendBatch(parse("length", "select length($1)"))
	holder.mustRun("begin", "lock held in access share mode")
	for name, c := range map[string]struct {
		request turn
		want    string
	}{
		"long Bind":             {messageTurn(bind("", "length", strings.Repeat("x", 300_000)), execute("", 0), sync), "DataRow 300000"},
		"long Bind after Parse": {messageTurn(parse("", "select length($1)"), bind("", "", strings.Repeat("x", 300_000)), execute("", 0), sync), "DataRow 300000"},
		"long Query":            {query("select 5" + strings.Repeat(" ", 3<<20)), "DataRow 5"},
		"many messages":         {rawTurn(slices.Repeat(wireBytes(parse("a", "select 1"), closeMsg('S', "a")), 2500), end), "CloseComplete"},
	} {
		r.beginOnServingFollower()
		if got := r.exchange(c.request); !slices.Contains(got, c.want) || got[len(got)-1] != "ReadyForQuery T" {
			t.Errorf("%s: %q", name, got[max(0, len(got)-4):])
		}
		r.mustRun("rollback")
	}
}

// TestLongPipelineWithBeginDoesNotWaitForLeader is like TestLongReadDoesNotWaitForLeader, for requests that
// begin their transaction.
func TestLongPipelineWithBeginDoesNotWaitForLeader(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create table held ()", func(s *settings) { useLongWait(s); withOneConnection(s) })
	holder, r := p.dialRaw(t, nil), p.dialRaw(t, nil)
	holder.mustRun("begin", "lock held in access share mode")
	read := func(size int) []byte {
		return wireBytes(parse("", "select length($1)"), bind("", "", strings.Repeat("x", size)), execute("", 0))
	}
	for name, request := range map[string][]byte{
		"two reads":   slices.Concat(runExtended("begin read only"), read(1), read(300_000)),
		"SET LOCAL":   slices.Concat(runExtended("begin read only", "set local work_mem = 1000"), read(300_000)),
		"COMMIT":      slices.Concat(runExtended("begin read only"), read(300_000), runExtended("commit")),
		"short":       runExtended("begin read only", "select set_config('app.t', '1', true)", "select 1", "savepoint s", "select 2", "commit"),
		"long Parse":  slices.Concat(runExtended("begin"), wireBytes(parse("s", "select 1"+strings.Repeat(" ", 300_000)))),
		"beyond 4 MB": slices.Concat(runExtended("begin read only", "savepoint s"), slices.Repeat(read(100_000), 50)),
	} {
		got := r.exchange(rawTurn(request, wireBytes(sync)))
		if slices.ContainsFunc(got, func(line string) bool { return strings.HasPrefix(line, "ErrorResponse") }) {
			t.Errorf("%s: %q", name, got[max(0, len(got)-4):])
		}
		if got[len(got)-1] != "ReadyForQuery I" {
			r.mustRun("rollback")
		}
	}
}

// TestRequestThatEndsFailedFollowerTxn checks that a request which rolls back a failed transaction
// and goes on reads no stale row, and that a request which fails leaves the savepoints alone.
func TestRequestThatEndsFailedFollowerTxn(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v; create table unchanged ()",
		func(s *settings) {
			useLongWait(s)
			s.session.LeaderWait = 500 * time.Millisecond
		})
	follower, writer := c.Followers()[0], p.connect(t, "")
	end, flush, padding := wireBytes(sync), wireBytes(&pgproto3.Flush{}), strings.Repeat(" ", 5<<20)
	longBind := wireBytes(bind("", "read", padding[:300_000]), execute("", 0))
	longRead := slices.Concat(wireBytes(parse("", "select v from changed where $1 <> ''")), wireBytes(bind("", "", padding[:300_000]), execute("", 0)))
	const savepoint, cursor = "savepoint s", "declare c cursor for table unchanged"
	for i, e := range []struct {
		name, before string
		requests     []turn
		refused      bool
	}{
		{"long read", savepoint, []turn{rawTurn(runExtended("rollback"), longRead, end)}, false},
		{"long read after ROLLBACK TO", savepoint, []turn{rawTurn(runExtended("rollback to s"), longRead, end)}, false},
		{"long Bind after ROLLBACK TO", savepoint, []turn{rawTurn(runExtended("rollback to s"), longBind, end)}, false},
		{"Flush", savepoint, []turn{rawTurn(runExtended("rollback", "table changed"), flush, end)}, false},
		{"Close first", savepoint, []turn{rawTurn(wireBytes(closeMsg('S', "x")), runExtended("rollback", "table changed"), end)}, false},
		{"long Query", "select", []turn{query("rollback; table changed" + padding)}, false},
		{"failed long Bind", savepoint, []turn{rawTurn(longBind, end), query("rollback to s"), query("table changed")}, true},
		{"long Query with a savepoint", savepoint, []turn{query("rollback to s; table changed" + padding)}, true},
		{"Parse first", savepoint, []turn{rawTurn(wireBytes(parse("x", "commit")), runExtended("rollback", "table changed"), end)}, true},
		{"open cursor", cursor + ";" + savepoint, []turn{rawTurn(runExtended("rollback to s", "table changed"), end)}, true},
	} {
		r := p.dialRaw(t, nil)
		r.sendBatch(parse("read", "select v from changed where $1 <> ''"))
		r.beginOnServingFollower(append(strings.Split(e.before, ";"), "select 1/0")...)
		pgtest.Must(t, follower.PauseReplay(t.Context()))
		mustExec(t, writer, "update changed set v = v + 1")
		var got []string
		for _, request := range e.requests {
			got = r.exchange(request)
		}
		if !slices.Contains(got, fmt.Sprint("DataRow ", i+1)) && !(e.refused && strings.HasPrefix(got[0], "ErrorResponse 25001")) {
			t.Errorf("%s: %q, want %d", e.name, got, i+1)
		}
		pgtest.Must(t, follower.ResumeReplay(t.Context()))
		if e.refused {
			r.mustRun("rollback to s")
		}
		r.mustRun("rollback")
	}

	// A request that reads nothing does not need a current follower.
	for _, encoding := range []string{"UTF8", "SJIS"} {
		r := p.dialRaw(t, map[string]string{"client_encoding": encoding})
		r.beginOnServingFollower(cursor, savepoint, "select 1/0")
		pgtest.Must(t, follower.PauseReplay(t.Context()))
		mustExec(t, writer, "update changed set v = v + 1")
		r.mustRun("rollback to s; release s", "rollback")
		pgtest.Must(t, follower.ResumeReplay(t.Context()))
	}
}

// TestFollowerTxnLeavesSessionUsable runs statements that create no state on the transaction's follower,
// or that the proxy must refuse before they do.
func TestFollowerTxnLeavesSessionUsable(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	createTable(t, "usable")
	p := startProxy(t, sharedCluster(t), useLongWait)
	p.awaitCatalog(t)
	cursor, big := query("declare c cursor for select 1"), strings.Repeat("x", 600_000)
	var manySets []turn
	for i := range 400 {
		manySets = append(manySets, query(fmt.Sprintf("set local usable.a_long_name_of_a_setting_%d = 1", i)))
	}
	for _, c := range []struct {
		name   string
		before []string
		turns  []turn
		last   string
	}{
		{"failed", nil, []turn{query("select 1/0"), query("select setseed(0.5)")}, "ErrorResponse 25P02"},
		{"client's names", nil, []turn{cursor, query("execute one"), messageTurn(bind("", "length", big), execute("", 0), sync)}, "CommandComplete SELECT"},
		{"long value", nil, []turn{messageTurn(parse("", "select length(set_config('usable.v', $1, false))"), bind("", "", strings.Repeat(big, 5)), execute("", 0), sync)}, "CommandComplete SELECT"},
		{"many settings", nil, manySets, "CommandComplete SET"},
		{"large settings", []string{"set usable.a = '" + big + "'", "set usable.b = '" + big + "'"}, []turn{cursor, query("set work_mem = 100")}, "ErrorResponse 25006"},
	} {
		r := p.dialRaw(t, nil)
		r.sendBatch(parse("one", "select 1"), parse("length", "select length($1)"))
		r.mustRun(c.before...)
		r.beginOnServingFollower()
		if got := r.runConversation(c.turns); !strings.Contains(got[len(got)-2], c.last) {
			t.Errorf("%s: %q, want %s", c.name, got[len(got)-2:], c.last)
		}
		r.mustRun("commit", "insert into usable values (1)")
	}
}

// TestTooManySettingsPinToLeader checks that the SET which pins a session does not run on a follower.
func TestTooManySettingsPinToLeader(t *testing.T) {
	t.Parallel()
	createTable(t, "many_settings")
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitCatalog(t)
	r := p.dialRaw(t, nil)
	for i := range 8 {
		r.exchange(query(fmt.Sprintf("set many.s%d = '%s'", i, strings.Repeat("x", 200<<10))))
	}
	if r.showVariable("pinned") == "" {
		t.Fatal("the session is not pinned")
	}
	r.expect(query("insert into many_settings values (1)"), "CommandComplete INSERT 0 1", "ReadyForQuery I")
}

// TestLongBindAfterPrepare streams a Bind on a connection that has the statements under the client's names.
func TestLongBindAfterPrepare(t *testing.T) {
	t.Parallel()
	value := strings.Repeat("x", 300_000)
	expectSameAsDirect(t, map[string][]turn{"unnamed and named": {
		query("prepare p as select 1"), messageTurn(parse("s", "select length($1)"), sync),
		messageTurn(parse("", "select length($1)"), bind("", "", value), execute("", 0), sync),
		messageTurn(bind("", "s", value), execute("", 0), sync), query("deallocate all"),
	}})
}
