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
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table changed as select 0 v; create table unchanged()",
		func(s *settings) { s.session.LeaderWait, s.watch.Timeout = 500*time.Millisecond, time.Minute })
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
