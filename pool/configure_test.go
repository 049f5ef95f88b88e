package pool

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/reactor"
)

// TestConfigure checks that lowering a limit closes released and idle connections until the limit
// is met, and that raising it serves the waiters.
func TestConfigure(t *testing.T) {
	for name, bounds := range map[string]struct{ wide, narrow Limits }{
		"size":     {Limits{Size: 3}, Limits{Size: 1}},
		"database": {Limits{Size: 3}, Limits{Size: 3, OfDatabase: 1}},
		"user":     {Limits{Size: 3, OfUser: 3}, Limits{Size: 3, OfUser: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			r := startPool(t, 1, Options{Limits: bounds.wide})
			g, req := r.defaultGroup(), newRequest(newApplicationName())
			open := func(n int) func() bool { return func() bool { return g.stat().Open == n && g.stat().Waiting == 0 } }
			hold := func(l Limits) {
				l.Wait = 15 * time.Second
				r.Configure(Options{Limits: l, Connect: 10 * time.Second})
			}
			free := make(chan struct{})
			var done []<-chan struct{}
			borrow := func(n int) {
				for range n {
					done = append(done, r.startTask(0, func(task *reactor.Task) {
						c := mustAcquire(t, task, g, req)
						task.Offload(func() { <-free })
						g.Release(c)
					}))
				}
			}
			hold(bounds.wide)
			borrow(3)
			eventually(t, "three connections are lent", open(3))
			hold(bounds.narrow)
			free <- struct{}{}
			free <- struct{}{}
			eventually(t, "two connections were closed on release", open(1))
			borrow(2)
			r.awaitWaiters(g, 2)
			if s := g.stat(); s.Open != 1 {
				t.Errorf("beyond the bound: %+v", s)
			}
			hold(bounds.wide)
			eventually(t, "the waiters are served", open(3))
			close(free)
			for _, d := range done {
				awaitTask(t, d)
			}
			if s := r.awaitQuiescence(g); s.Idle != 3 {
				t.Errorf("want three idle connections: %+v", s)
			}
			hold(bounds.narrow)
			eventually(t, "two idle ones are closed", open(1))
		})
	}
}
