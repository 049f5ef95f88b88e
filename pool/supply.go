package pool

import (
	"context"
	"log/slog"
	"maps"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// supplyWaitersLocked sets a connection on its way for everybody in line who has none
// coming, in their order, as far as the bound allows. It is called whenever
// somebody has come into the line, a place has become free, or what was coming
// does not come.
func (g *Group) supplyWaitersLocked() {
	if g.mu.closed {
		return
	}
	var left map[string]int
	if len(g.mu.pending) > 0 { // seldom, and everybody who gets in line comes by here
		left = maps.Clone(g.mu.pending)
	}
	for w := g.mu.queue.first; w != nil; w = w.next {
		if f := w.request.Fingerprint; left[f] > 0 {
			left[f]--
		} else if !g.supplyWaiterLocked(w) {
			return
		}
	}
}

// supplyWaiterLocked sets a connection that can serve w on its way, if the bound allows
// it: one that is idle on another loop, a new one, or a new one in the place of
// the longest idle one with other startup parameters.
func (g *Group) supplyWaiterLocked(w *waiter) bool {
	f := w.request.Fingerprint
	i := g.findIdleLocked(&w.request)
	switch {
	case i >= 0:
		c := g.removeIdleLocked(i)
		g.postToLoop(c.Net.Loop(), func() {
			c.Net.OnReady(nil)
			g.putConn(c, true)
		})
	case !g.isServerFullLocked() && g.canOpenLocked(w) && g.acquireSlotsLocked():
		g.startDialLocked(w.loop, &w.request)
	case len(g.mu.idle) > 0:
		g.mu.full.until = time.Time{} // closing this connection makes room on a full server, too
		c := g.removeIdleLocked(0)
		g.postToLoop(c.Net.Loop(), func() {
			closeIdleConn(c)
			g.recordPendingClosed(f) // and a new one is opened
		})
	default:
		return false
	}
	g.addPendingLocked(f)
	return true
}

// addPendingLocked counts one more connection on its way to the line.
func (g *Group) addPendingLocked(fingerprint string) {
	if g.mu.pending == nil {
		g.mu.pending = make(map[string]int)
	}
	g.mu.pending[fingerprint]++
}

// canOpenLocked reports whether one more connection may be opened for w.
func (g *Group) canOpenLocked(w *waiter) bool {
	l := g.limits()
	return g.mu.openConn < l.Size || g.mu.openConn < l.Size+l.Reserve && time.Since(w.since) >= l.Pressed
}

// maxConns is how many connections the limits allow.
func (g *Group) maxConns() int {
	l := g.limits()
	return l.Size + l.Reserve
}

// briefRequestDelay is how long a brief request waits while others hold all connections.
const briefRequestDelay = 100 * time.Millisecond

// openSpareConn opens a connection for a brief request, one more than the limits of the
// group allow. Those who hold the others may be waiting for it: a client that
// prepares a statement, say, while transactions are open on other connections of
// its own, which it goes on with when that is done. The spare one serves brief
// requests alone, so it never becomes one more that is held.
func (g *Group) openSpareConn(w *waiter) {
	g.mu.Lock()
	defer g.mu.Unlock()
	f := w.request.Fingerprint
	if w.conn == nil && w.err == nil && g.mu.pending[f] == 0 && !g.isServerFullLocked() && g.mu.openConn <= g.maxConns() && g.acquireSlotsLocked() {
		g.startDialLocked(w.loop, &w.request)
		g.addPendingLocked(f)
	}
}

// openMinConns opens connections, as far as the shares allow, until there are as many
// as are to be kept. Nobody waits for them.
func (g *Group) openMinConns() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.isTemplate() || time.Now().Before(g.mu.noIdleUntil) {
		return
	}
	for g.mu.lastLoop != nil && g.mu.openConn < g.limits().Min && !g.mu.closed && g.mu.queue.length == 0 {
		if !g.acquireSlotsLocked() {
			for _, s := range g.sharedLimits {
				s.dequeue(g)
			}
			return
		}
		g.startDialLocked(g.mu.lastLoop, &g.mu.lastRequest)
		g.addPendingLocked(g.mu.lastRequest.Fingerprint)
	}
}

// startDialLocked begins to open a connection, whose place in the shares is taken.
func (g *Group) startDialLocked(l *reactor.Loop, r *Request) {
	g.mu.openConn++
	g.pool.work.Add(1)
	own := *r                  // its session may be served before, and change it
	go g.dialForQueue(l, &own) // owned by the pool: bounded by Options.Connect, Close waits for it
}

// findIdleLocked finds the last used idle connection that can serve r; -1: none.
func (g *Group) findIdleLocked(r *Request) int {
	for i := len(g.mu.idle) - 1; i >= 0; i-- {
		if g.canServeLocked(g.mu.idle[i].Conn, r) {
			return i
		}
	}
	return -1
}

// canServeLocked reports whether c can serve r: it suits, and nobody else is at home there.
// Where the server has no connection left that does not count: a place that is given up is
// another's, and a guest whom a signal to the process may hit is better off than who gets nothing.
func (g *Group) canServeLocked(c *backend.Conn, r *Request) bool {
	home := c.Home()
	return r.accepts(c) && (home == nil || home == r.Home || g.mu.full.err != nil)
}

