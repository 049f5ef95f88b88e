package pool

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/reactor"
)

// hold starts a task that acquires a connection and keeps it until the returned function is called.
func (r *testPool) hold(loop int, g *Group, request *Request) (release func()) {
	end := make(chan struct{})
	done := r.startTask(loop, func(task *reactor.Task) {
		if c := mustAcquire(r.t, task, g, request); c != nil {
			task.Offload(func() { <-end })
			g.Release(c)
		}
	})
	release = sync.OnceFunc(func() { close(end); awaitTask(r.t, done) })
	r.t.Cleanup(release)
	return release
}

// tryRequest acquires a connection and releases it at once.
func (r *testPool) tryRequest(g *Group, request *Request) (err error) {
	r.runTask(0, func(task *reactor.Task) {
		c, failure := g.Acquire(task, request)
		if err = failure; err == nil {
			g.Release(c)
		}
	})
	return err
}

func newFallbackRequest(application string, within time.Duration) *Request {
	r := newRequest(application)
	r.Fallback, r.Within = true, within
	return r
}

func TestFallbackShareLeavesRoomForWrites(t *testing.T) {
	for name, c := range map[string]struct {
		limits Limits
		other  Key // the group of the second read and of the write
		reads  int // how many reads may run at once
	}{
		"size 4":         {Limits{Size: 4}, Key{Database: "postgres", User: "postgres"}, 3},
		"size 2":         {Limits{Size: 2}, Key{Database: "postgres", User: "postgres"}, 1},
		"size 1":         {Limits{Size: 1}, Key{Database: "postgres", User: "postgres"}, 1},
		"database limit": {Limits{Size: 20, OfDatabase: 3}, Key{Database: "postgres", User: "other"}, 2},
		"user limit":     {Limits{Size: 20, OfUser: 2}, Key{Database: "other", User: "postgres"}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c.limits.FallbackShare = 75
			r := startPool(t, 2, Options{Limits: c.limits})
			g, other, app := r.defaultGroup(), r.Group(c.other, server.Addr()), newApplicationName()
			var release func()
			for i := range c.reads {
				release = r.hold(i, g, newFallbackRequest(app, 0))
			}
			eventually(t, "the reads run", func() bool { return g.stat().Lent == uint64(c.reads) })
			if err := r.tryRequest(other, newFallbackRequest(app, 20*time.Millisecond)); !errors.Is(err, ErrFallbackTimeout) || !errors.Is(err, ErrTimeout) {
				t.Errorf("a read beyond the share: %v", err)
			}
			queued := r.startTask(1, func(task *reactor.Task) { other.Destroy(mustAcquire(t, task, other, newFallbackRequest(app, 0))) })
			r.awaitWaiters(other, 1)
			if other.HasRoomForOverflow() {
				t.Error("there is room for overflow beyond the share")
			}
			must(t, r.tryRequest(other, newRequest(app)))
			release()
			awaitTask(t, queued)
			if n := g.stat().Fallback; n != c.reads-1 {
				t.Errorf("%d permits are held, want %d", n, c.reads-1)
			}
		})
	}
}

// switchable is an Alternative that exists once it is set.
type switchable struct{ atomic.Bool }

func (s *switchable) Exists() bool { return s.Load() }

func TestWaiterLeavesForAlternative(t *testing.T) {
	for _, fallback := range []bool{false, true} {
		r := startPool(t, 2, Options{Limits: Limits{Size: 1, FallbackShare: 75}})
		g, request := r.defaultGroup(), newRequest(newApplicationName())
		request.Fallback = fallback
		r.hold(0, g, request)
		eventually(t, "the connection is held", func() bool { return g.stat().Lent == 1 })
		var alternative switchable
		movable := *request
		movable.Alternative = &alternative
		left := r.startTask(1, func(task *reactor.Task) {
			if _, err := g.Acquire(task, &movable); !errors.Is(err, ErrAlternative) {
				t.Errorf("fallback %v: %v", fallback, err)
			}
		})
		r.awaitWaiters(g, 1)
		if load := g.FallbackLoad(); load.Outstanding != 2 || load.Free != -1 || load.Stalled <= 0 {
			t.Errorf("fallback %v: %+v", fallback, load)
		}
		alternative.Store(true)
		awaitTask(t, left)
		r.awaitWaiters(g, 0)
	}
}

func TestMovedWaiterKeepsItsPlace(t *testing.T) {
	r := startPool(t, 1, Options{Limits: Limits{Size: 1}})
	g, app := r.defaultGroup(), newApplicationName()
	release := r.hold(0, g, newRequest(app))
	eventually(t, "the connection is held", func() bool { return g.stat().Lent == 1 })
	order, now := make(chan int, 3), time.Now()
	for i, queuedAt := range []time.Time{{}, now.Add(-2 * time.Second), now.Add(-time.Second)} {
		r.startTask(0, func(task *reactor.Task) {
			request := newRequest(app)
			request.QueuedAt = queuedAt
			c := mustAcquire(t, task, g, request)
			g.Release(c)
			order <- i
		})
		r.awaitWaiters(g, i+1)
	}
	release()
	if got := [3]int{<-order, <-order, <-order}; got != [3]int{1, 2, 0} {
		t.Errorf("served in the order %v", got)
	}
}

// TestLoadCountsIdleSlotsOfOtherGroups checks that a group at a shared limit is full only if it
// cannot take the slot of an idle connection.
func TestLoadCountsIdleSlotsOfOtherGroups(t *testing.T) {
	r := startPool(t, 1, Options{Limits: Limits{Size: 5, OfDatabase: 1}})
	g, other := r.defaultGroup(), r.Group(Key{Database: "postgres", User: "other"}, server.Addr())
	release := r.hold(0, g, newRequest(newApplicationName()))
	eventually(t, "the connection is held", func() bool { return g.stat().Lent == 1 })
	if load := other.Load(); load.Free != 0 {
		t.Errorf("while the only connection is in use: %+v", load)
	}
	release()
	if load := other.Load(); load.Free != 1 {
		t.Errorf("while the only connection is idle: %+v", load)
	}
}
