package lagwatch

import (
	"errors"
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

// TestFollowers runs subtests on one cluster in which followers lag, crash and recover and
// connections break, without a change of leader.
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

// The follower finds a timeline in the archive that a trial restore has left there, and replays beyond
// the leader's LSN.
func TestFollowerOnATimelineFromTheArchive(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 3, Settings: quietSettings})
	n, trial := c.Nodes()[2], c.Nodes()[3]
	must(t, c.WaitStreaming(soon(t)))
	must(t, n.Set(soon(t), "restore_command", "cp "+trial.DataDir()+"/pg_wal/%f %p"))
	must(t, errors.Join(n.Stop(pgcluster.Fast), trial.Promote(soon(t))))
	exec(t, dialNode(t, trial), "CREATE TABLE other ()")
	end := queryLSN(t, dialNode(t, trial), "pg_current_wal_flush_lsn")
	must(t, n.Start(soon(t)))
	follower := dialNode(t, n)
	pgtest.Eventually(t, "the follower replays that timeline", func() bool { return queryLSN(t, follower, "pg_last_wal_replay_lsn") >= end })
	must(t, n.Set(soon(t), "primary_conninfo", "")) // each attempt to connect would show the timeline briefly
	if got := queryValue[int](t, follower, "SELECT timeline_id FROM pg_control_checkpoint()"); got != 1 {
		t.Fatalf("control: the checkpoint shows timeline %d", got)
	}
	w := startWatcher(t, Options{Interval: 20 * time.Millisecond}, c.Nodes()[:3]...)
	if v := w.awaitStates("leader 0: usable usable unknown"); v.Nodes[2].Position.Timeline != 2 {
		t.Errorf("the follower is at %v", v.Nodes[2].Position)
	}
}

