package pool

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// TestBriefRequestGetsSpareConn checks that a brief request gets a spare connection while all
// regular ones are held, whatever its startup parameters, and that ordinary waiters never get the
// spare.
func TestBriefRequestGetsSpareConn(t *testing.T) {
	r := startPool(t, 2, Options{Limits: Limits{Size: 1}})
	g, app := r.defaultGroup(), newApplicationName()
	held := make(chan struct{})
	var other *backend.Conn
	holder := r.startTask(0, func(task *reactor.Task) {
		c := mustAcquire(t, task, g, newRequest(app))
		task.Offload(func() { <-held })
		g.Release(c)
	})
	eventually(t, "it is held", func() bool { return g.stat().Lent == 1 })
	long := r.startTask(0, func(task *reactor.Task) {
		other = mustAcquire(t, task, g, newRequest(app))
		g.Release(other)
	})
	r.awaitWaiters(g, 1)
	for i, name := range []string{app, app, app + ".other", app} {
		r.runTask(i, func(task *reactor.Task) {
			brief := newRequest(name)
			brief.Brief = true
			c := mustAcquire(t, task, g, brief)
			if s := g.stat(); s.Open != 2 || s.Waiting != 1 {
				t.Errorf("%+v", s)
			}
			g.Release(c)
			must(t, g.checkInvariants())
		})
	}
	close(held)
	awaitTask(t, holder)
	awaitTask(t, long)
	if s := r.awaitQuiescence(g); s.Open != 1 || s.Opened != 5 {
		t.Errorf("%+v", s)
	}
}

// TestSpareIsShared checks that many brief requests with different startup parameters share one
// spare connection, and that a second spare is never opened.
func TestSpareIsShared(t *testing.T) {
	r := startPool(t, 2, Options{Limits: Limits{Size: 2}})
	g, app := r.defaultGroup(), newApplicationName()
	held := make(chan struct{})
	var done []<-chan struct{}
	for i := range 2 {
		done = append(done, r.startTask(i, func(task *reactor.Task) {
			c := mustAcquire(t, task, g, newRequest(app))
			task.Offload(func() { <-held })
			g.Release(c)
		}))
	}
	eventually(t, "both are held", func() bool { return g.stat().Lent == 2 })
	var brief []<-chan struct{}
	for i := range 30 {
		brief = append(brief, r.startTask(i, func(task *reactor.Task) {
			req := newRequest(app + [...]string{"", ".b", ".c"}[i%3])
			req.Brief = true
			c := mustAcquire(t, task, g, req)
			backendPID(t, c)
			must(t, g.checkInvariants())
			g.Release(c)
		}))
	}
	for _, b := range brief {
		awaitTask(t, b)
	}
	close(held)
	for _, d := range done {
		awaitTask(t, d)
	}
	if s := r.awaitQuiescence(g); s.Open != 2 {
		t.Errorf("%+v", s)
	}
}
