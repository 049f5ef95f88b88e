package pool

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// TestReuse checks that released connections are reused, the most recently used first.
func TestReuse(t *testing.T) {
	r := startPool(t, 1, Options{Limits: Limits{Size: 3}})
	g, req := r.defaultGroup(), newRequest(newApplicationName())
	r.runTask(0, func(task *reactor.Task) {
		a, b := mustAcquire(t, task, g, req), mustAcquire(t, task, g, req)
		if a == b {
			t.Error("one connection was acquired twice")
		}
		g.Release(a)
		g.Release(b)
		if c := mustAcquire(t, task, g, req); c != b {
			t.Error("not the connection used last")
		}
		g.Release(b)
	})
	if s := r.awaitQuiescence(g); s.Open != 2 || s.Opened != 2 || s.Lent != 3 {
		t.Errorf("%+v", s)
	}
}

// TestDoubleReleasePanics checks that a second Release or Destroy panics, since it could give one
// connection to two sessions.
func TestDoubleReleasePanics(t *testing.T) {
	r := startPool(t, 1, Options{Limits: Limits{Size: 1}})
	g, req := r.defaultGroup(), newRequest(newApplicationName())
	panics := func(f func(*backend.Conn), c *backend.Conn) (did bool) {
		defer func() { did = recover() != nil }()
		f(c)
		return false
	}
	r.runTask(0, func(task *reactor.Task) {
		c := mustAcquire(t, task, g, req)
		g.Release(c)
		if !panics(g.Release, c) || !panics(g.Destroy, c) {
			t.Error("a double release did not panic")
		}
	})
	r.awaitQuiescence(g)
}

// TestSizeLimit runs many sessions and checks that the server never has more connections than
// Limits.Size. No connection is closed during the test, so the server's count is exact.
func TestSizeLimit(t *testing.T) {
	for _, loops := range []int{1, 2} {
		t.Run(strconv.Itoa(loops), func(t *testing.T) {
			const size = 3
			r := startPool(t, loops, Options{Limits: Limits{Size: size}})
			g, app := r.defaultGroup(), newApplicationName()
			var done []<-chan struct{}
			var served atomic.Int64
			end := time.Now().Add(1500 * time.Millisecond)
			for i := range 24 {
				done = append(done, r.startTask(i, func(task *reactor.Task) {
					req := newRequest(app)
					for time.Now().Before(end) {
						c := mustAcquire(t, task, g, req)
						if c == nil {
							return
						}
						if got, err := queryValue(c, "SHOW application_name"); err != nil || got != app {
							t.Errorf("%q, %v", got, err)
						}
						served.Add(1)
						g.Release(c)
					}
				}))
			}
			most := 0
			for time.Now().Before(end) {
				must(t, g.checkInvariants())
				most = max(most, countBackends(t, app))
			}
			for _, d := range done {
				awaitTask(t, d)
			}
			s := r.awaitQuiescence(g)
			if most > size || s.Open > size || s.Lent != uint64(served.Load()) {
				t.Errorf("%d on the server, %d served, %+v", most, served.Load(), s)
			}
			if s.Lent < 100 || most == 0 {
				t.Errorf("too few operations for a meaningful test: %+v", s)
			}
		})
	}
}

// TestWaitersAreServedInOrder checks that waiters with the same startup parameters are served first
// come, first served, across event loops.
func TestWaitersAreServedInOrder(t *testing.T) {
	for _, fingerprints := range []int{1, 3} {
		t.Run(strconv.Itoa(fingerprints), func(t *testing.T) {
			const sessions = 18
			r := startPool(t, 2, Options{Limits: Limits{Size: 1}})
			g, app := r.defaultGroup(), newApplicationName()
			var order []int // needs no lock: only the holder of the single connection appends
			var done []<-chan struct{}
			ready, free := make(chan struct{}), make(chan struct{})
			done = append(done, r.startTask(0, func(task *reactor.Task) {
				c := mustAcquire(t, task, g, newRequest(app+".0"))
				close(ready)
				task.Offload(func() { <-free })
				g.Release(c)
			}))
			awaitTask(t, ready)
			for i := range sessions {
				done = append(done, r.startTask(i/2, func(task *reactor.Task) {
					req := newRequest(fmt.Sprintf("%s.%d", app, i%fingerprints))
					c := mustAcquire(t, task, g, req)
					if c == nil {
						return
					}
					order = append(order, i)
					if got, err := queryValue(c, "SHOW application_name"); err != nil || got != req.Fingerprint {
						t.Errorf("%q, %v", got, err)
					}
					g.Release(c)
				}))
				r.awaitWaiters(g, i+1)
				must(t, g.checkInvariants())
			}
			close(free)
			for _, d := range done {
				awaitTask(t, d)
			}
			for kind := range fingerprints {
				of := slices.DeleteFunc(slices.Clone(order), func(i int) bool { return i%fingerprints != kind })
				if !slices.IsSorted(of) || len(of) != sessions/fingerprints {
					t.Errorf("served in the order %v", order)
				}
			}
			r.awaitQuiescence(g)
		})
	}
}