type followerSuite struct {
	nodes  []*pgcluster.Node // nodes[0] is the leader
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

// testIdleLeader checks that an idle leader causes no lag, even with a strict limit.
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

// testByteLag checks that a follower over MaxLagBytes becomes Lagging immediately, and Usable only
// after it has stayed under half of the limit for a while.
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

// testTimeLag checks that a follower with delayed replay becomes Lagging when it exceeds MaxLag.
func (f *followerSuite) testTimeLag(t *testing.T) {
	w := f.startWatcher(t, Options{MaxLag: 400 * time.Millisecond})
	must(t, f.nodes[1].SetApplyDelay(soon(t), time.Hour))
	level := w.awaitView("it has everything", Need{Node: -1}, func(v *topology.View) bool { return v.Nodes[1].Lag == 0 }).Nodes[0].Sampled
	begun := time.Now()
	first := f.insertRow(t)
	var v *topology.View
	for dropped := false; !dropped; f.insertRow(t) { // keep writing, because an idle leader causes no lag
		v, dropped = w.awaitViewFor(20*time.Millisecond, Need{Node: -1}, func(v *topology.View) bool {
			return summarizeView(v) == "leader 0: usable lagging usable"
		})
		if time.Since(begun) > time.Minute {
			t.Fatalf("not dropped: %s %+v", summarizeView(v), v)
		}
	}
	// The lag cannot exceed the time since the follower was last caught up, plus one mark interval.
	if n, most := v.Nodes[1], v.Nodes[0].Sampled.Since(level); n.Lag <= 400*time.Millisecond || n.Lag > most+400*time.Millisecond/64 {
		t.Errorf("%v after it was level it is %v behind", most, n.Lag)
	}
	if queryValue[bool](t, dialNode(t, f.nodes[1]), "SELECT EXISTS (SELECT FROM kept WHERE k = $1)", first) {
		t.Error("control: the follower has what it should not have applied yet")
	}
	must(t, f.nodes[1].SetApplyDelay(soon(t), 0))
	w.awaitStates("leader 0: usable usable usable")
}

// testPausedReplay checks that a follower with paused replay becomes Lagging even without lag or
// limits, and recovers after the usual delay.
func (f *followerSuite) testPausedReplay(t *testing.T) {
	w := f.startWatcher(t, Options{Interval: 50 * time.Millisecond})
	must(t, f.nodes[1].PauseReplay(soon(t)))
	v := w.awaitStates("leader 0: usable lagging usable")
	if n := v.Nodes[1]; n.Detail != "WAL replay is paused" {
		t.Errorf("dropped because: %s", n.Detail)
	}
	paused := w.board.View().Nodes[1].Sampled
	must(t, f.nodes[1].ResumeReplay(soon(t)))
	v = w.awaitStates("leader 0: usable usable usable")
	if d := v.Nodes[1].Sampled.Since(paused); d < 100*time.Millisecond {
		t.Errorf("taken back %v after it was seen paused", d)
	}
}

// testDisconnectedReceiver checks that a follower without a WAL receiver connection becomes Lagging
// even if the leader is idle, unless it reconnects within MaxLag. Detection must work for an
// unprivileged role.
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

// testConnectingReceiver checks that a WAL receiver that hangs while connecting counts as
// disconnected. PostgreSQL 19 lists such a receiver in pg_stat_wal_receiver.
func (f *followerSuite) testConnectingReceiver(t *testing.T) {
	mute, err := net.Listen("tcp", "127.0.0.1:0") // the kernel completes the handshake, but nothing responds
	must(t, err)
	defer mute.Close()
	defer suspendBackgroundWAL(t, f.nodes[0])() // so that only the missing connection can cause lag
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
	must(t, mute.Close()) // ends the receiver's connection attempt
	w.awaitStates("leader 0: usable usable usable")
}

// testArchiveRecovery checks that a follower that is not configured to stream stays Usable without
// a WAL receiver.
func (f *followerSuite) testArchiveRecovery(t *testing.T) {
	defer suspendBackgroundWAL(t, f.nodes[0])() // the test has no archive, so the follower must not need more WAL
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

// testReplayLSNAfterCrash checks a follower that restarts after a crash with an older replay LSN.
// Samples from before the crash must prove nothing about new connections.
func (f *followerSuite) testReplayLSNAfterCrash(t *testing.T) {
	w := f.startWatcher(t, Options{Interval: 20 * time.Millisecond})
	// After the crash, replay restarts at this checkpoint, and an apply delay keeps it from
	// reaching the later row.
	exec(t, f.leader, "CHECKPOINT")
	need, ready := replayCondition(1, w.currentToken())
	w.awaitView("the follower has the checkpoint", need, ready)
	exec(t, dialNode(t, f.nodes[1]), "CHECKPOINT")

	key := f.insertRow(t)
	token := w.currentToken()
	opened := topology.Now() // represents a connection opened before the crash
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
	// Control: the position from before the crash covers the row, yet the row is not visible.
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

// testTerminatedConnection checks that the View never loses its leader when only the monitor
// connection is terminated.
func (f *followerSuite) testTerminatedConnection(t *testing.T) {
	w := f.startWatcher(t, Options{Interval: 20 * time.Millisecond})
	before := w.board.View()
	w.awaitEstablishedConnection()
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

// testSampleInFlight checks that a sample is dated by its start, not its end. A sample that was in
// progress when a commit was acknowledged may not cover that commit.
func (f *followerSuite) testSampleInFlight(t *testing.T) {
	w := f.startWatcher(t, Options{Interval: time.Millisecond})
	near, err := pgx.Connect(soon(t), "postgres://postgres@"+f.nodes[0].ServerAddr()+"/postgres?sslmode=disable")
	must(t, err)
	defer near.Close(soon(t))
	f.nodes[0].Network().SetDelay(10 * time.Millisecond)
	defer f.nodes[0].Network().SetDelay(0)
	late := 0               // counts commits acknowledged while an earlier sample was in progress
	for phase := range 25 { // offset in milliseconds into a sample that takes 20 ms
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

// testUnresponsiveLeader checks that a leader that stops responding is Down after the timeout, and
// that the followers stay Usable.
func (f *followerSuite) testUnresponsiveLeader(t *testing.T) {
	w := f.startWatcher(t, Options{Interval: 20 * time.Millisecond, Timeout: time.Second})
	before := w.log.countLines("no leader") // on a busy machine, an earlier sample may have timed out too
	f.nodes[0].Network().Blackhole()
	w.awaitStates("no leader: down usable usable")
	w.expectLogLines(before+1, "no leader")
	must(t, f.nodes[0].Network().Heal())
	w.awaitStates("leader 0: usable usable usable")
}

// testLeaderRestart checks that followers stay Usable while the leader is down, and that nudges
// work over a new connection after it restarts.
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
