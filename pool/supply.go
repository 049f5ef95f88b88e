package pool

import (
	"context"
	"log/slog"
	"maps"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// arrangeConnsForWaitersLocked starts opening or fetching a connection for each waiter that has none on the
// way, in queue order and as far as the limits allow. It is called whenever a waiter is added, a
// slot becomes free, or a connection that was on the way is lost.
func (g *Group) arrangeConnsForWaitersLocked() {
	if g.mu.closed {
		return
	}
	var left map[string]int
	if len(g.mu.pending) > 0 { // avoids an allocation in the common case, since every new waiter runs this code
		left = maps.Clone(g.mu.pending)
	}
	for w := g.mu.queue.first; w != nil; w = w.next {
		if f := w.request.Fingerprint; left[f] > 0 {
			left[f]--
		} else if !g.arrangeConnForWaiterLocked(w) {
			return
		}
	}
}

// arrangeConnForWaiterLocked starts getting a connection for the waiter w. In order of preference, it
// fetches an idle connection from the event loop that has it, dials a new one, or makes room by
// closing the oldest idle connection that cannot serve w. It returns false if none of these is
// possible.
func (g *Group) arrangeConnForWaiterLocked(w *waiter) bool {
	f := w.request.Fingerprint
	i := g.findIdleConnLocked(&w.request)
	switch {
	case i >= 0:
		c := g.removeIdleConnLocked(i)
		g.postToLoop(c.Net.Loop(), func() {
			c.Net.OnReady(nil)
			g.putConn(c, true)
		})
	case !g.isServerFullLocked() && g.canOpenConnLocked(w) && g.acquireSlotsLocked():
		g.startDialLocked(w.loop, &w.request)
	case len(g.mu.idle) > 0:
		g.mu.full.until = time.Time{} // closing this connection also frees a slot on a full server, so dialing may resume
		c := g.removeIdleConnLocked(0)
		g.postToLoop(c.Net.Loop(), func() {
			closeIdleConn(c)
			g.recordPendingConnClosed(f) // frees the slot, so that a new connection is dialed
		})
	default:
		return false
	}
	g.incrementPendingConnsLocked(f)
	return true
}

// incrementPendingConnsLocked increments the count of connections that are being opened or fetched for
// requests with this fingerprint.
func (g *Group) incrementPendingConnsLocked(fingerprint string) {
	if g.mu.pending == nil {
		g.mu.pending = make(map[string]int)
	}
	g.mu.pending[fingerprint]++
}

// canOpenConnLocked reports whether the group's limits allow one more connection for w, including the
// reserve if w has waited long enough.
func (g *Group) canOpenConnLocked(w *waiter) bool {
	l := g.limits()
	return g.mu.openConn < l.Size || g.mu.openConn < l.Size+l.Reserve && time.Since(w.since) >= l.Pressed
}

// maxConns returns the group's connection limit, including the reserve.
func (g *Group) maxConns() int {
	l := g.limits()
	return l.Size + l.Reserve
}

// briefRequestDelay is how long a request that needs its connection for only one response
// (Request.Brief) waits before an extra connection is opened for it.
const briefRequestDelay = 100 * time.Millisecond

// openConnBeyondLimit opens one connection beyond the group's limits for a request that needs it for only
// one response. This prevents a deadlock: for example, a client may hold all connections in open
// transactions, and wait for a Parse on another session before it continues them. The extra
// connection serves only such requests, so it is never held for long. The exception is a group of
// size 1 whose connection is held by a read that fell back to the leader; there, other requests may
// use it too.
func (g *Group) openConnBeyondLimit(w *waiter) {
	g.mu.Lock()
	defer g.mu.Unlock()
	f := w.request.Fingerprint
	w.mayUseSpare = true
	if w.conn == nil && w.err == nil && g.mu.pending[f] == 0 && !g.isServerFullLocked() && g.mu.openConn <= g.maxConns() && g.acquireSlotsLocked() {
		g.startDialLocked(w.loop, &w.request)
		g.incrementPendingConnsLocked(f)
	}
}

// openMinConns opens connections in advance until the group has Limits.Min, as far as the shared
// limits allow.
func (g *Group) openMinConns() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.isTemplateDatabase() || time.Now().Before(g.mu.noIdleUntil) {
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
		g.incrementPendingConnsLocked(g.mu.lastRequest.Fingerprint)
	}
}

// startDialLocked begins to open a connection in the background. The caller has acquired its slots
// in the shared limits.
func (g *Group) startDialLocked(l *reactor.Loop, r *Request) {
	g.mu.openConn++
	g.pool.work.Add(1)
	own := *r                    // copied because the waiter may be served and recycled before the dial ends
	go g.dialForWaiters(l, &own) // this goroutine ends within Options.Connect; Pool.Close waits for it
}

// findIdleConnLocked returns the index of the most recently used idle connection that can serve r, or
// -1.
func (g *Group) findIdleConnLocked(r *Request) int {
	for i := len(g.mu.idle) - 1; i >= 0; i-- {
		if g.canConnServeRequestLocked(g.mu.idle[i].Conn, r) {
			return i
		}
	}
	return -1
}

