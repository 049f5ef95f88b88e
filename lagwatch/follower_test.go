package lagwatch

import (
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// TestFollowers has followers fall behind, die and come back, and connections
// break, under a leader that stays.
func TestFollowers(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2, Faults: true, Settings: quietSettings})
	f := &followerSuite{nodes: c.Nodes(), leader: dialNode(t, c.Leader())}
	exec(t, f.leader, "CREATE TABLE kept (k bigint PRIMARY KEY)")

	t.Run("idle leader", f.testIdleLeader)
	t.Run("behind in bytes", f.testByteLag)
	t.Run("behind in time", f.testTimeLag)
	t.Run("replay paused", f.testPausedReplay)
	t.Run("receiver without a connection", f.testDisconnectedReceiver)
	t.Run("receiver that only tries to connect", f.testConnectingReceiver)
	t.Run("fed by an archive", f.testArchiveRecovery)
	t.Run("position goes back over a crash", f.testReplayLSNAfterCrash)
	t.Run("connection ended by an administrator", f.testTerminatedConnection)
	t.Run("sample under way", f.testSampleInFlight)
	t.Run("leader does not answer", f.testUnresponsiveLeader)
	t.Run("leader restarts", f.testLeaderRestart)
}

type followerSuite struct {
	nodes  []*pgcluster.Node // 0 leads
	leader *pgx.Conn
	key    int
}

func (f *followerSuite) startWatcher(t *testing.T, o Options) *testWatcher {
	t.Helper()
	w := startWatcher(t, o, f.nodes...)
	w.awaitStates("leader 0: usable usable usable")
	return w
}

func (f *followerSuite) insertRow(t *testing.T) int {
	t.Helper()
	f.key++
	exec(t, f.leader, "INSERT INTO kept VALUES ($1)", f.key)
	return f.key
}

// A leader that writes nothing leaves nobody behind, however strict the limit.
func (f *followerSuite) testIdleLeader(t *testing.T) {
	defer suspendBackgroundWAL(t, f.nodes[0])()
	w := f.startWatcher(t, Options{MaxLag: 100 * time.Millisecond})
	behind := func(v *topology.View) bool {
		return summarizeView(v) != "leader 0: usable usable usable" || v.Nodes[1].Lag != 0 || v.Nodes[2].Lag != 0
	}
	w.awaitView("nobody is behind", Need{Node: -1}, func(v *topology.View) bool { return !behind(v) })
	if v, changed := w.awaitViewFor(700*time.Millisecond, Need{Node: -1}, behind); changed {
		t.Errorf("behind an idle leader: %s %+v", summarizeView(v), v)
	}
}

// A follower that is too far behind is dropped at once, stays dropped while it
// catches up, and is back when it has been near for a while.
func (f *followerSuite) testByteLag(t *testing.T) {
	const limit = 100_000
	w := f.startWatcher(t, Options{Interval: 50 * time.Millisecond, MaxLagBytes: limit})
	must(t, f.nodes[1].SetApplyDelay(soon(t), time.Hour))
	for range 20 {
		exec(t, f.leader, "SELECT pg_logical_emit_message(true, '', repeat('x', 10000))")
	}
	v := w.awaitStates("leader 0: usable lagging usable")
	if n := v.Nodes[1]; n.LagBytes <= limit || n.Detail == "" {
		t.Errorf("dropped at %d bytes: %q", n.LagBytes, n.Detail)
	}
	stuck := w.board.View().Nodes[1].Sampled
	must(t, f.nodes[1].SetApplyDelay(soon(t), 0))
	v = w.awaitStates("leader 0: usable usable usable")
	if d := v.Nodes[1].Sampled.Since(stuck); d < 100*time.Millisecond {
		t.Errorf("taken back %v after it was seen stuck: want three samples under half of the limit", d)
	}
	if n := v.Nodes[1]; n.LagBytes > limit/2 {
		t.Errorf("taken back %d bytes behind", n.LagBytes)
	}
	address := f.nodes[1].Addr()
	w.expectLogLines(1, "node changed", address, "state=lagging")
	w.expectLogLines(1, "node changed", address, "was=lagging")
}

