package lagwatch

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// fastOptions use a short sampling interval, to keep the tests short.
var fastOptions = Options{Interval: 20 * time.Millisecond}

// TestPromotion promotes a follower while the former leader keeps running and writing, and later
// restarts.
func TestPromotion(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2, Settings: quietSettings})
	nodes := c.Nodes()
	old := dialNode(t, nodes[0])
	exec(t, old, "CREATE TABLE kept (k bigint PRIMARY KEY)")
	// The role watch has the privileges that Options documents. The role reader has the alternative
	// ones, and the role nobody has none.
	exec(t, old, "CREATE ROLE watch LOGIN REPLICATION; GRANT pg_monitor TO watch")
	exec(t, old, "CREATE ROLE reader LOGIN; GRANT pg_monitor, pg_read_server_files TO reader; GRANT EXECUTE ON FUNCTION pg_read_file(text) TO reader")
	exec(t, old, "CREATE ROLE nobody LOGIN")

	o := fastOptions
	o.User = "watch"
	w := startWatcher(t, o, nodes...)
	w.awaitStates("leader 0: usable usable usable")
	kept := w.currentToken()
	for id := range nodes[1:] {
		need, ready := replayCondition(id+1, kept)
		w.awaitView("the followers have it all", need, ready)
	}

	resume := suspendBackgroundWAL(t, nodes[0])
	must(t, nodes[1].Promote(soon(t)))
	v := w.awaitStates("leader 1: superseded usable usable")
	w.expectLogLines(1, "leader found", nodes[1].Addr(), "timeline=2")
	w.expectLogLines(0, "lacks pg_monitor")
	if v.History.Timeline != 2 || !v.History.Known() || !v.History.Contains(kept) {
		t.Errorf("the history is %v, and what was kept %v", v.History, kept)
	}
	// pg_control_checkpoint() should still report timeline 1, which shows that the watcher uses
	// another source.
	if stale := queryValue[int](t, dialNode(t, nodes[1]), "SELECT timeline_id FROM pg_control_checkpoint()"); stale != 1 {
		t.Logf("control: pg_control_checkpoint() says %d already", stale)
	}

	// The former leader's new writes are lost, and the follower that replays them becomes Diverged.
	exec(t, old, "INSERT INTO kept VALUES (1)")
	lost := lsn.Position{Timeline: 1, LSN: lsn.Normalize(queryLSN(t, old, "pg_current_wal_insert_lsn"), 16<<20)}
	v = w.awaitView("the follower has replayed what is lost", Need{Node: -1}, func(v *topology.View) bool {
		return summarizeView(v) == "leader 1: superseded usable diverged" && v.Nodes[2].Position.LSN >= lost.LSN
	})
	exec(t, dialNode(t, nodes[1]), "SELECT pg_logical_emit_message(true, '', repeat('x', 10000))")
	now := w.currentToken()
	if now.LSN <= lost.LSN || v.History.Contains(lost) || v.History.Covers(now, lost) {
		t.Errorf("%v of the old leader is covered by %v of the new one, on %v", lost, now, v.History)
	}
	if n := v.Nodes[2]; n.Position.LSN < kept.LSN || v.Proves(&n, 0, kept) {
		t.Errorf("control: a diverged follower at %v, which has %v, proves it", n.Position, kept)
	}

	fromFile := v.History
	t.Run("seen for the first time", func(t *testing.T) { checkNewWatchersIgnoreFormerLeader(t, nodes) })
	t.Run("a watcher without a memory does not choose", func(t *testing.T) {
		w := startWatcher(t, fastOptions, nodes...)
		w.awaitView("both primaries are in doubt", Need{Node: -1}, func(v *topology.View) bool {
			return v.Leader == topology.NoLeader && strings.Contains(v.Nodes[0].Detail, "stop the wrong one")
		})
	})
	remembering := fastOptions
	remembering.Newest = Timeline{v.System, 2}
	t.Run("history from the file", func(t *testing.T) {
		o := remembering
		o.User = "reader"
		w := startWatcher(t, o, nodes...)
		if v := w.awaitStates("leader 1: superseded usable diverged"); !v.History.Contains(kept) {
			t.Errorf("the history is %v", v.History)
		}
	})
	t.Run("history that cannot be read", func(t *testing.T) {
		o := remembering
		o.User = "nobody"
		w := startWatcher(t, o, nodes...)
		v := w.awaitStates("leader 1: superseded usable diverged")
		if !slices.Equal(v.History.Ancestors, fromFile.Ancestors) {
			t.Errorf("the inferred history is %v, but the file has %v", v.History, fromFile)
		}
		w.expectLogLines(1, "could not read timeline history", nodes[1].Addr())
		w.expectLogLines(len(nodes), "lacks pg_monitor")
	})

	resume()
	must(t, nodes[0].Restart(soon(t)))
	w.awaitStates("leader 1: superseded usable diverged")
	must(t, nodes[0].Stop(pgcluster.Fast))
	w.awaitStates("leader 1: down usable diverged")

	t.Run("the end of crash recovery is no switch point", func(t *testing.T) {
		must(t, nodes[1].Stop(pgcluster.Immediate))
		must(t, nodes[1].Start(soon(t)))
		if end := queryLSN(t, dialNode(t, nodes[1]), "pg_last_wal_replay_lsn"); end < lost.LSN {
			t.Errorf("control: crash recovery ended at %v, which would not hide the loss of %v", end, lost)
		}
		o := fastOptions
		o.User = "nobody"
		if v := startWatcher(t, o, nodes[1]).awaitStates("leader 0: usable"); v.History.Known() {
			t.Errorf("the history is %v", v.History)
		}
	})
}

