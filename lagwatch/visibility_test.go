package lagwatch

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// TestVisibilityTracking checks that Node.Shown advances as the leader's snapshot passes the
// follower's, and is reset when the timeline changes.
func TestVisibilityTracking(t *testing.T) {
	w, _ := newManualWatcher(t)
	clock := topology.Now()
	publishSample := func(id int, leader bool, timeline uint32, xmax uint64, running ...uint64) topology.Instant {
		clock = max(clock+1, topology.Now())
		s := sample{
			system: ourSystem, segmentSize: 16 << 20, begun: clock, leader: leader,
			position: lsn.Position{Timeline: timeline, LSN: 50}, received: 50, snapshot: topology.Snapshot{Xmax: xmax, Running: running},
		}
		if leader {
			s.history = lsn.History{Timeline: timeline}
		}
		w.updateAndPublishView(func(b *viewBuilder, v *topology.View) { b.applySample(v, id, s) })
		return s.begun
	}
	shows := func(what string, by topology.Instant) {
		t.Helper()
		if got := w.board.View().Nodes[1].Shown; got != by {
			t.Errorf("%s: shown by %d, want %d", what, got, by)
		}
	}
	publishSample(0, true, 1, 100, 90)
	first := publishSample(1, false, 1, 90)
	shows("all is over on the leader", first)
	second := publishSample(1, false, 1, 95)
	shows("one runs", first)
	w.updateAndPublishView(func(b *viewBuilder, v *topology.View) { b.recordCommitsVisibleOnLeader(v, 1, second, leaderTerm{0, 1}) })
	shows("it does not show it", second)
	third := publishSample(1, false, 1, 105)
	shows("the leader has not come so far", second)
	w.updateAndPublishView(func(b *viewBuilder, v *topology.View) { b.recordCommitsVisibleOnLeader(v, 1, third, leaderTerm{0, 2}) })
	shows("as another leader had it", second)
	publishSample(0, true, 1, 105)
	shows("now it has", third)
	publishSample(0, true, 2, 105)
	shows("on another timeline", 0)
}

// TestVisibilityOnRealServers checks that Node.Shown advances despite a long-running transaction,
// but not while a commit that is visible on the follower is blocked on the leader.
func TestVisibilityOnRealServers(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1, Settings: quietSettings})
	nodes := c.Nodes()
	w := startWatcher(t, Options{Interval: never}, nodes...)
	w.awaitStates("leader 0: usable usable")
	leader, follower, long := dialNode(t, nodes[0]), dialNode(t, nodes[1]), dialNode(t, nodes[0])
	exec(t, leader, "CREATE TABLE seen (i int)")
	exec(t, long, "BEGIN; INSERT INTO seen VALUES (0)") // this transaction stays open for the whole test
	shown := func(within time.Duration) bool {
		t.Helper()
		by := topology.Now()
		ready := func(v *topology.View) bool { return v.Nodes[1].Shown >= by }
		_, ok := w.awaitViewFor(within, Need{Leader: true, Node: 1, Shown: by}, ready)
		return ok
	}
	exec(t, leader, "INSERT INTO seen VALUES (1)")
	if !shown(time.Minute) {
		t.Error("Shown did not advance although the leader sees all commits")
	}
	must(t, nodes[0].Set(soon(t), "synchronous_standby_names", "nobody"))
	hung := make(chan error, 1)
	go func() { // ends when synchronous_standby_names is reset below
		_, err := leader.Exec(soon(t), "INSERT INTO seen VALUES (2)")
		hung <- err
	}()
	pgtest.Eventually(t, "the row on the follower", func() bool { return queryValue[int](t, follower, "SELECT count(*) FROM seen") == 2 })
	if shown(100 * time.Millisecond) {
		t.Error("a blocked commit is reported as visible on the leader")
	}
	must(t, nodes[0].Set(soon(t), "synchronous_standby_names", ""))
	must(t, <-hung)
	if !shown(time.Minute) {
		t.Error("Shown did not advance after the commit ended")
	}
}
