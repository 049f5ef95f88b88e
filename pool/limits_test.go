package pool

import (
	"errors"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/reactor"
)

// TestIdleLimit checks that only connections that have reached the idle timeout are closed, and
// that their backends exit.
func TestIdleLimit(t *testing.T) {
	r := startPool(t, 2, Options{Limits: Limits{Size: 4, Idle: time.Hour}})
	g, app := r.defaultGroup(), newApplicationName()
	for i := range 4 {
		r.runTask(i, func(task *reactor.Task) { // distinct startup parameters force four separate connections
			g.Release(mustAcquire(t, task, g, newRequest(app+"."+string(rune('a'+i)))))
		})
	}
	now := time.Now()
	g.closeExpiredConns(now.Add(time.Hour - time.Minute))
	if s := r.awaitQuiescence(g); s.Open != 4 {
		t.Errorf("%+v", s)
	}
	g.mu.Lock() // make two connections appear idle for longer
	for i := range 2 {
		g.mu.idle[i].since = now.Add(-2 * time.Minute)
	}
	g.mu.Unlock()
	g.closeExpiredConns(now.Add(time.Hour - time.Minute))
	eventually(t, "two are closed", func() bool { return g.stat().Open == 2 })
	g.closeExpiredConns(now.Add(time.Hour + time.Minute))
	eventually(t, "all are closed", func() bool { return g.stat().Open == 0 })
	eventually(t, "the backends have exited", func() bool { return countBackends(t, app) == 0 })
	if s := r.awaitQuiescence(g); s.Destroyed != 4 {
		t.Errorf("%+v", s)
	}
}

// TestVacate checks that Vacate closes only the connections to the given node and database.
func TestVacate(t *testing.T) {
	r := startPool(t, 1, Options{Limits: Limits{Size: 2}})
	g, app := r.defaultGroup(), newApplicationName()
	r.runTask(0, func(task *reactor.Task) {
		lent := mustAcquire(t, task, g, newRequest(app))
		g.Release(mustAcquire(t, task, g, newRequest(app)))
		r.Pool.Vacate(g.key.Node, "another")
		r.Pool.Vacate(g.key.Node+1, g.key.Database)
		if s := g.stat(); s.Idle != 1 {
			t.Errorf("others were closed too: %+v", s)
		}
		r.Pool.Vacate(g.key.Node, g.key.Database)
		g.Release(lent) // a connection released just after Vacate is closed too
	})
	eventually(t, "the backends have exited", func() bool { return countBackends(t, app) == 0 })
	if s := r.awaitQuiescence(g); s.Idle != 0 || s.Destroyed != 2 {
		t.Errorf("%+v", s)
	}
}

// TestTemplate checks that idle connections to a template database are closed quickly regardless of
// Limits.Idle and Limits.Min, and are not opened in advance.
func TestTemplate(t *testing.T) {
	r := startPool(t, 1, Options{Limits: Limits{Size: 2, Min: 1, Idle: time.Hour}})
	g, app := r.defaultGroup(), newApplicationName()
	r.runTask(0, func(task *reactor.Task) { g.Release(mustAcquire(t, task, g, newRequest(app))) })
	g.closeExpiredConns(time.Now().Add(time.Minute))
	if s := r.awaitQuiescence(g); s.Idle != 1 {
		t.Errorf("no template yet: %+v", s)
	}
	r.SetTemplate(g.key.Database, true)
	eventually(t, "the backends have exited", func() bool { return countBackends(t, app) == 0 })
	g.openMinConns()
	if s := r.awaitQuiescence(g); s.Open != 0 {
		t.Errorf("opened ahead: %+v", s)
	}
	r.SetTemplate(g.key.Database, false)
	eventually(t, "one is kept", func() bool { return g.stat().Idle == 1 })
}