// checkNewWatchersIgnoreFormerLeader starts new watchers on a former and a current leader, listed
// in either order, and checks that none chooses the former leader.
func checkNewWatchersIgnoreFormerLeader(t *testing.T, nodes []*pgcluster.Node) {
	for _, order := range [][]*pgcluster.Node{{nodes[0], nodes[1]}, {nodes[1], nodes[0]}} {
		oldLeader := 0
		if order[1] == nodes[0] {
			oldLeader = 1
		}
		for range 5 {
			w := startWatcher(t, fastOptions, order...)
			v := w.awaitView("a leader is found", Need{Node: -1}, func(v *topology.View) bool { return v.Leader != topology.NoLeader })
			if v.Leader == oldLeader {
				t.Errorf("the old leader was followed: %s", summarizeView(v))
			}
			w.Close()
		}
	}
}

// TestFailoverAndDispute kills the leader, promotes one follower and repoints another. It then
// promotes a third follower to the same timeline, which causes a dispute.
func TestFailoverAndDispute(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 3, Settings: quietSettings})
	nodes := c.Nodes()
	exec(t, dialNode(t, nodes[0]), "CREATE TABLE kept (k bigint PRIMARY KEY)")
	w := startWatcher(t, fastOptions, nodes...)
	w.awaitStates("leader 0: usable usable usable usable")
	token := w.currentToken()
	for id := range nodes[1:] {
		need, ready := replayCondition(id+1, token)
		w.awaitView("the followers have it all", need, ready)
	}

	must(t, nodes[0].Kill())
	w.awaitStates("no leader: down usable usable usable")
	must(t, nodes[1].Promote(soon(t)))
	w.awaitStates("leader 1: down usable usable usable")
	must(t, nodes[3].Follow(soon(t), nodes[1]))
	exec(t, dialNode(t, nodes[1]), "INSERT INTO kept VALUES (1)")
	written := w.currentToken()
	if written.Timeline != 2 {
		t.Errorf("the token of a write on the new leader is %v", written)
	}
	need, ready := replayCondition(3, written)
	v := w.awaitView("the repointed follower has a write of the new leader", need, ready)
	if got := v.Nodes[3].Position.Timeline; got != 2 {
		t.Errorf("it is on timeline %d", got)
	}

	// Without a WAL receiver, the follower reports only the old timeline of its last checkpoint.
	must(t, nodes[1].Stop(pgcluster.Fast))
	w.awaitStates("no leader: down down usable usable")
	follower := dialNode(t, nodes[3])
	for end := time.Now().Add(10 * time.Second); queryValue[int](t, follower, "SELECT count(*) FROM pg_stat_wal_receiver") > 0 && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	if stale := queryValue[int](t, follower, "SELECT timeline_id FROM pg_control_checkpoint()"); stale != 1 {
		t.Logf("control: pg_control_checkpoint() says %d already", stale)
	}
	since := topology.Now()
	v = w.awaitView("the follower is sampled without a receiver", Need{Node: -1}, func(v *topology.View) bool { return v.Nodes[3].Sampled > since })
	if n := v.Nodes[3]; n.State != topology.Usable || n.Position.Timeline != 2 {
		t.Errorf("without a receiver the follower is %v at %v: %s", n.State, n.Position, n.Detail)
	}
	must(t, nodes[1].Start(soon(t)))
	w.awaitStates("leader 1: down usable usable usable")

	// With two leaders of timeline 2 the View has no leader, even after one of them stops.
	must(t, nodes[2].Promote(soon(t)))
	w.awaitStates("no leader: down superseded superseded usable")
	w.expectLogLines(1, "no leader", "more than one node runs as a primary on timeline 2")
	must(t, nodes[2].Stop(pgcluster.Fast))
	w.awaitStates("no leader: down superseded down usable")
	if v, changed := w.awaitViewFor(200*time.Millisecond, Need{Leader: true, Node: -1}, func(v *topology.View) bool {
		return v.Leader != topology.NoLeader
	}); changed {
		t.Errorf("one of two claimants was lost, and the other followed: %s", summarizeView(v))
	}
}

