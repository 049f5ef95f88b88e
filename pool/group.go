package pool

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Group is the connections of one Key. Its lock is never held over anything
// that blocks, and never together with another group's.
//
// Sessions that find no idle connection stand in line. A connection on its way
// to the line, because it is being opened or fetched from another loop, is not
// meant for one of them: the first that it can serve gets it when it arrives.
// So somebody who leaves the line loses nothing, and nobody is overtaken, but for
// a moment by those who need other startup parameters.
type Group struct {
	pool          *Pool
	key           Key
	address       string
	currentLimits atomic.Pointer[Limits] // to which it is; see limits
	sharedLimits  [2]*sharedLimit        // of its database and of its user

	forgotten atomic.Bool // see Forget

	renewedAt atomic.Int64 // a topology.Instant: what was dialed earlier is closed when it comes back

	mu struct {
		sync.Mutex
		idle  []idleConn // last used last
		queue waitQueue

		// coming counts the connections on their way to the line, by fingerprint:
		// as many of the first who need that one need nothing more. The others
		// wait for what comes back, all places being taken.
		pending map[string]int

		lastEvictionAt time.Time // when a connection that others waited for was last given up

		noIdleUntil time.Time // until when nothing is to rest here

		// model is the last request and its loop, to open connections before
		// they are needed. Only with Limits.Min.
		lastRequest Request
		lastLoop    *reactor.Loop

		openConn int // idle, on loan, on their way and being closed: never above Size and Reserve, but for the spare one
		full     fullState
		failing  bool // the last one could not be opened because the server was not there
		closed   bool
		stat     Stat
	}
}

// idleConn is a connection at home. It stays attached to the loop that used it
// last, which watches it: a server that speaks unasked has closed it.
type idleConn struct {
	*backend.Conn
	since time.Time
}

// Request says what a session needs.
type Request struct {
	Login       backend.Login
	Fingerprint string            // of Login.Params: equal fingerprints may share connections
	Since       topology.Instant  // no connection that was dialed earlier will do
	Exclude     []uint32          // process ids of connections that will not do
	Interrupted func() bool       // asked when the task is woken for something else
	Within      time.Duration     // how long to wait, if not Limits.Wait
	Settings    *backend.Settings // a connection that is in line with them is preferred
	Home        *backend.Home     // whose connection is preferred, in HomeIn; nobody is lent another's
	HomeIn      *Group
	Fresh       bool // Deprecated: one that is nobody else's home is lent to everybody
	Brief       bool // it comes back after one answer, without the client's doing
}

// accepts reports whether a connection will do.
func (r *Request) accepts(c *backend.Conn) bool {
	return c.Fingerprint == r.Fingerprint && c.Dialed >= r.Since && !slices.Contains(r.Exclude, c.PID())
}

// Acquire lends a connection to task t, waiting in line up to Limits.Wait. The
// borrower gives it back with Release or Destroy.
func (g *Group) Acquire(t *reactor.Task, r *Request) (*backend.Conn, error) {
	if c := g.TryAcquire(t.Loop(), r); c != nil {
		return c, nil
	}
	for {
		c, err := g.waitForConn(t, r)
		if err != nil {
			return nil, err
		}
		if c.Lent = true; g.reachesWatchedServer(c) { // the node may have changed since c was handed over
			return c, nil
		}
		g.Destroy(c)
	}
}

// TryAcquire is Acquire without a wait: it lends an idle connection of loop l, on which it runs,
// if nobody is in line. Else it returns nil.
func (g *Group) TryAcquire(l *reactor.Loop, r *Request) *backend.Conn {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.queue.length > 0 {
		return nil
	}
	for i := g.bestIdleLocked(l, r); i >= 0; i = g.bestIdleLocked(l, r) {
		c := g.removeIdleLocked(i)
		c.Net.OnReady(nil)
		if isOpenAndDrained(c) && g.reachesWatchedServer(c) {
			g.mu.stat.Lent++
			c.Lent = true
			return c
		}
		c.Close()
		g.releaseSlotsLocked()
		g.mu.stat.Destroyed++
	}
	return nil
}

// bestIdleLocked finds the idle connection of this loop that suits best: the one at
// which the borrower is at home, else one that nobody has used since he did, which needs
// no SET, else the last used; -1: none.
// Where somebody else is at home nobody is a guest: what others do to the process
// that the one was told would hit him.
func (g *Group) bestIdleLocked(l *reactor.Loop, r *Request) int {
	free := -1
	for i := len(g.mu.idle) - 1; i >= 0; i-- {
		c := g.mu.idle[i].Conn
		if c.Net.Loop() != l || !r.accepts(c) {
			continue
		}
		switch home := c.Home(); {
		case home == nil && r.HomeIn != g && r.Settings != nil && c.Settings == r.Settings:
			return i
		case home == nil && free < 0:
			free = i
		case home != nil && home == r.Home:
			return i
		}
	}
	return free
}

