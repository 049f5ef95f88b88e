package pool

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// TestFullServer checks that sessions share the existing connections when the server is full. A
// session gets the server's error if its group has no connection or its wait times out.
func TestFullServer(t *testing.T) {
	queryDirect(t, "CREATE ROLE few LOGIN CONNECTION LIMIT 2")
	defer queryDirect(t, "DROP ROLE few")
	r := startPool(t, 2, Options{Limits: Limits{Size: 10}})
	g := r.Group(Key{Database: "postgres", User: "few"}, server.Addr())
	req := newRequest(newApplicationName())
	req.Login.User = "few"

	var done []<-chan struct{}
	for i := range 12 {
		done = append(done, r.startTask(i, func(task *reactor.Task) {
			for range 20 {
				c := mustAcquire(t, task, g, req)
				if c == nil {
					return
				}
				task.Sleep(5 * time.Millisecond)
				g.Release(c)
			}
		}))
	}
	for _, d := range done {
		awaitTask(t, d)
	}
	if s := r.awaitQuiescence(g); s.Open != 2 || s.TimedOut != 0 || s.Failed == 0 {
		t.Errorf("%+v", s)
	}

	var free atomic.Bool
	for i := range 2 {
		done[i] = r.startTask(i, func(task *reactor.Task) {
			c := mustAcquire(t, task, g, req)
			for !free.Load() {
				task.Sleep(time.Millisecond)
			}
			g.Release(c)
		})
	}
	eventually(t, "both are lent", func() bool { return g.stat().Idle == 0 })
	if g.HasRoom(req) {
		t.Error("HasRoom reports true although the server is full")
	}
	vain := *req
	vain.Within = 50 * time.Millisecond
	other := startPool(t, 1, Options{Limits: Limits{Size: 10}})
	for _, pool := range []*testPool{r, other} {
		if pool == other {
			vain.Within = 0 // this pool has no connection, so Acquire fails without waiting for a timeout
		}
		pool.runTask(0, func(task *reactor.Task) {
			c, err := pool.Group(g.key, server.Addr()).Acquire(task, &vain)
			if c != nil || !backend.Full(err) || errors.Is(err, ErrTimeout) != (pool == r) {
				t.Errorf("%v, %v", c, err)
			}
		})
	}
	free.Store(true)
	awaitTask(t, done[0])
	awaitTask(t, done[1])
	r.awaitQuiescence(g)
}

// TestFullServerSharesHomeConn checks that the only connection to a full server serves all
// sessions, although it is one session's home connection.
func TestFullServerSharesHomeConn(t *testing.T) {
	queryDirect(t, "CREATE ROLE single LOGIN CONNECTION LIMIT 1")
	defer queryDirect(t, "DROP ROLE single")
	r := startPool(t, 1, Options{Limits: Limits{Size: 10}})
	g := r.Group(Key{Database: "postgres", User: "single"}, server.Addr())
	owner := newRequest(newApplicationName())
	owner.Login.User, owner.Home, owner.HomeIn = "single", &backend.Home{}, g
	r.runTask(0, func(task *reactor.Task) {
		c := mustAcquire(t, task, g, owner)
		c.Settle(owner.Home)
		g.Release(c)
		guest := newRequest(newApplicationName())
		guest.Login.User, guest.Fingerprint, guest.Within = "single", owner.Fingerprint, 20*time.Second
		if other := mustAcquire(t, task, g, guest); other != nil {
			if other != c {
				t.Error("the connection was given up")
			}
			g.Release(other)
		}
		if again := mustAcquire(t, task, g, owner); again != nil {
			g.Release(again)
		}
	})
	if s := r.awaitQuiescence(g); s.Open != 1 || s.Opened != 1 {
		t.Errorf("%+v", s)
	}
}