// TestMaintenanceClosesIdleConn checks that the background maintenance loop enforces the idle
// timeout.
func TestMaintenanceClosesIdleConn(t *testing.T) {
	r := startPool(t, 1, Options{Limits: Limits{Size: 1, Idle: time.Millisecond}})
	g, req := r.defaultGroup(), newRequest(newApplicationName())
	r.runTask(0, func(task *reactor.Task) { g.Release(mustAcquire(t, task, g, req)) })
	eventually(t, "the idle connection is closed", func() bool { return g.stat().Open == 0 })
	r.awaitQuiescence(g)
}

// TestLifetime checks that a connection past its lifetime is closed on release or while idle, and
// that a waiter gets a new one.
func TestLifetime(t *testing.T) {
	r := startPool(t, 2, Options{Limits: Limits{Size: 1, Lifetime: time.Hour}})
	g, req := r.defaultGroup(), newRequest(newApplicationName())
	ready, free := make(chan struct{}), make(chan struct{})
	old := ""
	holder := r.startTask(0, func(task *reactor.Task) {
		c := mustAcquire(t, task, g, req)
		old = backendPID(t, c)
		close(ready)
		task.Offload(func() { <-free })
		c.Born = time.Now().Add(-2 * time.Hour)
		g.Release(c)
	})
	awaitTask(t, ready)
	waiter := r.startTask(1, func(task *reactor.Task) {
		c := mustAcquire(t, task, g, req)
		if c == nil {
			return
		}
		if got := backendPID(t, c); got == old {
			t.Errorf("process %s is too old", got)
		}
		g.Release(c)
	})
	r.awaitWaiters(g, 1)
	close(free)
	awaitTask(t, holder)
	awaitTask(t, waiter)
	if s := r.awaitQuiescence(g); s.Open != 1 || s.Destroyed != 1 {
		t.Errorf("%+v", s)
	}
	g.closeExpiredConns(time.Now().Add(time.Hour - time.Minute))
	if s := r.awaitQuiescence(g); s.Open != 1 {
		t.Errorf("%+v", s)
	}
	g.closeExpiredConns(time.Now().Add(time.Hour + time.Minute))
	eventually(t, "it is closed", func() bool { return g.stat().Open == 0 })
	r.awaitQuiescence(g)
}

// TestExpiredUnderWaiter acquires a connection while the only idle connection is being closed as
// expired.
func TestExpiredUnderWaiter(t *testing.T) {
	r := startPool(t, 2, Options{Limits: Limits{Size: 1, Idle: time.Hour}})
	g, req := r.defaultGroup(), newRequest(newApplicationName())
	for i := range 20 {
		r.runTask(i, func(task *reactor.Task) { g.Release(mustAcquire(t, task, g, req)) })
		g.closeExpiredConns(time.Now().Add(2 * time.Hour))
		must(t, g.checkInvariants())
		r.runTask(i/2, func(task *reactor.Task) { g.Release(mustAcquire(t, task, g, req)) })
	}
	r.awaitQuiescence(g)
}

