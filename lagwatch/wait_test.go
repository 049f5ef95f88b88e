package lagwatch

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// newManualWatcher returns an unstarted Watcher with one leader and one follower, and a function
// that publishes a sample for either node.
func newManualWatcher(t *testing.T) (*Watcher, func(id int, l lsn.LSN)) {
	t.Helper()
	w := New(topology.NewBoard([]string{"a:1", "b:1"}), startEngine(t), Options{})
	t.Cleanup(w.Close)
	publishLSN := func(id int, l lsn.LSN) {
		s := sample{system: ourSystem, segmentSize: 16 << 20, begun: topology.Now(), position: lsn.Position{Timeline: 1, LSN: l}, received: l}
		if id == 0 {
			s.leader, s.history = true, lsn.History{Timeline: 1}
		}
		w.updateAndPublishView(func(b *viewBuilder, v *topology.View) { b.applySample(v, id, s) })
	}
	publishLSN(0, 1)
	publishLSN(1, 1)
	publishLSN(1, 1)
	return w, publishLSN
}

func hasReachedLSN(id int, l lsn.LSN) func(*topology.View) bool {
	return func(v *topology.View) bool { return v.Nodes[id].Position.LSN >= l }
}

func TestAwaitWakesOnce(t *testing.T) {
	w, publishLSN := newManualWatcher(t)
	woken := 0
	wait := w.Await(Need{Followers: true, Node: -1}, hasReachedLSN(1, 10), func() { woken++ })
	for l := lsn.LSN(8); l < 20; l++ {
		publishLSN(1, l)
		if want := min(max(int(l)-9, 0), 1); woken != want {
			t.Fatalf("at %d woken %d times, want %d", l, woken, want)
		}
	}
	wait.Cancel()
	wait.Cancel()
	if s := w.Stat(); s.Waiting != 0 || s.Waits != 1 || s.Wakeups != 1 {
		t.Errorf("the counters say %+v", s)
	}
}

func TestAwaitChecksCurrentView(t *testing.T) {
	w, publishLSN := newManualWatcher(t)
	publishLSN(1, 10)
	woken := false
	wait := w.Await(Need{Node: 1}, hasReachedLSN(1, 10), func() { woken = true })
	if !woken {
		t.Error("the present view satisfies, and nobody was woken")
	}
	wait.Cancel()
}

func TestCancelledWaitIsNotWoken(t *testing.T) {
	w, publishLSN := newManualWatcher(t)
	waits := make([]*Wait, 10)
	var woken [10]bool
	for i := range waits {
		waits[i] = w.Await(Need{Followers: true, Node: -1}, hasReachedLSN(1, 10), func() { woken[i] = true })
	}
	for i := 1; i < 10; i += 2 {
		waits[i].Cancel()
	}
	publishLSN(1, 10)
	for i, woke := range woken {
		if cancelled := i%2 == 1; woke == cancelled {
			t.Errorf("wait %d: cancelled %v, woken %v", i, cancelled, woke)
		}
		waits[i].Cancel()
	}
}

// TestWakeMayAwait checks that a wake function can call Await, which requires that it is called
// without the lock.
func TestWakeMayAwait(t *testing.T) {
	w, publishLSN := newManualWatcher(t)
	order := make([]int, 0, 2)
	var second *Wait
	first := w.Await(Need{Node: 1}, hasReachedLSN(1, 10), func() {
		order = append(order, 1)
		second = w.Await(Need{Node: 1}, hasReachedLSN(1, 20), func() { order = append(order, 2) })
	})
	publishLSN(1, 10)
	publishLSN(1, 20)
	first.Cancel()
	second.Cancel()
	if len(order) != 2 {
		t.Errorf("woken: %v", order)
	}
}

