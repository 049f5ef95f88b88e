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

// Group is the connection pool for one Key. It is safe for concurrent use. Its lock is never held
// during a blocking call, or together with another group's lock.
//
// Sessions that find no idle connection wait in a queue. A pending connection (one that is being
// opened or fetched from another event loop) is not reserved for a particular waiter: when it
// arrives, it goes to the first waiter that it can serve. So no connection is lost when a waiter
// leaves, and waiters are served in order, except that those with different startup parameters may
// briefly overtake each other.
type Group struct {
	pool          *Pool
	key           Key
	address       string
	database      *databaseName
	currentLimits atomic.Pointer[Limits] // replaced by Configure
	sharedLimits  [2]*sharedLimit        // the per-database limit and the per-user limit

	permits permitState // guarded by Pool.permits

	forgotten atomic.Bool // the group's node was removed, and Pool.Forget has deleted the group

	renewedAt atomic.Int64 // time of the last Pool.Renew call, as a topology.Instant; older connections are closed on release

	cancelAbandonedAt atomic.Int64 // time of the last Pool.CancelAbandoned call, as a topology.Instant

	mu struct {
		sync.Mutex
		idle  []idleConn // most recently used last
		queue waitQueue

		// pending counts the connections that are being opened, or fetched from another event loop,
		// for the waiting sessions. It is keyed by the fingerprint of the startup parameters. A
		// count of n provides for the first n waiters with that fingerprint. The other waiters must
		// wait for a released connection, because all slots are taken.
		pending map[string]int

		lastEvictionAt time.Time // when a connection was last closed to make room for a waiter with other startup parameters

		lastUseAt time.Time // when a connection was last acquired, released or opened

		noIdleUntil time.Time // until this time, released connections are closed instead of kept idle

		// lastRequest and lastLoop are the request and the event loop of the most recent waiter.
		// They are set only if Limits.Min is positive, and are used to open connections in advance.
		lastRequest Request
		lastLoop    *reactor.Loop

		// number of idle, acquired, opening, closing and abandoned connections; at most
		// Limits.Size + Limits.Reserve + 1
		openConn int
		full     fullState
		failing  bool // the server was unavailable, and no dial has succeeded since
		closed   bool
		stat     Stat
	}
}

// idleConn is an idle connection. It stays attached to the event loop that last used it, which
// watches the socket: unexpected input means that the server has closed the connection.
type idleConn struct {
	*backend.Conn
	since time.Time
}

// Request describes the connection that a session needs.
type Request struct {
	Login       backend.Login
	Fingerprint string            // identifies Login.Params; requests with equal fingerprints may share connections
	Since       topology.Instant  // connections dialed before this instant are not accepted
	Exclude     []uint32          // backend PIDs of connections that are not accepted
	Interrupted func() bool       // called whenever the waiting task wakes; true ends the wait with ErrInterrupted
	Within      time.Duration     // how long to wait for a connection; 0 selects the default, Limits.Wait
	Settings    *backend.Settings // a connection that already has these settings is preferred
	// the session's preferred connection, whose process ID the client knows; the field HomeIn is
	// the group that holds this connection
	Home   *backend.Home
	HomeIn *Group
	// Deprecated: Fresh is ignored. Any request may get any connection whose process ID was not
	// given to another client.
	Fresh bool
	Brief bool // the connection will be released after one response, without waiting for the client

	Fallback    bool        // a read on the leader for lack of a follower; such reads are limited by Limits.FallbackShare
	Alternative Alternative // if not nil, ends the wait when another server could serve the request sooner
	// QueuedAt, if not zero, is when the request began to wait, possibly in another group. It
	// determines the request's place in the queue and its timeout.
	QueuedAt time.Time
}

// acceptsConn reports whether the request may use c: c has the same startup parameters, was opened
// recently enough, and is not on the request's list of excluded backends.
func (r *Request) acceptsConn(c *backend.Conn) bool {
	return c.Fingerprint == r.Fingerprint && c.Dialed >= r.Since && !slices.Contains(r.Exclude, c.PID())
}

// Acquire returns a connection for task t, waiting in the queue for up to Request.Within or
// Limits.Wait. The caller must pass the connection to Release, Destroy or Abandon. Acquire fails
// with ErrTimeout, ErrInterrupted, ErrAlternative, ErrClosed or a dial error.
func (g *Group) Acquire(t *reactor.Task, r *Request) (*backend.Conn, error) {
	if r.Fallback {
		return g.acquireForFallbackRead(t, r)
	}
	return g.acquire(t, r)
}