// TestWaitLimit checks that a waiter fails with ErrTimeout after Limits.Wait, and leaks no
// connection.
func TestWaitLimit(t *testing.T) {
	r := startPool(t, 2, Options{Limits: Limits{Size: 1, Wait: 50 * time.Millisecond}})
	g, req := r.defaultGroup(), newRequest(newApplicationName())
	ready, free := make(chan struct{}), make(chan struct{})
	holder := r.startTask(0, func(task *reactor.Task) {
		var c *backend.Conn
		eventually(t, "a connection within 50 ms", func() bool {
			c, _ = g.Acquire(task, req)
			return c != nil
		})
		close(ready)
		task.Offload(func() { <-free })
		g.Release(c)
	})
	awaitTask(t, ready)
	before := g.stat().TimedOut
	for i := range 2 {
		r.runTask(i, func(task *reactor.Task) {
			start := time.Now()
			c, err := g.Acquire(task, req)
			if c != nil || !errors.Is(err, ErrTimeout) || time.Since(start) < 50*time.Millisecond {
				t.Errorf("%v, %v after %s", c, err, time.Since(start))
			}
		})
	}
	close(free)
	awaitTask(t, holder)
	if s := r.awaitQuiescence(g); s.TimedOut != before+2 || s.Waited < 100*time.Millisecond {
		t.Errorf("%+v", s)
	}
}

// TestOldestWait checks that Stat reports the age of the oldest waiter and the size limit.
func TestOldestWait(t *testing.T) {
	r := startPool(t, 1, Options{Limits: Limits{Size: 1, Wait: time.Minute}})
	g, req := r.defaultGroup(), newRequest(newApplicationName())
	ready, free := make(chan struct{}), make(chan struct{})
	holder := r.startTask(0, func(task *reactor.Task) {
		c := mustAcquire(t, task, g, req)
		close(ready)
		task.Offload(func() { <-free })
		g.Release(c)
	})
	awaitTask(t, ready)
	if s := g.stat(); s.Oldest != 0 || s.Size != 1 {
		t.Errorf("nobody waits: %+v", s)
	}
	began := time.Now()
	waiter := r.startTask(0, func(task *reactor.Task) { g.Release(mustAcquire(t, task, g, req)) })
	eventually(t, "a waiter that is 50 ms old", func() bool { return g.stat().Oldest >= 50*time.Millisecond })
	if s := g.stat(); s.Oldest > time.Since(began) {
		t.Errorf("after %v the oldest wait is %v", time.Since(began), s.Oldest)
	}
	close(free)
	awaitTask(t, holder)
	awaitTask(t, waiter)
	if s := r.awaitQuiescence(g); s.Oldest != 0 {
		t.Errorf("nobody waits any more: %+v", s)
	}
}