// canConnServeRequestLocked reports whether request r accepts connection c, and c is not reserved for another
// session. A connection is reserved for the session whose client knows its process ID. While the
// server has no free slots, reserved connections are shared too: a freed server slot may go to
// another client, and the risk of a misdirected signal is better than having no connection.
func (g *Group) canConnServeRequestLocked(c *backend.Conn, r *Request) bool {
	home := c.Home()
	return r.acceptsConn(c) && (home == nil || home == r.Home || g.mu.full.err != nil)
}

// findUnassignedIdleConnLocked returns the index of the most recently used idle connection that r accepts
// and whose process ID has not been given to a client. It returns -1 if there is none.
func (g *Group) findUnassignedIdleConnLocked(r *Request) int {
	for i := len(g.mu.idle) - 1; i >= 0; i-- {
		if c := g.mu.idle[i].Conn; r.acceptsConn(c) && c.Home() == nil {
			return i
		}
	}
	return -1
}

// postToLoop runs f on event loop l, and makes Pool.Close wait for it. If the loop has ended, it
// returns false and f never runs; the loop's connections are then already closed and its waiters
// woken.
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

// Dial opens a dedicated connection that belongs to no group and counts toward no limit. The
// calling session must close it.
func (p *Pool) Dial(t *reactor.Task, node int, address string, login backend.Login) (*backend.Conn, error) {
	var c *backend.Conn
	var err error
	t.Offload(func() {
		ctx, cancel := context.WithTimeout(p.ctx, p.options().Connect)
		defer cancel()
		c, _, err = p.dialAndVerifyServer(ctx, node, address, login)
	})
	if err != nil {
		return nil, err
	}
	return c, c.Adopt(t.Loop())
}

// dialForWaiters opens a connection, attaches it to event loop l, and gives it to a waiting session
// or adds it to the idle list. It runs on its own goroutine.
func (g *Group) dialForWaiters(l *reactor.Loop, r *Request) {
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
		g.recordConnOpened()
		g.putConn(c, true)
	})
	if !posted {
		c.Close()
		g.recordConnOpened()
		g.recordPendingConnClosed(r.Fingerprint)
	}
}

// recordConnOpened counts a successful dial and clears the group's failure state.
func (g *Group) recordConnOpened() {
	g.mu.Lock()
	g.mu.stat.Opened++
	recovered := g.mu.failing
	g.mu.failing, g.mu.full = false, fullState{}
	g.mu.Unlock()
	if recovered {
		g.pool.options().Log.Info("server accepts connections again", g.logAttr())
	}
}

// handleDialError frees the slot of a failed dial and reports err to the waiters. If the server is
// unavailable, all waiters fail. If it is full and the group has other connections, none fails.
// Otherwise the first waiter with r's fingerprint fails. Only the first failure of an outage is
// logged.
func (g *Group) handleDialError(r *Request, err error) {
	all := backend.Unavailable(err)
	g.mu.Lock()
	g.releaseSlotsLocked()
	g.mu.stat.Failed++
	firstFailure := all && !g.mu.failing && !g.mu.closed && !backend.WrongServer(err) // the monitor logs identity mismatches
	g.mu.failing = g.mu.failing || firstFailure
	g.decrementPendingConnsLocked(r.Fingerprint)
	var wakers []reactor.Waker
	if !g.recordServerFullLocked(err) {
		wakers = g.failWaitersLocked(err, all, r.Fingerprint)
	}
	g.arrangeConnsForWaitersLocked()
	g.mu.Unlock()
	if firstFailure {
		g.pool.options().Log.Warn("could not connect to server", g.logAttr(), "error", err)
	}
	wakeAll(wakers)
	g.offerFreeSlotsToWaitingGroups()
}

// failWaitersLocked dequeues all waiters, or only the first with the given fingerprint, and sets
// their error. It returns their wakers, which the caller must wake.
func (g *Group) failWaitersLocked(err error, all bool, fingerprint string) []reactor.Waker {
	var wakers []reactor.Waker
	for w := g.mu.queue.first; w != nil && (all || len(wakers) == 0); w = w.next {
		if all || w.request.Fingerprint == fingerprint {
			g.dequeueWaiterLocked(w)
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

// recordPendingConnClosed is called when a connection that was meant for the waiting sessions has been
// closed. It frees the connection's slot, and gets a replacement if a waiter needs one.
func (g *Group) recordPendingConnClosed(fingerprint string) {
	g.mu.Lock()
	g.decrementPendingConnsLocked(fingerprint)
	g.recordConnClosedLocked()
	g.mu.Unlock()
	g.offerFreeSlotsToWaitingGroups()
}

// decrementPendingConnsLocked decrements the count of connections that are being opened or fetched for
// requests with this fingerprint.
func (g *Group) decrementPendingConnsLocked(fingerprint string) {
	if g.mu.pending[fingerprint]--; g.mu.pending[fingerprint] == 0 {
		delete(g.mu.pending, fingerprint)
	}
}

// logAttr returns the log attributes that identify the group.
func (g *Group) logAttr() slog.Attr {
	return slog.Group("pool", "server", g.address, "database", g.key.Database, "user", g.key.User)
}
