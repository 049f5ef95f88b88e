package pool

import (
	"bytes"
	"maps"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// Release takes back a connection that is idle, at a message boundary and
// without session state: the next in line gets it, else it rests. It runs on
// the connection's loop. In doubt call Destroy instead.
func (g *Group) Release(c *backend.Conn) {
	markReleased(c)
	g.putConn(c, false)
}

// Destroy closes a connection instead of taking it back. It runs on the
// connection's loop.
func (g *Group) Destroy(c *backend.Conn) {
	markReleased(c)
	c.Close()
	g.recordClosed()
}

// markReleased ends a loan. Two sessions on one connection would read each other's
// rows, so a connection that comes back twice is not survived.
func markReleased(c *backend.Conn) {
	if !c.Lent {
		panic("pool: a connection came back that is not on loan")
	}
	c.Lent = false
	c.Net.OnReady(nil) // the borrower may have had it watched
}

// putConn finds a place for a connection that nobody uses: with the first in line
// whom it can serve, else among the idle ones. It is closed if it is too old, if
// its server has closed it, or to make room for one that the first in line
// needs. came says that it was on its way to the line. It runs on the
// connection's loop.
func (g *Group) putConn(c *backend.Conn, wasPending bool) {
	l := c.Net.Loop()
	now := l.Now()
	obsolete := g.isObsolete(c, now)
	if obsolete || !isOpenAndDrained(c) {
		if home := c.Home(); home != nil && !obsolete {
			home.Lost(c.PID(), wasTerminated(c))
		}
		c.Close()
		if wasPending {
			g.recordPendingClosed(c.Fingerprint)
		} else {
			g.recordClosed()
		}
		return
	}
	next, keep := g.assignOrIdle(c, wasPending, now)
	if !keep {
		c.Close()
		g.recordClosed()
	}
	next.WakeOn(l)
}

// assignOrIdle gives c to the first in line whom it can serve, who is then to be
// woken, or lets it rest if there is none.
func (g *Group) assignOrIdle(c *backend.Conn, wasPending bool, now time.Time) (next reactor.Waker, keep bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if wasPending {
		g.removePendingLocked(c.Fingerprint)
	}
	if g.mu.closed || g.yieldToOtherGroupLocked(now) {
		return next, false
	}
	w, keep := g.nextWaiterLocked(c, now)
	switch {
	case !keep:
	case w == nil && now.Before(g.mu.noIdleUntil):
		return next, false
	case w == nil:
		g.mu.idle = append(g.mu.idle, idleConn{Conn: c, since: now})
		c.Net.OnReady(c.Idle)
	default:
		g.dequeueLocked(w)
		if w.loop != c.Net.Loop() {
			c.Net.Detach()
		}
		w.conn, next = c, w.waker
	}
	return next, keep
}

// fairnessDelay is how long somebody in line may be overtaken by others whom the
// connections that come back can serve, while he needs one with other startup
// parameters, and how much time passes at least before the next connection is
// given up for such a one: a login costs as much as many queries.
const fairnessDelay = 50 * time.Millisecond

// nextWaiterLocked finds the first in line whom c can serve, if anybody. It does not fit if
// there is nobody, but somebody whom it cannot serve and who has nothing coming: its
// place serves him. Nor does it if such a one is first and has been patient, or if
// there is one too many and nobody whose request is brief.
func (g *Group) nextWaiterLocked(c *backend.Conn, now time.Time) (w *waiter, keep bool) {
	var left map[string]int
	if g.mu.queue.length > 0 && len(g.mu.pending) > 0 {
		left = maps.Clone(g.mu.pending)
	}
	spare := g.mu.openConn > g.maxConns()
	keep = !spare
	for w := g.mu.queue.first; w != nil; w = w.next {
		f := w.request.Fingerprint
		switch {
		case spare && !w.request.Brief:
		case g.canServeLocked(c, &w.request):
			return w, true
		case left[f] > 0:
			left[f]--
		case now.Sub(w.since) >= fairnessDelay && now.Sub(g.mu.lastEvictionAt) >= fairnessDelay:
			g.mu.lastEvictionAt = now
			return nil, false
		default:
			keep = false
		}
	}
	return nil, keep
}

// wasTerminated reports whether the server has closed c as pg_terminate_backend and a
// shutdown do. The first byte of what it said has been read.
func wasTerminated(c *backend.Conn) bool {
	var b [512]byte
	n, _ := c.Net.TryRead(b[:])
	return bytes.Contains(b[:n], []byte("\x00C57P01\x00"))
}

// recordClosed accounts for a connection that is no more; the place goes to the first
// in line who has nothing coming.
func (g *Group) recordClosed() {
	g.mu.Lock()
	g.recordClosedLocked()
	g.mu.Unlock()
	g.offerFreeSlots()
}

func (g *Group) recordClosedLocked() {
	g.releaseSlotsLocked()
	g.mu.stat.Destroyed++
	g.supplyWaitersLocked()
}

// idleWatcher looks after an idle connection that becomes readable.
type idleWatcher struct {
	group  *Group
	conn   *backend.Conn
	server backend.Identity // that conn has reached; zero without a Monitor
}

// Run implements reactor.Runner.
func (w *idleWatcher) Run(*reactor.Task) {
	if w.group.takeIdle(w.conn) {
		w.group.putConn(w.conn, false)
	}
}

// takeIdle takes c out of the idle ones; false if it is not among them any more.
func (g *Group) takeIdle(c *backend.Conn) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for i := range g.mu.idle {
		if g.mu.idle[i].Conn == c {
			g.removeIdleLocked(i)
			return true
		}
	}
	return false
}

