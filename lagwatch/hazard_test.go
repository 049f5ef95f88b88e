package lagwatch

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// quietSettings disable autovacuum and timed checkpoints, so that the leader writes little WAL of
// its own during a test.
var quietSettings = map[string]string{"autovacuum": "off", "checkpoint_timeout": "1h"}

// never is longer than any test. It disables a timer.
const never = time.Hour

// TestHazards reproduces, on one shared cluster, the situations in which a naive token is too low
// or a correct token is never reached.
func TestHazards(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1, Settings: quietSettings})
	suspendBackgroundWAL(t, c.Leader())
	leader, follower := dialNode(t, c.Leader()), dialNode(t, c.Followers()[0])
	exec(t, leader, "CREATE TABLE kept (k bigint PRIMARY KEY)")
	h := &hazardSuite{t: t, nodes: c.Nodes(), leader: leader, follower: follower}
	h.noNudge = h.startWatcher(t, Options{Interval: 20 * time.Millisecond, NudgeAfter: never})

	t.Run("asynchronous commit", h.testAsynchronousCommit)
	t.Run("sampled before the commit record", h.testSampleBeforeCommitRecord)
	t.Run("end of a page", h.testPageEnd)
	t.Run("end of a segment", h.testSegmentEnd)
	t.Run("open transaction", h.testOpenTransaction)
	t.Run("unfinished record", h.testPartialRecord)
	t.Run("late replay is not nudged", h.testDelayedReplay)
	t.Run("pace", h.testSampleRate)
	t.Run("connections end with the watcher", h.testCloseEndsConnections)
}

type hazardSuite struct {
	t                *testing.T
	nodes            []*pgcluster.Node // nodes[0] is the leader
	leader, follower *pgx.Conn
	noNudge          *testWatcher // a watcher that never forces a WAL flush
	key              int
}

// startWatcher starts a Watcher and waits until both nodes are Usable.
func (h *hazardSuite) startWatcher(t *testing.T, o Options) *testWatcher {
	t.Helper()
	w := startWatcher(t, o, h.nodes...)
	w.awaitStates("leader 0: usable usable")
	return w
}

func (h *hazardSuite) insertRow(t *testing.T, on *pgx.Conn) int {
	t.Helper()
	h.key++
	exec(t, on, "INSERT INTO kept VALUES ($1)", h.key)
	return h.key
}

func (h *hazardSuite) followerHasRow(t *testing.T, key int) bool {
	t.Helper()
	return queryValue[bool](t, h.follower, "SELECT EXISTS (SELECT FROM kept WHERE k = $1)", key)
}

// flushWAL flushes any WAL that an earlier subtest left unflushed.
func (h *hazardSuite) flushWAL(t *testing.T) {
	t.Helper()
	exec(t, h.leader, "SELECT pg_logical_emit_message(true, '', '')")
}

// testAsynchronousCommit shows that pg_current_wal_flush_lsn() can be below an asynchronous commit,
// and so allow a stale read. The watcher's token covers the commit, and the nudge avoids waiting
// for the WAL writer.
func (h *hazardSuite) testAsynchronousCommit(t *testing.T) {
	w := h.startWatcher(t, Options{NudgeAfter: 2 * time.Millisecond})
	must(t, h.nodes[0].Set(soon(t), "wal_writer_delay", "10s"))
	defer func() { must(t, h.nodes[0].Set(soon(t), "wal_writer_delay", "200ms")) }()
	writer := dialNode(t, h.nodes[0])
	exec(t, writer, "SET synchronous_commit = off")
	const commits = 20
	below, stale := 0, 0
	for range commits {
		key := h.insertRow(t, writer)
		naive, right := queryLSN(t, writer, "pg_current_wal_flush_lsn"), w.currentToken()
		if naive < right.LSN {
			below++
		}
		if queryLSN(t, h.follower, "pg_last_wal_replay_lsn") >= naive && !h.followerHasRow(t, key) {
			stale++
		}
		need, ready := replayCondition(1, right)
		w.awaitView("the follower has an asynchronous commit", need, ready)
		if !h.followerHasRow(t, key) {
			t.Errorf("key %d is not on a follower at %v", key, right)
		}
	}
	if below == 0 || stale == 0 {
		t.Errorf("control: of %d flushed positions %d were below the commit and %d served a stale read", commits, below, stale)
	}
	t.Logf("of %d flushed positions %d were below the commit, %d served a stale read; %d nudges", commits, below, stale, w.Stat().Nudges)
}

