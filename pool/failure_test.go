package pool

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// logBuffer collects log output. It is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logBuffer) count(what string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), what)
}

// gatedForwarder is a TCP forwarder in front of the shared server. It stalls connections until
// released is closed. From then on it forwards them if forward is set, and otherwise drops them.
type gatedForwarder struct {
	net.Listener
	forward  atomic.Bool
	released chan struct{}
	work     sync.WaitGroup
}

// newGatedForwarder starts a forwarder. Test cleanup stops it, after closing any pool that was
// started later.
func newGatedForwarder(t *testing.T) *gatedForwarder {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	g := &gatedForwarder{Listener: ln, released: make(chan struct{})}
	g.work.Go(func() { // ends when the listener is closed
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			g.work.Go(func() { g.handleConn(c) }) // ends with the connection
		}
	})
	t.Cleanup(func() {
		ln.Close()
		g.work.Wait()
	})
	return g
}

func (g *gatedForwarder) handleConn(c net.Conn) {
	defer c.Close()
	<-g.released
	if !g.forward.Load() {
		return
	}
	to, err := net.Dial("tcp", server.Addr())
	if err != nil {
		return
	}
	defer to.Close()
	g.work.Go(func() {
		defer c.Close()
		defer to.Close()
		_, _ = to.(*net.TCPConn).WriteTo(c)
	})
	_, _ = c.(*net.TCPConn).WriteTo(to)
}

// TestRefusedServer checks that an unavailable server fails all waiters, and that the outage is
// logged once.
func TestRefusedServer(t *testing.T) {
	log, at := &logBuffer{}, newGatedForwarder(t)
	r := startPool(t, 2, Options{Limits: Limits{Size: 2}, Log: slog.New(slog.NewTextHandler(log, nil))})
	g, req := r.groupAt(at.Addr().String()), newRequest(newApplicationName())
	var done []<-chan struct{}
	var told atomic.Int64
	const sessions = 6
	for i := range sessions {
		done = append(done, r.startTask(i, func(task *reactor.Task) {
			c, err := g.Acquire(task, req)
			if c != nil || err == nil || !backend.Unavailable(err) || errors.Is(err, ErrTimeout) {
				t.Errorf("%v, %v", c, err)
			}
			told.Add(1)
		}))
	}
	r.awaitWaiters(g, sessions)
	must(t, g.checkInvariants())
	if told.Load() != 0 {
		t.Error("a waiter failed before the dial had ended")
	}
	close(at.released)
	for _, d := range done {
		awaitTask(t, d)
	}
	if s := r.awaitQuiescence(g); s.Open != 0 || s.Failed != 2 || s.TimedOut != 0 {
		t.Errorf("%+v", s)
	}
	r.runTask(0, func(task *reactor.Task) { // the forwarder now drops connections immediately
		if _, err := g.Acquire(task, req); err == nil {
			t.Error("there is a server")
		}
	})
	at.forward.Store(true)
	r.runTask(0, func(task *reactor.Task) { g.Release(mustAcquire(t, task, g, req)) })
	eventually(t, "two lines in the log", func() bool { return log.count("\n") >= 2 })
	if log.count("could not connect to server") != 1 || log.count("accepts connections again") != 1 || log.count(at.Addr().String()) < 2 {
		t.Errorf("the log:\n%s", log.text.String())
	}
	r.awaitQuiescence(g)
}