// The same in time: a follower that applies everything late.
func (f *followerSuite) testTimeLag(t *testing.T) {
	w := f.startWatcher(t, Options{MaxLag: 400 * time.Millisecond})
	must(t, f.nodes[1].SetApplyDelay(soon(t), time.Hour))
	level := w.awaitView("it has everything", Need{Node: -1}, func(v *topology.View) bool { return v.Nodes[1].Lag == 0 }).Nodes[0].Sampled
	begun := time.Now()
	first := f.insertRow(t)
	var v *topology.View
	for dropped := false; !dropped; f.insertRow(t) { // an idle leader would leave nobody behind
		v, dropped = w.awaitViewFor(20*time.Millisecond, Need{Node: -1}, func(v *topology.View) bool {
			return summarizeView(v) == "leader 0: usable lagging usable"
		})
		if time.Since(begun) > time.Minute {
			t.Fatalf("not dropped: %s %+v", summarizeView(v), v)
		}
	}
	// The leader was last seen where the follower is when it was level, or later.
	if n, most := v.Nodes[1], v.Nodes[0].Sampled.Since(level); n.Lag <= 400*time.Millisecond || n.Lag > most+400*time.Millisecond/64 {
		t.Errorf("%v after it was level it is %v behind", most, n.Lag)
	}
	if queryValue[bool](t, dialNode(t, f.nodes[1]), "SELECT EXISTS (SELECT FROM kept WHERE k = $1)", first) {
		t.Error("control: the follower has what it should not have applied yet")
	}
	must(t, f.nodes[1].SetApplyDelay(soon(t), 0))
	w.awaitStates("leader 0: usable usable usable")
}

// A follower whose replay is paused is dropped at once, also if it has everything
// and whatever the limits, and comes back as others do.
func (f *followerSuite) testPausedReplay(t *testing.T) {
	w := f.startWatcher(t, Options{Interval: 50 * time.Millisecond})
	must(t, f.nodes[1].PauseReplay(soon(t)))
	v := w.awaitStates("leader 0: usable lagging usable")
	if n := v.Nodes[1]; n.Detail != "replay is paused" {
		t.Errorf("dropped because: %s", n.Detail)
	}
	paused := w.board.View().Nodes[1].Sampled
	must(t, f.nodes[1].ResumeReplay(soon(t)))
	v = w.awaitStates("leader 0: usable usable usable")
	if d := v.Nodes[1].Sampled.Since(paused); d < 100*time.Millisecond {
		t.Errorf("taken back %v after it was seen paused", d)
	}
}

// A follower whose receiver has no connection falls behind though the leader writes
// nothing. One that has it back within the limit stays. Every login can tell.
func (f *followerSuite) testDisconnectedReceiver(t *testing.T) {
	const limit = 2 * time.Second
	exec(t, f.leader, "CREATE ROLE nobody LOGIN")
	w := f.startWatcher(t, Options{User: "nobody", Interval: 50 * time.Millisecond, MaxLag: limit})
	both := "leader 0: usable usable usable"
	changed := func(v *topology.View) bool { return summarizeView(v) != both }
	must(t, f.nodes[1].Set(soon(t), "primary_conninfo", "host=/nowhere"))
	if v, early := w.awaitViewFor(limit/4, Need{Node: -1}, changed); early {
		t.Errorf("dropped too early: %s %+v", summarizeView(v), v)
	}
	must(t, f.nodes[1].Follow(soon(t), f.nodes[0]))
	if v, late := w.awaitViewFor(limit, Need{Node: -1}, changed); late {
		t.Errorf("dropped, though it is connected again: %s %+v", summarizeView(v), v)
	}
	must(t, f.nodes[1].Set(soon(t), "primary_conninfo", "host=/nowhere"))
	v := w.awaitStates("leader 0: usable lagging usable")
	if n := v.Nodes[1]; !strings.Contains(n.Detail, "receiver") {
		t.Errorf("dropped because: %s", n.Detail)
	}
	must(t, f.nodes[1].Follow(soon(t), f.nodes[0]))
	w.awaitStates(both)
}

// A receiver whose leader is mute waits for an answer without end. PostgreSQL 19 shows it
// all the time.
func (f *followerSuite) testConnectingReceiver(t *testing.T) {
	mute, err := net.Listen("tcp", "127.0.0.1:0") // nobody accepts: the kernel does
	must(t, err)
	defer mute.Close()
	defer suspendBackgroundWAL(t, f.nodes[0])() // only what is missing tells
	const limit = 500 * time.Millisecond
	w := f.startWatcher(t, Options{Interval: 50 * time.Millisecond, MaxLag: limit})
	host, port, err := net.SplitHostPort(mute.Addr().String())
	must(t, err)
	must(t, f.nodes[1].Set(soon(t), "primary_conninfo", "user=postgres host="+host+" port="+port))
	v := w.awaitStates("leader 0: usable lagging usable")
	if n := v.Nodes[1]; !strings.Contains(n.Detail, "receiver") {
		t.Errorf("dropped because: %s", n.Detail)
	}
	must(t, f.nodes[1].Follow(soon(t), f.nodes[0]))
	must(t, mute.Close()) // which ends the attempt
	w.awaitStates("leader 0: usable usable usable")
}

