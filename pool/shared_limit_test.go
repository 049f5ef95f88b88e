package pool

import (
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// TestReserve checks that reserve connections are opened for sessions that have waited long enough,
// and closed once idle.
func TestReserve(t *testing.T) {
	r := startPool(t, 2, Options{Limits: Limits{Size: 1, Reserve: 1, Pressed: 30 * time.Millisecond}})
	g, req := r.defaultGroup(), newRequest(newApplicationName())
	free := make(chan struct{})
	var done []<-chan struct{}
	for i := range 2 {
		ready := make(chan struct{})
		done = append(done, r.startTask(i, func(task *reactor.Task) {
			c := mustAcquire(t, task, g, req)
			close(ready)
			task.Offload(func() { <-free })
			g.Release(c)
		}))
		awaitTask(t, ready)
	}
	if s := g.stat(); s.Open != 2 {
		t.Errorf("%+v", s)
	}
	done = append(done, r.startTask(0, func(task *reactor.Task) { g.Release(mustAcquire(t, task, g, req)) }))
	r.awaitWaiters(g, 1)
	g.arrangeConnsForWaiters()
	if s := g.stat(); s.Open != 2 || s.Waiting != 1 {
		t.Errorf("the reserve is used up: %+v", s)
	}
	close(free)
	for _, d := range done {
		awaitTask(t, d)
	}
	eventually(t, "the reserve is closed", func() bool { return g.stat().Open == 1 })
	r.awaitQuiescence(g)
}

// TestMin checks that the pool opens Limits.Min connections after its first use, and replaces them
// when they are lost.
func TestMin(t *testing.T) {
	r := startPool(t, 1, Options{Limits: Limits{Size: 4, Min: 3, Idle: time.Millisecond}})
	g, app := r.defaultGroup(), newApplicationName()
	g.openMinConns()
	if s := r.awaitQuiescence(g); s.Open != 0 {
		t.Errorf("before anybody came: %+v", s)
	}
	r.runTask(0, func(task *reactor.Task) { g.Release(mustAcquire(t, task, g, newRequest(app))) })
	there := func() bool { return g.stat().Idle == 3 && countBackends(t, app) == 3 }
	eventually(t, "three connections", there)
	g.closeExpiredConns(time.Now().Add(time.Hour))
	if s := r.awaitQuiescence(g); s.Open != 3 {
		t.Errorf("after a while: %+v", s)
	}
	queryDirect(t, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE application_name = '"+app+"'")
	eventually(t, "three others", func() bool { return g.stat().Opened >= 6 && there() })
}

// userLoad is a set of sessions of one user that run queries continuously.
type userLoad struct {
	group *Group
	uses  atomic.Int64
	done  []<-chan struct{}
}

// startUserLoad creates a role and starts n sessions for it, which run until stop is set.
func (r *testPool) startUserLoad(n int, user string, stop *atomic.Bool) *userLoad {
	r.t.Helper()
	queryDirect(r.t, "DROP ROLE IF EXISTS "+user+"; CREATE ROLE "+user+" LOGIN")
	c := &userLoad{group: r.Group(Key{Database: "postgres", User: user}, server.Addr())}
	req := &Request{Login: backend.Login{User: user, Database: "postgres"}, Fingerprint: user}
	for i := range n {
		c.done = append(c.done, r.startTask(i, func(task *reactor.Task) {
			for !stop.Load() {
				x, err := c.group.Acquire(task, req)
				if err != nil {
					r.t.Errorf("%s: %v", user, err)
					return
				}
				if _, err := queryValue(x, "SELECT 1"); err != nil {
					r.t.Error(err)
				}
				c.uses.Add(1)
				c.group.Release(x)
			}
		}))
	}
	return c
}

// TestDatabaseLimit checks that three continuously busy users share a per-database limit of two
// connections without starvation.
func TestDatabaseLimit(t *testing.T) {
	r := startPool(t, 2, Options{Limits: Limits{Size: 5, OfDatabase: 2}})
	var stop atomic.Bool
	var crowds []*userLoad
	for i := range 3 {
		crowds = append(crowds, r.startUserLoad(4, fmt.Sprintf("bound%d", i), &stop))
	}
	eventually(t, "everybody has had many turns", func() bool {
		open := 0
		for _, c := range crowds { // lock all groups together, because slots move between them
			c.group.mu.Lock()
			open += c.group.mu.openConn
		}
		for _, c := range crowds {
			c.group.mu.Unlock()
		}
		if open > 2 {
			t.Errorf("%d connections", open)
			return true
		}
		for _, c := range crowds {
			if c.uses.Load() < 100 {
				return false
			}
		}
		return true
	})
	stop.Store(true)
	for _, c := range crowds {
		for _, d := range c.done {
			awaitTask(t, d)
		}
		r.awaitQuiescence(c.group)
	}
}

// TestUserLimit checks that under a per-user limit, an idle connection to one database is closed to
// make room for another database, but an acquired connection is not.
func TestUserLimit(t *testing.T) {
	r := startPool(t, 1, Options{Limits: Limits{Size: 5, OfUser: 1, Wait: 2 * time.Second}})
	one := r.defaultGroup()
	two := r.Group(Key{Database: "template1", User: "postgres"}, server.Addr())
	other := &Request{Login: backend.Login{User: "postgres", Database: "template1"}}
	r.runTask(0, func(task *reactor.Task) { one.Release(mustAcquire(t, task, one, newRequest(newApplicationName()))) })
	r.runTask(0, func(task *reactor.Task) {
		c := mustAcquire(t, task, two, other)
		if _, err := one.Acquire(task, newRequest(newApplicationName())); !errors.Is(err, ErrTimeout) {
			t.Errorf("a second connection: %v", err)
		}
		two.Release(c)
	})
	if s := r.awaitQuiescence(two); s.Open != 1 || one.stat().Open != 0 {
		t.Errorf("%+v", s)
	}
	r.runTask(0, func(task *reactor.Task) { one.Release(mustAcquire(t, task, one, newRequest(newApplicationName()))) })
	r.awaitQuiescence(one)
}

// TestUnusedSharedLimitsAreCollected checks that trying many database and user names leaks no
// groups or shared limits.
func TestUnusedSharedLimitsAreCollected(t *testing.T) {
	p := startPool(t, 1, Options{Limits: Limits{Size: 1, OfDatabase: 1, OfUser: 1}})
	for i := range 100 {
		p.Group(Key{Database: fmt.Sprint(i), User: fmt.Sprint(i)}, "127.0.0.1:1")
	}
	eventually(t, "they are forgotten", func() bool {
		runtime.GC()
		p.mu.Lock()
		defer p.mu.Unlock()
		return len(p.mu.sharedLimits) == 0 && len(p.mu.groups) == 0
	})
}