// TestRefusedLogin checks that invalid startup parameters fail only the waiters that sent them.
func TestRefusedLogin(t *testing.T) {
	r := startPool(t, 2, Options{Limits: Limits{Size: 1}})
	g, app := r.defaultGroup(), newApplicationName()
	bad := newRequest(app)
	bad.Fingerprint = app + ".bad"
	bad.Login.Params = append(bad.Login.Params, wire.Param{Name: "work_mem", Value: "much"})
	ready, free := make(chan struct{}), make(chan struct{})
	holder := r.startTask(0, func(task *reactor.Task) {
		c := mustAcquire(t, task, g, newRequest(app))
		close(ready)
		task.Offload(func() { <-free })
		g.Release(c)
	})
	awaitTask(t, ready)
	var done []<-chan struct{}
	for i := range 6 {
		done = append(done, r.startTask(i, func(task *reactor.Task) {
			if i%2 == 0 {
				c, err := g.Acquire(task, bad)
				var pg *pgconn.PgError
				if c != nil || !errors.As(err, &pg) || pg.Code != "22023" {
					t.Errorf("%v, %v", c, err)
				}
				return
			}
			if c := mustAcquire(t, task, g, newRequest(app)); c != nil {
				g.Release(c)
			}
		}))
		r.awaitWaiters(g, i+1)
	}
	close(free)
	awaitTask(t, holder)
	for _, d := range done {
		awaitTask(t, d)
	}
	if s := r.awaitQuiescence(g); s.Failed != 3 {
		t.Errorf("%+v", s)
	}
}

// TestDialFailsAfterWaiterLeft checks that a dial that fails after its waiter has timed out does
// not affect later requests.
func TestDialFailsAfterWaiterLeft(t *testing.T) {
	at := newGatedForwarder(t)
	r := startPool(t, 1, Options{Limits: Limits{Size: 1, Wait: 200 * time.Millisecond}})
	g, app := r.groupAt(at.Addr().String()), newApplicationName()
	r.runTask(0, func(task *reactor.Task) {
		if _, err := g.Acquire(task, newRequest(app)); !errors.Is(err, ErrTimeout) {
			t.Error(err)
		}
	})
	close(at.released)
	eventually(t, "the opening has failed", func() bool { return g.stat().Failed == 1 })
	at.forward.Store(true)
	r.runTask(0, func(task *reactor.Task) {
		var c *backend.Conn
		eventually(t, "a connection", func() bool { // retried, because a busy machine may exceed the 200 ms timeout
			c, _ = g.Acquire(task, newRequest(app))
			return c != nil
		})
		g.Release(c)
	})
	r.awaitQuiescence(g)
}

// TestDialSucceedsAfterWaiterLeft checks that a connection that opens after its waiter has timed
// out is kept idle.
func TestDialSucceedsAfterWaiterLeft(t *testing.T) {
	at := newGatedForwarder(t)
	at.forward.Store(true)
	r := startPool(t, 1, Options{Limits: Limits{Size: 1, Wait: time.Nanosecond}})
	g, req := r.groupAt(at.Addr().String()), newRequest(newApplicationName())
	r.runTask(0, func(task *reactor.Task) {
		if _, err := g.Acquire(task, req); !errors.Is(err, ErrTimeout) {
			t.Error(err)
		}
	})
	close(at.released)
	eventually(t, "the connection is idle", func() bool { return g.stat().Idle == 1 })
	if s := r.awaitQuiescence(g); s.Opened != 1 || s.Lent != 0 {
		t.Errorf("%+v", s)
	}
}

// TestClosedByServer checks that Acquire never returns an idle connection that the server has
// closed.
func TestClosedByServer(t *testing.T) {
	r := startPool(t, 2, Options{Limits: Limits{Size: 2}})
	g, req := r.defaultGroup(), newRequest(newApplicationName())
	for i := range 4 {
		process := ""
		r.runTask(i, func(task *reactor.Task) {
			c := mustAcquire(t, task, g, req)
			process = backendPID(t, c)
			g.Release(c)
		})
		queryDirect(t, "SELECT pg_terminate_backend("+process+", 10000)")
		r.runTask(i/2, func(task *reactor.Task) { // on either event loop, possibly before the pool has noticed the termination
			c := mustAcquire(t, task, g, req)
			if c == nil {
				return
			}
			if got := backendPID(t, c); got == process {
				t.Errorf("process %s is dead", got)
			}
			g.Destroy(c)
		})
	}
	r.runTask(0, func(task *reactor.Task) { g.Release(mustAcquire(t, task, g, req)) })
	queryDirect(t, "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE application_name = '"+req.Fingerprint+"'")
	eventually(t, "an idle connection is dropped when its server ends", func() bool { return g.stat().Open == 0 })
	r.awaitQuiescence(g)
}