// testSampleBeforeCommitRecord shows that an LSN read in the same query string as a write precedes
// the commit record. The watcher's sample begins after the acknowledgement and covers the commit.
func (h *hazardSuite) testSampleBeforeCommitRecord(t *testing.T) {
	results, err := h.leader.PgConn().Exec(soon(t), fmt.Sprintf(
		"INSERT INTO kept VALUES (%d); SELECT pg_current_wal_insert_lsn()", h.key+1)).ReadAll()
	must(t, err)
	h.key++
	early, err := lsn.Parse(string(results[1].Rows[0][0]))
	must(t, err)
	end := queryLSN(t, h.leader, "pg_current_wal_insert_lsn")
	if early >= end {
		t.Errorf("control: sampled at %v in the query string, the commit ends at %v", early, end)
	}
	if got := h.noNudge.currentToken(); got.LSN < lsn.Normalize(end, 16<<20) {
		t.Errorf("the watcher sampled %v, the commit ends at %v", got, end)
	}
}

// insertAtPageEnd commits a transaction whose commit record ends exactly at a page boundary. It
// returns the resulting pg_current_wal_insert_lsn(), which points after the next page's unwritten
// header.
func (h *hazardSuite) insertAtPageEnd(t *testing.T) lsn.LSN {
	t.Helper()
	commit := func(extra int) lsn.LSN {
		exec(t, h.leader, "SELECT pg_logical_emit_message(true, '', repeat('x', $1))", 300+extra)
		return queryLSN(t, h.leader, "pg_current_wal_insert_lsn")
	}
	for range 20 {
		before := commit(0)
		after := commit(0)
		left := walPageSize - int(after%walPageSize)
		size := int(after - before) // WAL size of a message and its commit record, if both are in one page
		if before/walPageSize != after/walPageSize || left < size {
			continue
		}
		if got := commit(left - size); got%walPageSize == 24 {
			return got
		}
	}
	t.Fatal("no commit ended with a page")
	return 0
}

// replayStalls checks that the follower does not reach need while the leader is idle. It returns
// false if the leader wrote WAL meanwhile, which makes the check inconclusive.
func (h *hazardSuite) replayStalls(t *testing.T, need lsn.Position) bool {
	t.Helper()
	insert := queryLSN(t, h.leader, "pg_current_wal_insert_lsn")
	wait, ready := replayCondition(1, need)
	v, reached := h.noNudge.awaitViewFor(400*time.Millisecond, wait, ready)
	if now := queryLSN(t, h.leader, "pg_current_wal_insert_lsn"); now != insert {
		t.Logf("the leader wrote background WAL: %v, then %v", insert, now)
		return false
	}
	if reached {
		t.Fatalf("control: %v was reached, at %v", need, v.Nodes[1].Position)
	}
	return true
}

// followerHasNoLag reports whether v shows zero lag for node 1.
func followerHasNoLag(v *topology.View) bool { return v.Nodes[1].Lag == 0 && v.Nodes[1].LagBytes == 0 }

// maxAttempts limits how often a subtest retries after background WAL on the leader has disturbed
// it.
const maxAttempts = 8

func (h *hazardSuite) testPageEnd(t *testing.T) {
	for range maxAttempts {
		raw := h.insertAtPageEnd(t)
		token := h.noNudge.currentToken()
		if token.LSN != raw-24 {
			t.Logf("the leader wrote background WAL: %v, then %v", raw, token)
			continue
		}
		wait, ready := replayCondition(1, token)
		h.noNudge.awaitView("the follower is at the end of the page", wait, ready)
		if h.replayStalls(t, lsn.Position{Timeline: 1, LSN: raw}) {
			return
		}
	}
	t.Error("the hazard could not be reproduced")
}

