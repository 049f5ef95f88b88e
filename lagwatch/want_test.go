package lagwatch

import (
	"slices"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

func TestReplayDelay(t *testing.T) {
	var d replayDelayEstimator
	history, now, p := lsn.History{Timeline: 1}, millis(1000), lsn.Position{Timeline: 1}
	// measure simulates a follower with a replay delay of delay ms that is sampled every pause ms.
	// It returns the highest published estimate.
	measure := func(times, delay, pause int) (highest time.Duration) {
		for range times {
			s := sample{position: p}
			p.LSN++
			d.startMeasurement(p, now)
			for arrives := now + millis(delay); s.position != p; {
				if now += millis(pause); now >= arrives {
					s.position = p
				}
				s.begun, s.ended = now, now
				highest = max(highest, d.updateEstimate(&s, history, p.LSN))
			}
		}
		return highest
	}
	expect := func(what string, least, most int) {
		t.Helper()
		if d.estimate < millis(least).Since(0) || d.estimate > millis(most).Since(0) {
			t.Errorf("%s: %v, want %d to %d ms", what, d.estimate, least, most)
		}
	}
	measure(1, 20, 3)
	expect("the first measurement", 17, 23)
	measure(10, 20, 250)
	expect("rare samples", 17, 23)
	if highest := measure(2, 500, 10); highest < 400*time.Millisecond {
		t.Errorf("%v during a stall", highest)
	}
	expect("after two stalls", 17, 23)
	measure(3, 200, 20)
	expect("a longer delay", 180, 500)
	measure(3, 1, 1)
	expect("a shorter delay", 0, 1)

	d.startMeasurement(lsn.Position{Timeline: 1, LSN: 1 << 60}, now)
	for _, after := range []int{1000, 3000} {
		s := sample{position: p, begun: now + millis(after)}
		if published := d.updateEstimate(&s, history, p.LSN); published > time.Millisecond {
			t.Errorf("%v for a position that the leader has not flushed", published)
		}
	}
	if !d.position.IsZero() {
		t.Error("a position that does not exist is measured for ever")
	}
}

func TestWant(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2, Settings: quietSettings})
	leader := dialNode(t, c.Leader())
	exec(t, leader, "CREATE TABLE kept (k int)")
	suspendBackgroundWAL(t, c.Leader())
	start := func(t *testing.T, o Options) *testWatcher {
		o.Interval = never
		w := startWatcher(t, o, c.Nodes()...)
		w.awaitView("all are usable", Need{Leader: true, Node: 1}, func(v *topology.View) bool { return v.Nodes[1].State == topology.Usable })
		w.awaitView("all are usable", Need{Node: 2}, func(v *topology.View) bool { return v.Nodes[2].State == topology.Usable })
		return w
	}
	arrived := func(p lsn.Position) func(*topology.View) bool {
		return func(v *topology.View) bool {
			return !isFollowerBehindPosition(v, 1, p) && !isFollowerBehindPosition(v, 2, p)
		}
	}
	setDelay := func(t *testing.T, d time.Duration) {
		for _, n := range c.Followers() {
			must(t, n.SetApplyDelay(soon(t), d))
		}
	}
	// unflushed writes WAL in an open transaction, and returns a position that covers it.
	unflushed := func(t *testing.T, w *testWatcher) lsn.Position {
		conn := dialNode(t, c.Leader())
		exec(t, conn, "BEGIN; INSERT INTO kept VALUES (1)")
		return w.currentToken()
	}

	t.Run("follows the lag at a moderate rate", func(t *testing.T) {
		w := start(t, Options{})
		for _, lag := range []time.Duration{200 * time.Millisecond, 0} {
			setDelay(t, lag)
			begun, before := time.Now(), w.Stat()
			pgtest.Eventually(t, "the delay is measured", func() bool {
				exec(t, leader, "INSERT INTO kept VALUES (1)")
				p := w.currentToken()
				if _, ok := w.awaitViewFor(20*time.Millisecond, Need{Node: -1}, arrived(p)); ok {
					t.Fatal("control: the followers are sampled without Want")
				}
				exec(t, leader, "INSERT INTO kept VALUES (1)")
				p = w.currentToken()
				w.Want(p)
				delay := w.awaitView("the followers have it", Need{Node: -1}, arrived(p)).Nodes[1].ReplayDelay
				return delay > lag/2 && delay < lag+20*time.Millisecond
			})
			after := w.Stat()
			samples := after.Nodes[1].Samples + after.Nodes[2].Samples - before.Nodes[1].Samples - before.Nodes[2].Samples
			if rate := float64(samples) / time.Since(begun).Seconds(); rate > 500 {
				t.Errorf("%.0f samples a second at a lag of %v", rate, lag)
			}
		}
	})
	t.Run("nudges", func(t *testing.T) {
		w := start(t, Options{})
		p := unflushed(t, w)
		w.Want(p)
		w.awaitView("the followers have it", Need{Node: -1}, arrived(p))
		w.expectNudges(1)
	})
	t.Run("Flush needs no node and no sample", func(t *testing.T) {
		w := start(t, Options{NudgeAfter: never})
		p := unflushed(t, w)
		not := func(*topology.View) bool { return false }
		defer w.Await(Need{Followers: true, Node: -1, Position: p}, not, nil).Cancel()
		if time.Sleep(50 * time.Millisecond); queryLSN(t, leader, "pg_current_wal_flush_lsn") >= p.LSN {
			t.Fatal("control: flushed without Flush")
		}
		defer w.Await(Need{Node: -1, Position: p, Flush: true}, not, nil).Cancel()
		w.expectNudges(1)
	})
	t.Run("a nudge does not move Commits to unflushed WAL", func(t *testing.T) {
		w := start(t, Options{})
		p := unflushed(t, w)
		defer w.Await(Need{Node: -1, Position: p, Flush: true}, func(*topology.View) bool { return false }, nil).Cancel()
		w.expectNudges(1)
		unflushed(t, w)
		n := w.board.View().Nodes[0]
		if !slices.IsSorted([]lsn.LSN{p.LSN, n.Commits, n.Received, n.Position.LSN - 1}) {
			t.Errorf("after a nudge for %v: commits %v, flushed %v, inserted %v", p, n.Commits, n.Received, n.Position)
		}
	})
}