// HasRoom reports whether somebody can have a connection that is nobody's home without
// waiting for others. While the server has none left nobody can: there the sessions share
// what the group has, and would wait for ever for one that another has made his home.
func (g *Group) HasRoom(r *Request) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.full.err != nil {
		return false
	}
	return g.mu.openConn < g.limits().Size && !g.hasSharedLimit() || g.findUnownedIdleLocked(r) >= 0
}

// Room is HasRoom for a request of which only the fingerprint counts.
//
// Deprecated: use HasRoom.
func (g *Group) Room(fingerprint string) bool {
	return g.HasRoom(&Request{Fingerprint: fingerprint})
}

// waitForConn stands in line until it is t's turn.
func (g *Group) waitForConn(t *reactor.Task, r *Request) (*backend.Conn, error) {
	w := g.enqueue(t, r)
	if w == nil {
		return nil, ErrClosed
	}
	g.reclaimSlots()
	deadline := w.since.Add(cmp.Or(r.Within, g.limits().Wait))
	next := g.nextWakeup(w, w.since, deadline)
	for {
		cause := t.Wait(next)
		if cause&reactor.Deadline != 0 && next != deadline {
			cause &^= reactor.Deadline
			if r.Brief {
				g.openSpareConn(w)
			}
			g.supplyWaiters() // from the reserve
			next = g.nextWakeup(w, time.Now(), deadline)
		}
		interrupted := r.Interrupted != nil && r.Interrupted()
		c, err := g.pollWaiter(w, cause, interrupted)
		if err != nil {
			g.offerFreeSlots()
			return nil, err
		}
		if c == nil {
			continue
		}
		if c.Net.Loop() != t.Loop() {
			if err := c.Adopt(t.Loop()); err != nil {
				g.recordClosed()
				return nil, err
			}
		}
		return c, nil
	}
}

// nextWakeup is when w looks again what it can be given.
func (g *Group) nextWakeup(w *waiter, now, deadline time.Time) time.Time {
	next := deadline
	limits := g.limits()
	if pressed := w.since.Add(limits.Pressed); limits.Reserve > 0 && pressed.Before(next) && now.Before(pressed) {
		next = pressed
	}
	if soon := now.Add(briefRequestDelay); w.request.Brief && soon.Before(next) {
		next = soon
	}
	return next
}

// enqueue puts t in line; nil if the pool is closed.
func (g *Group) enqueue(t *reactor.Task, r *Request) *waiter {
	now := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.closed {
		return nil
	}
	w := g.mu.queue.push()
	w.loop, w.waker, w.request, w.since = t.Loop(), t.Waker(), *r, now
	if g.limits().Min > 0 {
		g.mu.lastRequest, g.mu.lastLoop = Request{Login: w.request.Login, Fingerprint: w.request.Fingerprint}, w.loop
	}
	g.supplyWaitersLocked()
	return w
}

// pollWaiter looks whether w has been served, or has to go; neither: it waits on. What
// was handed over in the same moment is not refused.
func (g *Group) pollWaiter(w *waiter, cause reactor.Cause, interrupted bool) (*backend.Conn, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case w.conn != nil:
		g.mu.stat.Lent++
	case w.err != nil:
	case cause&reactor.Deadline != 0:
		g.mu.stat.TimedOut++
		w.err = g.timeoutErrorLocked()
		g.dequeueLocked(w)
	case cause&reactor.Closed != 0:
		w.err = ErrClosed
		g.dequeueLocked(w)
	case interrupted:
		w.err = ErrInterrupted
		g.dequeueLocked(w)
	default:
		return nil, nil
	}
	g.mu.stat.Waited += time.Since(w.since)
	c, err := w.conn, w.err
	g.mu.queue.recycle(w)
	return c, err
}

func (g *Group) dequeueLocked(w *waiter) {
	g.mu.queue.remove(w)
	if g.mu.queue.length == 0 {
		for _, s := range g.sharedLimits {
			s.dequeue(g)
		}
	}
}

func (g *Group) removeIdleLocked(i int) *backend.Conn {
	c := g.mu.idle[i].Conn
	copy(g.mu.idle[i:], g.mu.idle[i+1:])
	g.mu.idle[len(g.mu.idle)-1] = idleConn{}
	g.mu.idle = g.mu.idle[:len(g.mu.idle)-1]
	return c
}

// isOpenAndDrained reports whether c is open and the server has said nothing since its last
// answer. If it has, it has closed the connection, or said something that nobody
// asked for; what it said is lost. It runs on the connection's loop.
func isOpenAndDrained(c *backend.Conn) bool {
	if !c.Net.Readable() {
		_, err := c.Net.TryRead(nil)
		return err == nil
	}
	// A read that filled its buffer to the last byte leaves it looking readable.
	var b [1]byte
	_, err := c.Net.TryRead(b[:])
	return err == reactor.ErrAgain
}

func (g *Group) stat() Stat {
	g.mu.Lock()
	defer g.mu.Unlock()
	s := g.mu.stat
	s.Key, s.Address = g.key, g.address
	s.Open, s.Idle, s.Waiting = g.mu.openConn, len(g.mu.idle), g.mu.queue.length
	s.Size = g.limits().Size
	if first := g.mu.queue.first; first != nil {
		s.Oldest = time.Since(first.since)
	}
	return s
}