func (h *hazardSuite) testSegmentEnd(t *testing.T) {
	for range maxAttempts {
		h.insertRow(t, h.leader)
		exec(t, h.leader, "SELECT pg_switch_wal()")
		raw := queryLSN(t, h.leader, "pg_current_wal_insert_lsn")
		token := h.noNudge.currentToken()
		if raw%(16<<20) != 40 || token.LSN != raw-40 {
			t.Logf("the leader wrote background WAL: %v, %v", raw, token)
			continue
		}
		wait, ready := replayCondition(1, token)
		h.noNudge.awaitView("the follower is at the end of the segment", wait, ready)
		if h.replayStalls(t, lsn.Position{Timeline: 1, LSN: raw}) {
			return
		}
	}
	t.Error("the hazard could not be reproduced")
}

// testOpenTransaction checks that one nudge releases all reads whose token includes the unflushed
// WAL of another session's open transaction.
func (h *hazardSuite) testOpenTransaction(t *testing.T) {
	w := h.startWatcher(t, Options{})
	other := dialNode(t, h.nodes[0])
	for range maxAttempts {
		h.flushWAL(t)
		h.insertRow(t, h.leader)
		exec(t, other, "BEGIN")
		h.insertRow(t, other)
		token := h.noNudge.currentToken()
		if !h.replayStalls(t, token) {
			exec(t, other, "ROLLBACK")
			continue
		}
		h.noNudge.awaitView("it is no lag: the follower has all that it could get", Need{Node: -1}, followerHasNoLag)

		const readers = 20
		woken := make(chan struct{}, readers)
		for range readers {
			need, ready := replayCondition(1, token)
			defer w.Await(need, ready, func() { woken <- struct{}{} }).Cancel()
		}
		begun := time.Now()
		for range readers {
			select {
			case <-woken:
			case <-time.After(10 * time.Second):
				t.Fatalf("not reached with nudges: %+v", w.Stat())
			}
		}
		t.Logf("%d readers went on after %v", readers, time.Since(begun))
		w.expectNudges(1) // one nudge serves all readers
		exec(t, other, "COMMIT")
		return
	}
	t.Error("the hazard could not be reproduced")
}

// testPartialRecord checks the case in which the leader's background flush ends inside a record.
// Replay cannot reach that flush LSN, but the follower must not count as lagging.
func (h *hazardSuite) testPartialRecord(t *testing.T) {
	w := h.startWatcher(t, Options{})
	other := dialNode(t, h.nodes[0])
	for range maxAttempts {
		// An asynchronous commit wakes the WAL writer, which then runs every 200 ms.
		exec(t, other, "SET synchronous_commit = off")
		h.insertRow(t, other)
		exec(t, other, "BEGIN")
		exec(t, other, "SELECT pg_logical_emit_message(false, '', repeat('x', 20000))")
		end := h.noNudge.currentToken()
		v := h.noNudge.awaitView("the leader flushes whole pages", Need{Leader: true, Followers: true, Node: -1}, func(v *topology.View) bool {
			l := v.Nodes[0]
			return l.Position != end || l.Received%walPageSize == 0 && l.Received > end.LSN-walPageSize && v.Nodes[1].Received >= l.Received
		})
		flushed := v.Nodes[0].Received
		if v.Nodes[0].Position != end || flushed >= end.LSN || !h.replayStalls(t, lsn.Position{Timeline: 1, LSN: flushed}) {
			exec(t, other, "ROLLBACK")
			continue // the leader wrote background WAL, or the record ended at a page boundary
		}
		h.noNudge.awaitView("it is no lag: the follower has replayed all that it can", Need{Node: -1}, followerHasNoLag)
		need, ready := replayCondition(1, end)
		w.awaitView("a nudge has the rest of the record flushed", need, ready)
		w.expectNudges(1)
		exec(t, other, "ROLLBACK")
		return
	}
	t.Error("the hazard could not be reproduced")
}