// A follower that is fed by an archive has no receiver to miss.
func (f *followerSuite) testArchiveRecovery(t *testing.T) {
	defer suspendBackgroundWAL(t, f.nodes[0])() // there is no archive, so the follower has to have all before
	follower := dialNode(t, f.nodes[1])
	pgtest.Eventually(t, "the follower has replayed everything", func() bool {
		return queryLSN(t, follower, "pg_last_wal_replay_lsn") == lsn.Normalize(queryLSN(t, f.leader, "pg_current_wal_insert_lsn"), 16<<20)
	})
	must(t, f.nodes[1].Set(soon(t), "primary_conninfo", ""))
	must(t, f.nodes[1].Restart(soon(t)))
	w := f.startWatcher(t, Options{Interval: 50 * time.Millisecond, MaxLag: 200 * time.Millisecond})
	if v, changed := w.awaitViewFor(time.Second, Need{Node: -1}, func(v *topology.View) bool {
		return summarizeView(v) != "leader 0: usable usable usable"
	}); changed {
		t.Errorf("without a receiver: %s %+v", summarizeView(v), v)
	}
	if got := queryValue[bool](t, dialNode(t, f.nodes[1]), "SELECT EXISTS (SELECT FROM pg_stat_wal_receiver)"); got {
		t.Error("control: there is a receiver")
	}
	must(t, f.nodes[1].Follow(soon(t), f.nodes[0]))
}

// A follower that crashed comes back with an older position. What was known of
// it before is forgotten with the connection and proves nothing for a new one.
func (f *followerSuite) testReplayLSNAfterCrash(t *testing.T) {
	w := f.startWatcher(t, Options{Interval: 20 * time.Millisecond})
	// A restart replays from here. Then the follower must not apply what follows.
	exec(t, f.leader, "CHECKPOINT")
	need, ready := replayCondition(1, w.currentToken())
	w.awaitView("the follower has the checkpoint", need, ready)
	exec(t, dialNode(t, f.nodes[1]), "CHECKPOINT")

	key := f.insertRow(t)
	token := w.currentToken()
	opened := topology.Now() // of a connection that is not there any more later
	need, ready = replayCondition(1, token)
	before := w.awaitView("the follower has the row", need, ready)
	if !before.Proves(&before.Nodes[1], opened, token) {
		t.Error("the view does not prove what was just waited for")
	}

	must(t, f.nodes[1].Set(soon(t), "recovery_min_apply_delay", "1h"))
	must(t, f.nodes[1].Kill())
	down := w.awaitStates("leader 0: usable down usable")
	if n := down.Nodes[1]; !n.Position.IsZero() || n.Watched != 0 || down.Proves(&n, opened, token) {
		t.Errorf("a dead follower still has %+v", n)
	}
	must(t, f.nodes[1].Start(soon(t)))
	back := w.awaitStates("leader 0: usable usable usable")
	conn := dialNode(t, f.nodes[1])
	reopened := topology.Now()
	// Control: the position known before the crash says that the row is there.
	if !before.History.Covers(before.Nodes[1].Position, token) || queryValue[bool](t, conn, "SELECT EXISTS (SELECT FROM kept WHERE k = $1)", key) {
		t.Error("control: the follower did not go back")
	}
	if n := back.Nodes[1]; n.Position.LSN >= before.Nodes[1].Position.LSN || n.Watched <= before.Nodes[1].Watched {
		t.Errorf("the follower is back as %+v, was %+v", n, before.Nodes[1])
	}
	if before.Proves(&before.Nodes[1], reopened, token) || back.Proves(&back.Nodes[1], reopened, token) {
		t.Error("a sample taken before the connection was opened proves something about it")
	}
	wait := Need{Node: 1, Position: token}
	applied := func(v *topology.View) bool { return v.Proves(&v.Nodes[1], reopened, token) }
	if v, reached := w.awaitViewFor(200*time.Millisecond, wait, applied); reached {
		t.Errorf("not applied, and proved: %+v", v.Nodes[1])
	}
	must(t, f.nodes[1].SetApplyDelay(soon(t), 0))
	w.awaitView("the follower has the row again", wait, applied)
	if !queryValue[bool](t, conn, "SELECT EXISTS (SELECT FROM kept WHERE k = $1)", key) {
		t.Error("proved, and the row is not there")
	}
}