// acquire returns a connection for task t, waiting for one if necessary. It does not apply the
// limit on reads that fall back to the leader.
func (g *Group) acquire(t *reactor.Task, r *Request) (*backend.Conn, error) {
	if c := g.TryAcquire(t.Loop(), r); c != nil {
		return c, nil
	}
	for {
		c, err := g.waitForConn(t, r)
		if err != nil {
			return nil, err
		}
		c.Lent = true
		if g.isConnToCurrentServer(c) { // the node's address may have moved to another server since c was assigned
			return c, nil
		}
		g.Destroy(c)
	}
}

// TryAcquire returns an idle connection of event loop l without waiting. It returns nil if none is
// suitable or other sessions are waiting. It must be called on l.
func (g *Group) TryAcquire(l *reactor.Loop, r *Request) *backend.Conn {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.queue.length > 0 {
		return nil
	}
	for i := g.findBestIdleConnLocked(l, r); i >= 0; i = g.findBestIdleConnLocked(l, r) {
		c := g.removeIdleConnLocked(i)
		c.Net.OnReady(nil)
		if isOpenWithNoUnreadInput(c) && g.isConnToCurrentServer(c) {
			g.mu.stat.Lent++
			g.mu.lastUseAt = l.Now()
			c.Lent = true
			return c
		}
		c.Close()
		g.releaseSlotsLocked()
		g.mu.stat.Destroyed++
	}
	return nil
}