// testDelayedReplay checks that no nudge is sent when the leader has flushed the position and only
// the follower's replay is late.
func (h *hazardSuite) testDelayedReplay(t *testing.T) {
	w := h.startWatcher(t, Options{NudgeAfter: time.Millisecond})
	must(t, h.nodes[1].SetApplyDelay(soon(t), time.Hour))
	h.insertRow(t, h.leader)
	need, ready := replayCondition(1, w.currentToken())
	if _, reached := w.awaitViewFor(200*time.Millisecond, need, ready); reached {
		t.Error("control: reached while replay waits")
	}
	must(t, h.nodes[1].SetApplyDelay(soon(t), 0))
	w.awaitView("replay goes on", need, ready)
	w.expectNudges(0)
}

// testSampleRate checks that a follower is sampled frequently only while a Wait needs it, and at
// most once per DemandInterval.
func (h *hazardSuite) testSampleRate(t *testing.T) {
	const demand = 500 * time.Microsecond
	w := h.startWatcher(t, Options{DemandInterval: demand, Interval: never})
	samples := func() (leader, follower uint64) {
		s := w.Stat()
		return s.Nodes[0].Samples, s.Nodes[1].Samples
	}
	idle := func() {
		t.Helper()
		pgtest.Eventually(t, "nobody waits, and nothing is sampled", func() bool {
			l, f := samples()
			time.Sleep(100 * time.Millisecond)
			l2, f2 := samples()
			return l2 == l && f2 == f
		})
	}
	idle()
	begun := time.Now()
	l, f := samples()
	pgtest.Eventually(t, "ten samples for those who wait", func() bool {
		// Use short Waits, because sampling backs off as a Wait ages.
		w.awaitViewFor(time.Millisecond, Need{Followers: true, Node: -1}, func(*topology.View) bool { return false })
		_, f2 := samples()
		return f2-f >= 10
	})
	l2, f2 := samples()
	if most := uint64(time.Since(begun)/demand) + 2; l2 != l || f2-f > most {
		t.Errorf("waiting for followers gave %d samples of the leader and %d of the follower, at most %d wanted", l2-l, f2-f, most)
	}
	idle()
}

// testCloseEndsConnections checks that Close leaves no connection on any server, including the
// nudger's.
func (h *hazardSuite) testCloseEndsConnections(t *testing.T) {
	w := startWatcher(t, Options{NudgeAfter: time.Nanosecond}, h.nodes...)
	w.awaitStates("leader 0: usable usable")
	const count = "SELECT count(*) FROM pg_stat_activity WHERE application_name IN ('lsnproxy-watch', 'lsnproxy-probe')"
	on := []*pgx.Conn{h.leader, h.follower}
	var with [2]int
	want := [2]int{3, 2} // two watchers on each node, and one nudger on the leader
	// The nudger connects asynchronously, and the backends of closed connections take a moment to exit.
	for end := time.Now().Add(10 * time.Second); with != want && time.Now().Before(end); {
		w.awaitViewFor(100*time.Millisecond, Need{Node: -1, Position: lsn.Position{Timeline: 1, LSN: 1 << 60}}, func(*topology.View) bool { return false })
		for i, conn := range on {
			with[i] = queryValue[int](t, conn, count)
		}
	}
	w.Close()
	h.noNudge.Close()
	for i, conn := range on {
		for end := time.Now().Add(10 * time.Second); queryValue[int](t, conn, count) != 0; time.Sleep(5 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("%d connections to node %d are left", queryValue[int](t, conn, count), i)
			}
		}
	}
	if with != want {
		t.Errorf("there were %v connections before", with)
	}
	if s := strings.TrimSpace(w.log.String()); w.log.countLines("could not force a WAL flush") != 0 {
		t.Errorf("the log says\n%s", s)
	}
}