// Enter lends c to somebody who has a question for that very process, if nobody uses it. It
// runs on the connection's loop.
func (g *Group) Enter(c *backend.Conn) bool {
	if !g.takeIdle(c) {
		return false
	}
	c.Net.OnReady(nil)
	c.Lent = true
	return true
}

// closeExpired closes the connections that have been idle or alive for too long, and
// what is left of the reserve.
func (g *Group) closeExpired(now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	open, over := g.mu.openConn, g.excessConns()
	for i := len(g.mu.idle) - 1; i >= 0; i-- {
		if over > 0 || g.isIdleExpired(g.mu.idle[i], open, now) {
			open--
			over--
			g.closeOnLoop(g.removeIdleLocked(i))
		}
	}
}

// Vacate closes the idle connections to a database of a node, and those that come
// back in the next few seconds. PostgreSQL neither drops nor copies a database that
// somebody is connected to, but waits so long for those who leave
// (CountOtherDBBackends in procarray.c).
func (p *Pool) Vacate(node int, database string) {
	for _, g := range p.Groups() {
		if g.key.Node == node && g.key.serverDBName() == database {
			g.disableIdleFor(vacateDuration)
		}
	}
}

// Leave closes the idle connections to a node, and those that come back for a while:
// while a server is shutting down it waits for them to end.
func (p *Pool) Leave(node int, while time.Duration) {
	for _, g := range p.Groups() {
		if g.key.Node == node {
			g.disableIdleFor(while)
		}
	}
}

// Forget gives up the groups of a node that was removed, so that its number may be another's. false: there are
// connections, or somebody waits for one.
func (p *Pool) Forget(node int) bool {
	for _, g := range p.Groups() {
		if g.key.Node == node && !g.removeIfUnused() {
			return false
		}
	}
	return true
}

func (g *Group) removeIfUnused() bool {
	g.mu.Lock()
	inUse := g.mu.openConn > 0 || g.mu.queue.length > 0
	if !inUse {
		g.mu.closed = true
		g.forgotten.Store(true)
	}
	g.mu.Unlock()
	if inUse {
		return false
	}
	g.pool.mu.Lock()
	defer g.pool.mu.Unlock()
	if g.pool.mu.groups[g.key].Value() == g {
		delete(g.pool.mu.groups, g.key)
	}
	return true
}

// Forgotten reports whether the group was given up: its sessions need another one.
func (g *Group) Forgotten() bool { return g.forgotten.Load() }

// vacateDuration is how long PostgreSQL waits.
const vacateDuration = 5 * time.Second

func (g *Group) disableIdleFor(while time.Duration) {
	g.mu.Lock()
	if until := time.Now().Add(while); until.After(g.mu.noIdleUntil) {
		g.mu.noIdleUntil = until
	}
	g.mu.Unlock()
	g.closeIdleConns()
}

// closeOnLoop closes a connection that was idle until now.
func (g *Group) closeOnLoop(c *backend.Conn) {
	g.postToLoop(c.Net.Loop(), func() {
		closeIdleConn(c)
		g.recordClosed()
	})
}

// closeIdleConn closes a connection that is watched. It runs on its loop.
func closeIdleConn(c *backend.Conn) {
	c.Net.OnReady(nil)
	c.Close()
}

// close fails everybody in line and closes the idle connections.
func (g *Group) close() {
	g.mu.Lock()
	g.mu.closed = true
	wakers := g.failWaitersLocked(ErrClosed, true, "")
	for _, x := range g.mu.idle {
		g.closeOnLoop(x.Conn)
	}
	g.mu.idle = nil
	g.mu.Unlock()
	wakeAll(wakers)
}