// TestInterrupted checks that Request.Interrupted ends a wait, and that a spurious wake-up does
// not.
func TestInterrupted(t *testing.T) {
	r := startPool(t, 1, Options{Limits: Limits{Size: 1}})
	g, app := r.defaultGroup(), newApplicationName()
	ready, free := make(chan reactor.Waker, 1), make(chan struct{})
	holder := r.startTask(0, func(task *reactor.Task) {
		c := mustAcquire(t, task, g, newRequest(app))
		ready <- reactor.Waker{}
		task.Offload(func() { <-free })
		g.Release(c)
	})
	<-ready
	var stop atomic.Bool
	waiter := r.startTask(0, func(task *reactor.Task) {
		req := newRequest(app)
		req.Interrupted = stop.Load
		ready <- task.Waker()
		if c, err := g.Acquire(task, req); c != nil || !errors.Is(err, ErrInterrupted) {
			t.Errorf("%v, %v", c, err)
		}
	})
	waker := <-ready
	r.awaitWaiters(g, 1)
	for range 10 {
		waker.Wake()
		time.Sleep(time.Millisecond)
	}
	r.awaitWaiters(g, 1)
	stop.Store(true)
	waker.Wake()
	awaitTask(t, waiter)
	r.awaitWaiters(g, 0)
	close(free)
	awaitTask(t, holder)
	r.awaitQuiescence(g)
}

// TestTimeoutRacesWithRelease checks that no connection is lost when waits time out just as
// connections are released.
func TestTimeoutRacesWithRelease(t *testing.T) {
	const wait = 2 * time.Millisecond
	r := startPool(t, 2, Options{Limits: Limits{Size: 2, Wait: wait}})
	g, app := r.defaultGroup(), newApplicationName()
	var done []<-chan struct{}
	var served, late atomic.Int64
	end := time.Now().Add(3 * time.Second)
	for i := range 10 {
		done = append(done, r.startTask(i, func(task *reactor.Task) {
			req := newRequest(app)
			for n := 0; time.Now().Before(end); n++ {
				c, err := g.Acquire(task, req)
				if err != nil {
					if !errors.Is(err, ErrTimeout) {
						t.Error(err)
						return
					}
					late.Add(1)
					continue
				}
				served.Add(1)
				task.Sleep(wait - 200*time.Microsecond + time.Duration(n*7%40)*10*time.Microsecond)
				g.Release(c)
			}
		}))
	}
	for time.Now().Before(end) {
		must(t, g.checkInvariants())
		time.Sleep(100 * time.Microsecond)
	}
	for _, d := range done {
		awaitTask(t, d)
	}
	s := r.awaitQuiescence(g)
	if s.Lent != uint64(served.Load()) || s.TimedOut != uint64(late.Load()) || s.Destroyed != 0 {
		t.Errorf("%d served and %d late, %+v", served.Load(), late.Load(), s)
	}
	if served.Load() < 50 || late.Load() < 50 {
		t.Errorf("only %d served and %d late: nothing was tried", served.Load(), late.Load())
	}
}

// TestConnMovesBetweenLoops checks that a single connection can move back and forth between two
// event loops.
func TestConnMovesBetweenLoops(t *testing.T) {
	r := startPool(t, 2, Options{Limits: Limits{Size: 1}})
	g, req := r.defaultGroup(), newRequest(newApplicationName())
	process := ""
	use := func(task *reactor.Task) {
		c := mustAcquire(t, task, g, req)
		if c == nil {
			return
		}
		got := backendPID(t, c)
		if process == "" {
			process = got
		}
		if got != process || c.Net.Loop() != task.Loop() {
			t.Errorf("process %s, before %s", got, process)
		}
		g.Release(c)
	}
	for i := range 20 { // the connection moves while it is idle
		r.runTask(i, use)
	}
	var done []<-chan struct{}
	for i := range 2 { // the connection passes directly to a waiter
		done = append(done, r.startTask(i, func(task *reactor.Task) {
			for range 200 {
				use(task)
			}
		}))
	}
	for _, d := range done {
		awaitTask(t, d)
	}
	if s := r.awaitQuiescence(g); s.Opened != 1 || s.Lent != 420 {
		t.Errorf("%+v", s)
	}
}

// TestDestroyMakesRoom checks that Destroy frees a slot for a waiter.
func TestDestroyMakesRoom(t *testing.T) {
	r := startPool(t, 2, Options{Limits: Limits{Size: 1}})
	g, req := r.defaultGroup(), newRequest(newApplicationName())
	ready, free := make(chan struct{}), make(chan struct{})
	first := ""
	holder := r.startTask(0, func(task *reactor.Task) {
		c := mustAcquire(t, task, g, req)
		first = backendPID(t, c)
		close(ready)
		task.Offload(func() { <-free })
		g.Destroy(c)
	})
	awaitTask(t, ready)
	second := ""
	waiter := r.startTask(1, func(task *reactor.Task) {
		c := mustAcquire(t, task, g, req)
		second = backendPID(t, c)
		g.Release(c)
	})
	r.awaitWaiters(g, 1)
	close(free)
	awaitTask(t, holder)
	awaitTask(t, waiter)
	if first == second {
		t.Error("a closed connection was reused")
	}
	if s := r.awaitQuiescence(g); s.Opened != 2 || s.Destroyed != 1 {
		t.Errorf("%+v", s)
	}
}