// TestClosedWhileChangingLoops checks that a waiter gets a new connection if the one being fetched
// from another event loop turns out to be closed.
func TestClosedWhileChangingLoops(t *testing.T) {
	r := startPool(t, 2, Options{Limits: Limits{Size: 1, Wait: 10 * time.Second}})
	g, req := r.defaultGroup(), newRequest(newApplicationName())
	process := ""
	r.runTask(0, func(task *reactor.Task) {
		c := mustAcquire(t, task, g, req)
		process = backendPID(t, c)
		g.Release(c)
	})
	busy, free := make(chan struct{}), make(chan struct{})
	blocker := r.startTask(0, func(*reactor.Task) { // blocks the event loop, so that it cannot notice the closed connection
		close(busy)
		<-free
	})
	<-busy
	queryDirect(t, "SELECT pg_terminate_backend("+process+", 10000)")
	waiter := r.startTask(1, func(task *reactor.Task) {
		start := time.Now()
		c := mustAcquire(t, task, g, req)
		if c == nil {
			return
		}
		if got := backendPID(t, c); got == process || time.Since(start) > 5*time.Second {
			t.Errorf("process %s after %s", got, time.Since(start))
		}
		g.Release(c)
	})
	r.awaitWaiters(g, 1)
	close(free)
	awaitTask(t, blocker)
	awaitTask(t, waiter)
	if s := r.awaitQuiescence(g); s.Opened != 2 || s.Destroyed != 1 {
		t.Errorf("%+v", s)
	}
}

// TestRestart checks that sessions on two event loops survive server restarts, and are served again
// as soon as the server is back.
func TestRestart(t *testing.T) {
	node := pgtest.Start(t, pgcluster.Options{}).Leader()
	r := startPool(t, 2, Options{Limits: Limits{Size: 3}})
	g, app := r.groupAt(node.Addr()), newApplicationName()
	var done []<-chan struct{}
	var stop atomic.Bool
	var served, failed atomic.Int64
	for i := range 8 {
		done = append(done, r.startTask(i, func(task *reactor.Task) {
			for !stop.Load() {
				c, err := g.Acquire(task, newRequest(app))
				if err != nil {
					if !backend.Unavailable(err) || errors.Is(err, ErrTimeout) {
						t.Error(err)
					}
					failed.Add(1)
					task.Sleep(5 * time.Millisecond)
					continue
				}
				if _, err := queryValue(c, "SELECT 1"); err != nil {
					g.Destroy(c)
					continue
				}
				served.Add(1)
				g.Release(c)
			}
		}))
	}
	more := func() {
		from := served.Load()
		eventually(t, "sessions are served", func() bool {
			must(t, g.checkInvariants())
			return served.Load() > from+50
		})
	}
	more()
	for _, mode := range []pgcluster.Mode{pgcluster.Fast, pgcluster.Immediate} {
		must(t, node.Stop(mode))
		from := failed.Load()
		eventually(t, "sessions are told", func() bool {
			must(t, g.checkInvariants())
			return failed.Load() > from+10
		})
		must(t, node.Start(soon(t)))
		more()
	}
	stop.Store(true)
	for _, d := range done {
		awaitTask(t, d)
	}
	r.awaitQuiescence(g)

	// Connections that were idle before a restart must not be returned after it.
	must(t, node.Restart(soon(t)))
	for i := range 2 {
		r.runTask(i, func(task *reactor.Task) {
			c := mustAcquire(t, task, g, newRequest(app))
			if _, err := queryValue(c, "SELECT 1"); err != nil {
				t.Errorf("a connection from before the restart: %v", err)
			}
			g.Release(c)
		})
	}
	r.awaitQuiescence(g)
}