// TestClose checks that Close fails the waiters, aborts dials and closes idle connections. Acquired
// connections stay open until they are released.
func TestClose(t *testing.T) {
	shut := newUnresponsiveServer(t)
	r := startPool(t, 2, Options{Limits: Limits{Size: 2, Wait: time.Minute}, Connect: time.Minute})
	app := newApplicationName()
	busy, slow := r.defaultGroup(), r.Group(Key{Node: 1}, shut)
	resting := r.Group(Key{Node: 2, Database: "postgres", User: "postgres"}, server.Addr())
	r.runTask(0, func(task *reactor.Task) { resting.Release(mustAcquire(t, task, resting, newRequest(app))) })

	ready, free := make(chan struct{}, 2), make(chan struct{})
	var done []<-chan struct{}
	for i := range 2 {
		done = append(done, r.startTask(i, func(task *reactor.Task) {
			c := mustAcquire(t, task, busy, newRequest(app))
			ready <- struct{}{}
			task.Offload(func() { <-free })
			if i == 0 {
				busy.Release(c)
			} else {
				busy.Destroy(c)
			}
		}))
		<-ready
	}
	refused := func(g *Group) func(*reactor.Task) {
		return func(task *reactor.Task) {
			if c, err := g.Acquire(task, newRequest(app)); c != nil || !errors.Is(err, ErrClosed) {
				t.Errorf("%v, %v", c, err)
			}
		}
	}
	for i := range 4 {
		done = append(done, r.startTask(i, refused(busy)), r.startTask(i, refused(slow)))
	}
	r.awaitWaiters(busy, 4)
	r.awaitWaiters(slow, 4)
	start := time.Now()
	r.Close()
	if time.Since(start) > 10*time.Second {
		t.Errorf("Close took %s", time.Since(start))
	}
	if s := resting.stat(); s.Open != 0 {
		t.Errorf("Close left %d idle connections", s.Open)
	}
	if s := slow.stat(); s.Open != 0 {
		t.Errorf("Close left %d connections being opened", s.Open)
	}
	must(t, busy.checkInvariants())
	r.runTask(0, refused(busy))
	r.runTask(0, refused(r.Group(Key{Node: 3}, server.Addr())))
	close(free)
	for _, d := range done {
		awaitTask(t, d)
	}
	for _, g := range []*Group{busy, slow, resting} {
		if s := r.awaitQuiescence(g); s.Open != 0 {
			t.Errorf("%+v", s)
		}
	}
	eventually(t, "the backends have exited", func() bool { return countBackends(t, app) == 0 })
	r.Close() // a second Close is harmless
}

// newUnresponsiveServer returns an address that accepts connections and never responds.
func newUnresponsiveServer(t *testing.T) string {
	at := newGatedForwarder(t)
	t.Cleanup(func() { close(at.released) }) // must run before the forwarder's cleanup, which waits for its connections
	return at.Addr().String()
}

// TestEngineClosesFirst checks that closing the engine before the pool neither leaks connections
// nor blocks.
func TestEngineClosesFirst(t *testing.T) {
	e, err := reactor.New(reactor.Options{Loops: 2})
	must(t, err)
	p := New(Options{Limits: Limits{Size: 2, Wait: time.Minute}, Connect: time.Minute})
	r := &testPool{Pool: p, t: t, loops: e.Loops()}
	app := newApplicationName()
	g, slow := r.defaultGroup(), r.Group(Key{Node: 1}, newUnresponsiveServer(t))
	r.runTask(0, func(task *reactor.Task) { g.Release(mustAcquire(t, task, g, newRequest(app))) })
	waiter := r.startTask(1, func(task *reactor.Task) {
		if _, err := slow.Acquire(task, newRequest(app)); !errors.Is(err, ErrClosed) {
			t.Error(err)
		}
	})
	r.awaitWaiters(slow, 1)
	e.Close()
	awaitTask(t, waiter)
	p.Close()
	must(t, g.checkInvariants())
	eventually(t, "the backends have exited", func() bool { return countBackends(t, app) == 0 })
}

// TestDialAfterEngineClosed checks that a connection is closed if its dial completes after the
// event loops have ended.
func TestDialAfterEngineClosed(t *testing.T) {
	e, err := reactor.New(reactor.Options{})
	must(t, err)
	p := New(Options{Limits: Limits{Size: 1, Wait: time.Minute}, Connect: time.Minute})
	defer p.Close()
	r := &testPool{Pool: p, t: t, loops: e.Loops()}
	at := newGatedForwarder(t)
	g, app := r.groupAt(at.Addr().String()), newApplicationName()
	waiter := r.startTask(0, func(task *reactor.Task) {
		if _, err := g.Acquire(task, newRequest(app)); !errors.Is(err, ErrClosed) {
			t.Error(err)
		}
	})
	r.awaitWaiters(g, 1)
	e.Close()
	awaitTask(t, waiter)
	at.forward.Store(true)
	close(at.released)
	eventually(t, "the connection is dropped", func() bool { return g.stat().Open == 0 })
	eventually(t, "the backends have exited", func() bool { return countBackends(t, app) == 0 })
	must(t, g.checkInvariants())
}
