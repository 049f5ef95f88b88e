package pool

import (
	"bytes"
	"maps"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// Release returns c to the group, which gives it to a waiter or keeps it idle. c must be idle, at a
// message boundary and without session state; if in doubt, call Destroy instead. Release must be
// called on the connection's event loop.
func (g *Group) Release(c *backend.Conn) {
	markReleased(c)
	// Release the permit for fallback reads last, so that the read that gets it finds this
	// connection available.
	if c.Fallback {
		c.Fallback = false
		defer g.releasePermit(c.Net.Loop())
	}
	g.putConn(c, false)
}

// Destroy closes an acquired connection and frees its slot. It must be called on the connection's
// event loop.
func (g *Group) Destroy(c *backend.Conn) {
	markReleased(c)
	g.ReleasePermit(c)
	c.Close()
	g.recordConnClosed()
}

// markReleased marks c as no longer acquired. It panics on a double release, because two sessions
// that shared a connection would read each other's rows.
func markReleased(c *backend.Conn) {
	if !c.Lent {
		panic("pool: release of a connection that is not acquired")
	}
	c.Lent = false
	c.Net.OnReady(nil) // the session may have registered a readiness callback
}

// putConn gives an unused connection to the first waiter that it can serve, or adds it to the idle
// list. It closes the connection instead if it is obsolete, the server has closed it, or its slot
// is needed for another connection. The argument wasPending is true if c was opened or fetched for
// the waiting sessions, rather than released by a session. putConn runs on the connection's event
// loop.
func (g *Group) putConn(c *backend.Conn, wasPending bool) {
	l := c.Net.Loop()
	now := l.Now()
	obsolete := g.isConnObsolete(c, now)
	if obsolete || !isOpenWithNoUnreadInput(c) {
		if home := c.Home(); home != nil && !obsolete {
			home.Lost(c.PID(), wasTerminated(c))
		}
		c.Close()
		if wasPending {
			g.recordPendingConnClosed(c.Fingerprint)
		} else {
			g.recordConnClosed()
		}
		return
	}
	next, keep := g.assignConnOrMakeIdle(c, wasPending, now)
	if !keep {
		c.Close()
		g.recordConnClosed()
	}
	next.WakeOn(l)
}

// assignConnOrMakeIdle assigns c to the first waiter that it can serve and returns that waiter's waker, or
// adds c to the idle list. If the result keep is false, it has done neither, and the caller must
// close c.
func (g *Group) assignConnOrMakeIdle(c *backend.Conn, wasPending bool, now time.Time) (next reactor.Waker, keep bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.lastUseAt = now
	if wasPending {
		g.decrementPendingConnsLocked(c.Fingerprint)
	}
	if g.mu.closed || g.shouldCloseConnForSharedLimitLocked(now) {
		return next, false
	}
	w, keep := g.findWaiterForConnLocked(c, now)
	switch {
	case !keep:
	case w == nil && now.Before(g.mu.noIdleUntil):
		return next, false
	case w == nil:
		g.mu.idle = append(g.mu.idle, idleConn{Conn: c, since: now})
		c.Net.OnReady(c.Idle)
	default:
		g.dequeueWaiterLocked(w)
		if w.loop != c.Net.Loop() {
			c.Net.Detach()
		}
		w.conn, next = c, w.waker
	}
	return next, keep
}

// fairnessDelay is how long a waiter that needs different startup parameters may be overtaken by
// later waiters. After that, a released connection is closed to make room for it. fairnessDelay is
// also the minimum interval between such closings, because a login costs as much as many queries.
// The same rules apply to groups that wait for a per-database or per-user limit.
const fairnessDelay = 50 * time.Millisecond

// findWaiterForConnLocked returns the first waiter that c can serve, or nil. The result keep is false if c
// should be closed to free its slot, which happens in three cases:
//
//   - c can serve no waiter, and some waiter has no connection being opened or fetched for it.
//   - An earlier waiter that c cannot serve has no such connection on the way, and has waited for
//     fairnessDelay.
//   - The group is over its limit, and c can serve no waiter that may exceed the limit.
func (g *Group) findWaiterForConnLocked(c *backend.Conn, now time.Time) (w *waiter, keep bool) {
	var left map[string]int
	if g.mu.queue.length > 0 && len(g.mu.pending) > 0 {
		left = maps.Clone(g.mu.pending)
	}
	spare := g.mu.openConn > g.maxConns()
	keep = !spare
	for w := g.mu.queue.first; w != nil; w = w.next {
		f := w.request.Fingerprint
		switch {
		case spare && !w.mayUseSpare:
		case g.canConnServeRequestLocked(c, &w.request):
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

// wasTerminated reports whether the server closed c with SQLSTATE 57P01, as pg_terminate_backend
// and a shutdown do. The first byte of the server's message has already been consumed.
func wasTerminated(c *backend.Conn) bool {
	var b [512]byte
	n, _ := c.Net.TryRead(b[:])
	return bytes.Contains(b[:n], []byte("\x00C57P01\x00"))
}

// recordConnClosed frees the slot of a closed connection and offers it to the waiters of this group and
// of groups that share a limit.
func (g *Group) recordConnClosed() {
	g.mu.Lock()
	g.recordConnClosedLocked()
	g.mu.Unlock()
	g.offerFreeSlotsToWaitingGroups()
}

func (g *Group) recordConnClosedLocked() {
	g.releaseSlotsLocked()
	g.mu.stat.Destroyed++
	g.arrangeConnsForWaitersLocked()
}

// idleWatcher handles an idle connection that becomes readable, which normally means that the
// server has closed it.
type idleWatcher struct {
	group  *Group
	conn   *backend.Conn
	server backend.Identity // identity of the connected server; zero if the pool does not verify identities
}

// Run implements reactor.Runner.
func (w *idleWatcher) Run(*reactor.Task) {
	if w.group.takeIdleConn(w.conn) {
		w.group.putConn(w.conn, false)
	}
}

// takeIdleConn removes c from the idle list. It returns false if c is not in the list.
func (g *Group) takeIdleConn(c *backend.Conn) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for i := range g.mu.idle {
		if g.mu.idle[i].Conn == c {
			g.removeIdleConnLocked(i)
			return true
		}
	}
	return false
}

// Enter acquires the specific connection c, for a query that must run in that backend process. It
// returns false if c is not idle. It must be called on the connection's event loop.
func (g *Group) Enter(c *backend.Conn) bool {
	if !g.takeIdleConn(c) {
		return false
	}
	c.Net.OnReady(nil)
	c.Lent = true
	return true
}

// closeExpiredConns closes the idle connections that are obsolete, have reached the idle timeout, or
// exceed a size limit (which includes reserve connections).
func (g *Group) closeExpiredConns(now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	open, over := g.mu.openConn, g.excessConns()
	for i := len(g.mu.idle) - 1; i >= 0; i-- {
		if over > 0 || g.shouldCloseIdleConn(g.mu.idle[i], open, now) {
			open--
			over--
			g.closeConnOnItsLoop(g.removeIdleConnLocked(i))
		}
	}
}

// Vacate closes the idle connections to a database on one node, and those released in the next few
// seconds. PostgreSQL neither drops nor copies a database that has connections, but waits that long
// for them to close (CountOtherDBBackends in procarray.c).
func (p *Pool) Vacate(node int, database string) {
	for _, g := range p.Groups() {
		if g.key.Node == node && g.key.serverDBName() == database {
			g.disallowIdleConnsFor(vacateDuration)
		}
	}
}

// Leave closes the idle connections to a node, and those released within the given duration. This
// lets a server finish a smart shutdown, which waits for all connections to end.
func (p *Pool) Leave(node int, while time.Duration) {
	for _, g := range p.Groups() {
		if g.key.Node == node {
			g.disallowIdleConnsFor(while)
		}
	}
}

// Forget deletes the groups of a removed node, so that its ID can be reused. It returns false if
// one of them still has connections or waiters.
func (p *Pool) Forget(node int) bool {
	for _, g := range p.Groups() {
		if g.key.Node == node && !g.removeIfUnused() {
			return false
		}
	}
	return true
}

// removeIfUnused closes the group and deletes it from the pool, unless it has connections or
// waiters. It reports whether it did.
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

// Forgotten reports whether the group was deleted from the pool because its node was removed. If
// so, its sessions must look up a new group.
func (g *Group) Forgotten() bool { return g.forgotten.Load() }

// vacateDuration is how long DROP DATABASE and CREATE DATABASE wait for other connections to close.
const vacateDuration = 5 * time.Second

// disallowIdleConnsFor closes the idle connections, and keeps released connections from becoming idle for
// the given duration.
func (g *Group) disallowIdleConnsFor(while time.Duration) {
	g.mu.Lock()
	if until := time.Now().Add(while); until.After(g.mu.noIdleUntil) {
		g.mu.noIdleUntil = until
	}
	g.mu.Unlock()
	g.closeIdleConns()
}

// closeConnOnItsLoop closes c, which was just removed from the idle list, on its event loop and frees its
// slot.
func (g *Group) closeConnOnItsLoop(c *backend.Conn) {
	g.postToLoop(c.Net.Loop(), func() {
		closeIdleConn(c)
		g.recordConnClosed()
	})
}

// closeIdleConn removes the readiness callback of an idle connection and closes it. It runs on the
// connection's event loop.
func closeIdleConn(c *backend.Conn) {
	c.Net.OnReady(nil)
	c.Close()
}

// close fails all waiters with ErrClosed and closes the idle connections.
func (g *Group) close() {
	g.mu.Lock()
	g.mu.closed = true
	wakers := g.failWaitersLocked(ErrClosed, true, "")
	for _, x := range g.mu.idle {
		g.closeConnOnItsLoop(x.Conn)
	}
	g.mu.idle = nil
	g.mu.Unlock()
	wakeAll(wakers)
}