// findUnownedIdleLocked is findIdleLocked for those that are nobody's home.
func (g *Group) findUnownedIdleLocked(r *Request) int {
	for i := len(g.mu.idle) - 1; i >= 0; i-- {
		if c := g.mu.idle[i].Conn; r.accepts(c) && c.Home() == nil {
			return i
		}
	}
	return -1
}

// postToLoop runs f on loop l; Pool.Close waits for it. false, and f never runs, if the
// loop has ended: then its connections are closed, and those who waited have
// been told.
func (g *Group) postToLoop(l *reactor.Loop, f func()) bool {
	g.pool.work.Add(1)
	posted := l.Post(func() {
		defer g.pool.work.Done()
		f()
	})
	if !posted {
		g.pool.work.Done()
	}
	return posted
}

// Dial opens a connection that belongs to no group: it serves one session, which
// closes it.
func (p *Pool) Dial(t *reactor.Task, node int, address string, login backend.Login) (*backend.Conn, error) {
	var c *backend.Conn
	var err error
	t.Offload(func() {
		ctx, cancel := context.WithTimeout(p.ctx, p.options().Connect)
		defer cancel()
		c, _, err = p.dialVerified(ctx, node, address, login)
	})
	if err != nil {
		return nil, err
	}
	return c, c.Adopt(t.Loop())
}

// dialForQueue opens a connection for the line. l is the loop it is attached to first.
func (g *Group) dialForQueue(l *reactor.Loop, r *Request) {
	defer g.pool.work.Done()
	ctx, cancel := context.WithTimeout(g.pool.ctx, g.pool.options().Connect)
	defer cancel()
	c, err := g.openConn(ctx, r)
	if err != nil {
		g.handleDialError(r, err)
		return
	}
	c.Fingerprint = r.Fingerprint
	posted := g.postToLoop(l, func() {
		if err := c.Adopt(l); err != nil {
			g.handleDialError(r, err)
			return
		}
		g.recordOpened()
		g.putConn(c, true)
	})
	if !posted {
		c.Close()
		g.recordOpened()
		g.recordPendingClosed(r.Fingerprint)
	}
}

func (g *Group) recordOpened() {
	g.mu.Lock()
	g.mu.stat.Opened++
	recovered := g.mu.failing
	g.mu.failing, g.mu.full = false, fullState{}
	g.mu.Unlock()
	if recovered {
		g.pool.options().Log.Info("server takes connections again", g.logAttr())
	}
}

// handleDialError tells of a connection that could not be opened: everybody in line if
// the server is not there, else the first who wanted just this login; nobody if the
// server has none left and the group has some. The log is told when it begins.
func (g *Group) handleDialError(r *Request, err error) {
	all := backend.Unavailable(err)
	g.mu.Lock()
	g.releaseSlotsLocked()
	g.mu.stat.Failed++
	firstFailure := all && !g.mu.failing && !g.mu.closed && !backend.WrongServer(err) // the monitor logs that
	g.mu.failing = g.mu.failing || firstFailure
	g.removePendingLocked(r.Fingerprint)
	var wakers []reactor.Waker
	if !g.recordServerFullLocked(err) {
		wakers = g.failWaitersLocked(err, all, r.Fingerprint)
	}
	g.supplyWaitersLocked()
	g.mu.Unlock()
	if firstFailure {
		g.pool.options().Log.Warn("server takes no connections", g.logAttr(), "error", err)
	}
	wakeAll(wakers)
	g.offerFreeSlots()
}

// failWaitersLocked ends the wait of everybody in line, or else of the first who
// needs that fingerprint, with an error. They are then to be woken.
func (g *Group) failWaitersLocked(err error, all bool, fingerprint string) []reactor.Waker {
	var wakers []reactor.Waker
	for w := g.mu.queue.first; w != nil && (all || len(wakers) == 0); w = w.next {
		if all || w.request.Fingerprint == fingerprint {
			g.dequeueLocked(w)
			w.err = err
			wakers = append(wakers, w.waker)
		}
	}
	return wakers
}

func wakeAll(all []reactor.Waker) {
	for _, w := range all {
		w.Wake()
	}
}

// recordPendingClosed says that one of the connections on their way to the line, with these
// parameters, is no more. Another takes its place.
func (g *Group) recordPendingClosed(fingerprint string) {
	g.mu.Lock()
	g.removePendingLocked(fingerprint)
	g.recordClosedLocked()
	g.mu.Unlock()
	g.offerFreeSlots()
}

// removePendingLocked takes one connection off those on their way.
func (g *Group) removePendingLocked(fingerprint string) {
	if g.mu.pending[fingerprint]--; g.mu.pending[fingerprint] == 0 {
		delete(g.mu.pending, fingerprint)
	}
}

// logAttr names the group in a log line.
func (g *Group) logAttr() slog.Attr {
	return slog.Group("pool", "server", g.address, "database", g.key.Database, "user", g.key.User)
}