// TestForeignNode checks that a node from another cluster is marked Foreign and never becomes the
// leader.
func TestForeignNode(t *testing.T) {
	t.Parallel()
	ours := pgtest.Start(t, pgcluster.Options{Followers: 1, Settings: quietSettings})
	other := pgtest.Start(t, pgcluster.Options{Settings: quietSettings})
	w := startWatcher(t, fastOptions, append(other.Nodes(), ours.Nodes()...)...)
	v := w.awaitStates("leader 1: foreign usable usable")
	system := queryValue[int64](t, dialNode(t, ours.Leader()), "SELECT system_identifier FROM pg_control_system()")
	if v.System != uint64(system) {
		t.Errorf("the system is %d, want %d", v.System, system)
	}
	must(t, ours.Leader().Stop(pgcluster.Fast))
	w.awaitStates("no leader: foreign down usable")
}

func TestRivalIsFollowedOnceAnotherProxyUsesIt(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2, Settings: quietSettings})
	nodes := c.Nodes()
	old := dialNode(t, nodes[0])
	exec(t, old, "CREATE ROLE tenant LOGIN")
	must(t, c.WaitStreaming(soon(t)))
	must(t, nodes[2].Promote(soon(t)))
	exec(t, old, "CREATE TABLE later ()")
	connectAsProxy := func(user string) {
		config, err := pgx.ParseConfig(nodes[2].URL("postgres"))
		must(t, err)
		config.User, config.RuntimeParams["application_name"] = user, servers.SuccessorName
		conn, err := pgx.ConnectConfig(soon(t), config)
		must(t, err)
		t.Cleanup(func() { conn.Close(context.Background()) })
	}
	connectAsProxy("tenant")
	w := startWatcher(t, fastOptions, nodes...)
	before := w.awaitView("it knows both primaries", Need{Node: -1}, func(v *topology.View) bool { return v.Nodes[2].State == topology.Superseded })
	v := w.awaitView("the rival is sampled again", Need{Node: -1}, func(v *topology.View) bool {
		return v.Nodes[2].Sampled.Since(before.Nodes[2].Sampled) > 5*fastOptions.Interval
	})
	if v.Leader == 2 {
		t.Fatal("another role's connection counts as a proxy")
	}
	connectAsProxy("postgres")
	w.awaitView("the rival leads", Need{Node: -1}, func(v *topology.View) bool { return v.Leader == 2 })
}