// findBestIdleConnLocked returns the index of the best idle connection for request r on event loop l, or
// -1. It prefers the session's home connection (the one whose process ID the client knows), then
// one that already has the session's settings, then the most recently used. It never returns
// another session's home connection, because a signal sent to that session's process ID would hit
// the wrong query.
func (g *Group) findBestIdleConnLocked(l *reactor.Loop, r *Request) int {
	free := -1
	for i := len(g.mu.idle) - 1; i >= 0; i-- {
		c := g.mu.idle[i].Conn
		if c.Net.Loop() != l || !r.acceptsConn(c) {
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

// HasRoom reports whether the request can get, without waiting for other sessions, a connection
// that is not reserved as a home connection (one whose process ID a client knows). It reports false
// while the server is full: sessions must then share the group's connections, and could wait
// forever for an unreserved one.
func (g *Group) HasRoom(r *Request) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.full.err != nil {
		return false
	}
	return g.mu.openConn < g.limits().Size && !g.hasSharedLimit() || g.findUnassignedIdleConnLocked(r) >= 0
}

// Room reports whether a request with the given fingerprint of startup parameters can get a
// connection without waiting for other sessions.
//
// Deprecated: use HasRoom.
func (g *Group) Room(fingerprint string) bool {
	return g.HasRoom(&Request{Fingerprint: fingerprint})
}

// waitForConn queues task t and parks it until it gets a connection, which is attached to t's event
// loop, or an error.
func (g *Group) waitForConn(t *reactor.Task, r *Request) (*backend.Conn, error) {
	w := g.enqueueWaiter(t, r)
	if w == nil {
		return nil, ErrClosed
	}
	g.evictIdleConnsOfOtherGroups()
	deadline := w.since.Add(cmp.Or(r.Within, g.limits().Wait))
	next := g.nextWakeup(w, t.Loop().Now(), deadline)
	for {
		var leave error
		cause := t.Wait(next)
		if cause&reactor.Deadline != 0 && next != deadline {
			cause &^= reactor.Deadline
			if r.Brief || !r.Fallback && g.isOnlyConnHeldByFallbackRead() {
				g.openConnBeyondLimit(w)
			}
			g.arrangeConnsForWaiters() // the waiter may now be entitled to a reserve connection
			if r.Alternative != nil && r.Alternative.Exists() {
				leave = ErrAlternative
			}
			next = g.nextWakeup(w, time.Now(), deadline)
		}
		if r.Interrupted != nil && r.Interrupted() {
			leave = ErrInterrupted
		}
		c, err := g.takeWaiterResult(w, cause, leave)
		if err != nil {
			g.offerFreeSlotsToWaitingGroups()
			return nil, err
		}
		if c == nil {
			continue
		}
		if c.Net.Loop() != t.Loop() {
			if err := c.Adopt(t.Loop()); err != nil {
				g.recordConnClosed()
				return nil, err
			}
		}
		return c, nil
	}
}

// nextWakeup returns when waiter w must wake next. That is its deadline, or earlier if it may then
// open a connection beyond the group's size or must check whether another server could serve it
// sooner.
func (g *Group) nextWakeup(w *waiter, now, deadline time.Time) time.Time {
	next := deadline
	limits := g.limits()
	if pressed := w.since.Add(limits.Pressed); limits.Reserve > 0 && pressed.Before(next) && now.Before(pressed) {
		next = pressed
	}
	if w.request.Brief || limits.Size == 1 && limits.FallbackShare > 0 {
		next = earlierTime(next, now.Add(briefRequestDelay))
	}
	if w.request.Alternative != nil {
		next = earlierTime(next, nextAlternativeCheckTime(w.since, now))
	}
	return next
}

// enqueueWaiter adds task t to the queue of waiters and starts opening or fetching a connection for it.
// It returns nil if the group is closed.
func (g *Group) enqueueWaiter(t *reactor.Task, r *Request) *waiter {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.closed {
		return nil
	}
	w := g.mu.queue.add(t, r)
	if g.limits().Min > 0 {
		g.mu.lastRequest, g.mu.lastLoop = Request{Login: w.request.Login, Fingerprint: w.request.Fingerprint}, w.loop
	}
	g.arrangeConnsForWaitersLocked()
	return w
}

// takeWaiterResult returns the connection or error that ends w's wait, or two nils if w must keep
// waiting. leave, if not nil, is a reason to stop waiting. A connection that was already assigned
// takes precedence over that reason and over a timeout.
func (g *Group) takeWaiterResult(w *waiter, cause reactor.Cause, leave error) (*backend.Conn, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case w.conn != nil:
		g.mu.stat.Lent++
	case w.err != nil:
	case cause&reactor.Deadline != 0:
		g.mu.stat.TimedOut++
		w.err = g.timeoutErrorLocked()
		g.dequeueWaiterLocked(w)
	case cause&reactor.Closed != 0:
		w.err = ErrClosed
		g.dequeueWaiterLocked(w)
	case leave != nil:
		w.err = leave
		g.dequeueWaiterLocked(w)
	default:
		return nil, nil
	}
	if w.err != ErrAlternative { // a request that moves to another server has its whole wait counted there
		g.mu.stat.Waited += time.Since(w.since)
	}
	c, err := w.conn, w.err
	g.mu.queue.recycle(w)
	return c, err
}

// dequeueWaiterLocked removes w from the queue. If that empties the queue, the group stops waiting for
// slots in its shared limits.
func (g *Group) dequeueWaiterLocked(w *waiter) {
	g.mu.queue.remove(w)
	if g.mu.queue.length == 0 {
		for _, s := range g.sharedLimits {
			s.dequeue(g)
		}
	}
}

func (g *Group) removeIdleConnLocked(i int) *backend.Conn {
	c := g.mu.idle[i].Conn
	copy(g.mu.idle[i:], g.mu.idle[i+1:])
	g.mu.idle[len(g.mu.idle)-1] = idleConn{}
	g.mu.idle = g.mu.idle[:len(g.mu.idle)-1]
	return c
}

// isOpenWithNoUnreadInput reports whether c is open and the server has sent nothing since its last
// response. It consumes one byte of any unexpected input, so after a false result c must be closed.
// It runs on the connection's event loop.
func isOpenWithNoUnreadInput(c *backend.Conn) bool {
	if !c.Net.Readable() {
		_, err := c.Net.TryRead(nil)
		return err == nil
	}
	// A read that exactly filled its buffer leaves the socket marked as readable, so try to read.
	var b [1]byte
	_, err := c.Net.TryRead(b[:])
	return err == reactor.ErrAgain
}

func (g *Group) stat() Stat {
	g.mu.Lock()
	s := g.mu.stat
	s.Key, s.Address = g.key, g.address
	s.Open, s.Idle, s.Waiting = g.mu.openConn, len(g.mu.idle), g.mu.queue.length
	s.Size, s.Oldest = g.limits().Size, g.mu.queue.oldestWait()
	g.mu.Unlock()
	g.addFallbackStats(&s)
	return s
}