func TestSchedule(t *testing.T) {
	w, publishLSN := newManualWatcher(t)
	publishLSN(1, 1)
	const demand, interval = 200 * time.Microsecond, 250 * time.Millisecond
	// expect checks the delay until each node's next sample, assuming that both were last sampled
	// when the youngest Wait began.
	expect := func(leader, follower, after time.Duration, why string) {
		t.Helper()
		now := topology.Now()
		if open := w.mu.waits.open; len(open) > 0 {
			now = open[len(open)-1].begun
		}
		for id, want := range []time.Duration{leader, follower} {
			n := (*w.nodes.Load())[id]
			n.lastSampleAt, n.peerCounter.due = now, now+topology.Instant(time.Hour)
			if want == interval {
				want = now.NextTick(interval).Since(now)
			}
			if got := n.nextSampleTime(w.board.View(), now+topology.Instant(after)).Since(now); got != want {
				t.Errorf("%s: node %d pauses for %v, want %v", why, id, got, want)
			}
		}
	}
	not := func(*topology.View) bool { return false }
	somewhere := lsn.Position{Timeline: 1, LSN: 100}
	for _, c := range []struct {
		need             Need
		leader, follower time.Duration
	}{
		{Need{Node: -1}, interval, interval},
		{Need{Leader: true, Node: -1}, demand, interval},
		{Need{Followers: true, Node: -1}, interval, demand},
		{Need{Followers: true, Node: -1, Position: somewhere}, interval, demand},
		{Need{Node: 1}, interval, demand},
		{Need{Node: 0}, demand, interval},
		{Need{Leader: true, Node: 1, Shown: 1 << 60}, interval, demand}, // the leader was sampled a moment ago
		{Need{Leader: true, Node: 1, Shown: 1}, interval, interval},     // Node.Shown already satisfies the Wait
	} {
		w.updateAndPublishView(func(b *viewBuilder, v *topology.View) { v.Nodes[1].Shown, v.Nodes[0].Sampled = 1, topology.Now()+1<<40 })
		wait := w.Await(c.need, not, nil)
		again := w.Await(c.need, not, nil)
		again.Cancel()
		expect(c.leader, c.follower, 0, fmt.Sprintf("%+v", c.need))
		wait.Cancel()
		expect(interval, interval, 0, "after the wait")
	}

	wait := w.Await(Need{Followers: true, Node: -1, Position: somewhere}, not, nil)
	defer wait.Cancel()
	f := (*w.nodes.Load())[1]
	f.expectedDelay = 700 * time.Microsecond
	expect(interval, f.expectedDelay, 0, "until it can be expected to be there")
	f.expectedDelay, f.lastSampleTime = 0, time.Millisecond
	expect(interval, time.Millisecond, 0, "when a sample takes long")
	f.lastSampleTime, w.mu.waits.lastTurnAt = 0, wait.begun+topology.Instant(50*time.Microsecond)
	expect(interval, 250*time.Microsecond, 0, "in its turn")
	w.mu.waits.lastTurnAt = 0
	expect(interval, time.Millisecond, 8*time.Millisecond, "after a while")
	expect(interval, 10*time.Millisecond, time.Hour, "in a long stall")
	w.updateAndPublishView(func(b *viewBuilder, v *topology.View) { b.applyFailure(v, 1, failure{detail: "gone"}) })
	expect(interval, interval, 0, "nobody hurries for a follower that is down")
	w.updateAndPublishView(func(b *viewBuilder, v *topology.View) { b.applyFailure(v, 0, failure{detail: "gone"}) })
	expect(10*time.Millisecond, 10*time.Millisecond, 0, "without a leader")
}

// TestExpectedDelayConverges checks that expectedDelay converges on a follower's real replay delay.
func TestExpectedDelayConverges(t *testing.T) {
	const real = 900 * time.Microsecond
	n := &nodeMonitor{}
	for range 200 { // one Wait at a time, first sampled after the expected delay
		wait := &Wait{need: Need{Followers: true, Node: -1, Position: lsn.Position{Timeline: 1, LSN: 1}}}
		for at := n.expectedDelay; ; at += 200 * time.Microsecond {
			if at >= real {
				n.updateExpectedReplayDelay(topology.Instant(at), []*Wait{wait}, nil)
				break
			}
			n.updateExpectedReplayDelay(topology.Instant(at), nil, []*Wait{wait})
		}
	}
	if n.expectedDelay < real*3/4 || n.expectedDelay > real*5/4 {
		t.Errorf("found to be behind by %v, not %v", n.expectedDelay, real)
	}
}

// TestAwaitUnderLoad begins, cancels and satisfies Waits concurrently, and checks that no wake-up
// is lost or duplicated.
func TestAwaitUnderLoad(t *testing.T) {
	const sessions, each = 8, 300
	w, publishLSN := newManualWatcher(t)
	var position atomic.Uint64
	position.Store(1)
	stop := make(chan struct{})
	var publisher sync.WaitGroup
	publisher.Go(func() { // ends when stop is closed, waited for below
		for {
			select {
			case <-stop:
				return
			default:
				publishLSN(1, lsn.LSN(position.Add(1)))
			}
		}
	})
	var all sync.WaitGroup
	for range sessions {
		all.Go(func() {
			for range each {
				target := lsn.LSN(position.Load() + rand.Uint64N(4))
				var times atomic.Int32
				woken := make(chan struct{})
				wait := w.Await(Need{Followers: true, Node: -1}, hasReachedLSN(1, target), func() {
					if times.Add(1) == 1 {
						close(woken)
					}
				})
				if rand.IntN(3) == 0 {
					wait.Cancel()
				} else {
					select {
					case <-woken:
					case <-time.After(10 * time.Second):
						t.Errorf("a wake-up was lost: position %d, waited for %d", position.Load(), target)
					}
				}
				wait.Cancel()
				if n := times.Load(); n > 1 {
					t.Errorf("woken %d times", n)
				}
			}
		})
	}
	all.Wait()
	close(stop)
	publisher.Wait()
	if s := w.Stat(); s.Waiting != 0 || s.Waits != sessions*each {
		t.Errorf("the counters say %+v", s)
	}
}

func BenchmarkPublish(b *testing.B) {
	for _, n := range []int{0, 100, 1000} {
		b.Run(map[int]string{0: "waits=0", 100: "waits=100", 1000: "waits=1000"}[n], func(b *testing.B) {
			w := New(topology.NewBoard([]string{"a:1", "b:1", "c:1"}), startEngine(b), Options{})
			for range n {
				w.Await(Need{Followers: true, Node: -1}, hasReachedLSN(1, 1<<60), nil)
			}
			s := sample{system: ourSystem, position: lsn.Position{Timeline: 1, LSN: 1}}
			b.ReportAllocs()
			for b.Loop() {
				s.begun++
				w.updateAndPublishView(func(builder *viewBuilder, v *topology.View) { builder.applySample(v, 1, s) })
			}
		})
	}
}