// TestParametersTakeTurns checks that at the size limit, sessions with different startup parameters
// are all served, even a minority. No wait may be long, and reconnects must not dominate.
func TestParametersTakeTurns(t *testing.T) {
	pgtest.Long(t)
	for name, sessions := range map[string][]int{"even": {4, 4, 4}, "minority": {11, 1}} { // sessions per fingerprint
		t.Run(name, func(t *testing.T) {
			r := startPool(t, 2, Options{Limits: Limits{Size: 2}})
			g, app := r.defaultGroup(), newApplicationName()
			served := make([]atomic.Int64, len(sessions))
			var longest atomic.Int64
			var done []<-chan struct{}
			end := time.Now().Add(3 * time.Second)
			for kind, n := range sessions {
				for i := range n {
					done = append(done, r.startTask(i, func(task *reactor.Task) {
						req := newRequest(fmt.Sprintf("%s.%d", app, kind))
						for time.Now().Before(end) {
							before := time.Now()
							c := mustAcquire(t, task, g, req)
							if c == nil {
								return
							}
							if c.Fingerprint != req.Fingerprint {
								t.Errorf("%s got a connection for %s", req.Fingerprint, c.Fingerprint)
							}
							for waited := int64(time.Since(before)); ; {
								if was := longest.Load(); was >= waited || longest.CompareAndSwap(was, waited) {
									break
								}
							}
							task.Sleep(200 * time.Microsecond)
							served[kind].Add(1)
							g.Release(c)
						}
					}))
				}
			}
			for time.Now().Before(end) {
				must(t, g.checkInvariants())
				time.Sleep(time.Millisecond)
			}
			for _, d := range done {
				awaitTask(t, d)
			}
			s := r.awaitQuiescence(g)
			for kind := range served {
				if n := served[kind].Load(); n < 5 {
					t.Errorf("parameters %d were served %d times of %d", kind, n, s.Lent)
				}
			}
			if longest := time.Duration(longest.Load()); longest > 2*time.Second || s.Opened > s.Lent/2 {
				t.Errorf("longest wait %s, %+v", longest, s)
			}
			t.Logf("longest wait %s, %+v", time.Duration(longest.Load()), s)
			eventually(t, "the server has as many processes as the pool has connections", func() bool { return countBackends(t, app) == g.stat().Open })
		})
	}
}

// TestUnusedGroupsAreCollected checks that unreferenced groups are garbage-collected, and that a
// group with a connection is kept.
func TestUnusedGroupsAreCollected(t *testing.T) {
	r := startPool(t, 1, Options{Limits: Limits{Size: 1}})
	req := newRequest(newApplicationName())
	process := ""
	r.runTask(0, func(task *reactor.Task) {
		c := mustAcquire(t, task, r.defaultGroup(), req)
		process = backendPID(t, c)
		r.defaultGroup().Release(c)
	})
	for i := range 1000 {
		r.Group(Key{Database: strconv.Itoa(i)}, server.Addr())
	}
	eventually(t, "one group is left", func() bool {
		runtime.GC()
		r.mu.Lock()
		defer r.mu.Unlock()
		return len(r.mu.groups) == 1
	})
	r.runTask(0, func(task *reactor.Task) {
		c := mustAcquire(t, task, r.defaultGroup(), req)
		if got := backendPID(t, c); got != process {
			t.Errorf("process %s, before %s", got, process)
		}
		r.defaultGroup().Release(c)
	})
	r.awaitQuiescence(r.defaultGroup())
	if n := len(r.Groups()); n != 1 || len(r.Stat()) != 1 {
		t.Errorf("%d groups, %+v", n, r.Stat())
	}
}
