package pool

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// TestSince checks that a request with Since never gets an older connection, whether idle or
// released while it waits. Older idle connections stay open if the group has room.
func TestSince(t *testing.T) {
	for _, size := range []int{1, 2} {
		r := startPool(t, 1, Options{Limits: Limits{Size: size}})
		g, old := r.defaultGroup(), newRequest(newApplicationName())
		var first uint32
		r.runTask(0, func(task *reactor.Task) {
			c := mustAcquire(t, task, g, old)
			first = c.PID()
			g.Release(c)
		})
		young := *old
		young.Since = topology.Now()
		r.runTask(0, func(task *reactor.Task) {
			c := mustAcquire(t, task, g, &young)
			if c.PID() == first || c.Dialed < young.Since {
				t.Errorf("size %d: got an idle connection older than Since", size)
			}
			g.Release(c)
		})
		if got := g.stat().Open; got != size {
			t.Errorf("size %d: %d are open", size, got)
		}
		held, free := make(chan struct{}), make(chan struct{})
		younger := *old
		lent := r.startTask(0, func(task *reactor.Task) {
			var all [2]*backend.Conn
			for i := range size {
				all[i] = mustAcquire(t, task, g, old)
			}
			younger.Since = topology.Now()
			close(held)
			task.Offload(func() { <-free })
			for i := range size {
				g.Release(all[i])
			}
		})
		awaitTask(t, held)
		waits := r.startTask(0, func(task *reactor.Task) {
			c := mustAcquire(t, task, g, &younger)
			if c.Dialed < younger.Since {
				t.Errorf("size %d: got a released connection older than Since", size)
			}
			g.Release(c)
		})
		r.awaitWaiters(g, 1)
		close(free)
		awaitTask(t, lent)
		awaitTask(t, waits)
		if err := g.checkInvariants(); err != nil {
			t.Error(err)
		}
	}
}