// A single broken connection does not make a leader dead: no view without it.
func (f *followerSuite) testTerminatedConnection(t *testing.T) {
	w := f.startWatcher(t, Options{Interval: 20 * time.Millisecond})
	before := w.board.View()
	time.Sleep(50 * time.Millisecond) // a connection that broke at once is not tried again at once
	lost := make(chan struct{})
	defer w.Await(Need{Node: -1}, func(v *topology.View) bool { return v.Leader != 0 }, func() { close(lost) }).Cancel()
	exec(t, f.leader, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'lsnproxy-watch'")
	w.awaitView("sampled over a new connection", Need{Node: -1}, func(v *topology.View) bool {
		return v.Nodes[0].Watched > before.Nodes[0].Watched
	})
	select {
	case <-lost:
		t.Error("there was a view without a leader")
	default:
	}
	if s := w.Stat(); s.Nodes[0].Failures != 1 || s.Nodes[1].Failures != 0 {
		t.Errorf("the counters say %+v", s)
	}
}

// A sample counts from when it was asked for, not from when its answer came: one
// that was under way when a commit was acknowledged may not cover it.
func (f *followerSuite) testSampleInFlight(t *testing.T) {
	w := f.startWatcher(t, Options{Interval: time.Millisecond})
	near, err := pgx.Connect(soon(t), "postgres://postgres@"+f.nodes[0].ServerAddr()+"/postgres?sslmode=disable")
	must(t, err)
	defer near.Close(soon(t))
	f.nodes[0].Network().SetDelay(10 * time.Millisecond)
	defer f.nodes[0].Network().SetDelay(0)
	late := 0               // commits acknowledged while an earlier sample was under way
	for phase := range 25 { // of a sample that takes 20 ms
		time.Sleep(time.Duration(phase) * time.Millisecond)
		f.key++
		exec(t, near, "INSERT INTO kept VALUES ($1)", f.key)
		acknowledged := topology.Now()
		end := lsn.Normalize(queryLSN(t, near, "pg_current_wal_insert_lsn"), 16<<20)
		if token := w.currentToken(); token.LSN < end {
			t.Errorf("the token %v is below the end of the commit, %v", token, end)
		}
		if v := w.board.View(); v.Nodes[0].Sampled.Since(acknowledged) > time.Millisecond {
			late++
		}
	}
	if late == 0 {
		t.Error("control: no sample was ever under way")
	}
}

// A leader that takes connections and answers nothing is down when the timeout
// is over; followers go on serving.
func (f *followerSuite) testUnresponsiveLeader(t *testing.T) {
	w := f.startWatcher(t, Options{Interval: 20 * time.Millisecond, Timeout: time.Second})
	before := w.log.countLines("no leader") // on a busy machine a sample may take so long
	f.nodes[0].Network().Blackhole()
	w.awaitStates("no leader: down usable usable")
	w.expectLogLines(before+1, "no leader")
	must(t, f.nodes[0].Network().Heal())
	w.awaitStates("leader 0: usable usable usable")
}

// Lag behind a leader that is down is measured against where it was last seen.
// When it is back it can be nudged again, over a new connection.
func (f *followerSuite) testLeaderRestart(t *testing.T) {
	w := f.startWatcher(t, Options{Interval: 20 * time.Millisecond, MaxLag: 200 * time.Millisecond})
	stall := func() {
		t.Helper()
		defer suspendBackgroundWAL(t, f.nodes[0])()
		open := dialNode(t, f.nodes[0])
		exec(t, open, "BEGIN")
		exec(t, open, "SELECT pg_logical_emit_message(true, '', 'not flushed')")
		need, ready := replayCondition(1, w.currentToken())
		w.awaitView("a nudge has it flushed", need, ready)
	}
	stall()
	w.expectNudges(1)
	must(t, f.nodes[0].Stop(pgcluster.Fast))
	w.awaitStates("no leader: down usable usable")
	if v, changed := w.awaitViewFor(500*time.Millisecond, Need{Node: -1}, func(v *topology.View) bool {
		return summarizeView(v) != "no leader: down usable usable"
	}); changed {
		t.Errorf("while the leader is down: %s", summarizeView(v))
	}
	must(t, f.nodes[0].Start(soon(t)))
	w.awaitStates("leader 0: usable usable usable")
	stall()
	w.expectNudges(2)
}
