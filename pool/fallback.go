package pool

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// Fallback requests, which are reads that run on the leader for lack of a follower, must leave
// connections for writes. So a fallback request first takes a permit, as from a semaphore, and only
// then asks for a connection like any other request. The number of permits is Limits.FallbackShare
// percent of the group's size, and likewise of its per-database and per-user limits. Requests that
// wait for a permit have their own queue, so they delay no other request.

// permits coordinates, across all groups, the permits that limit how many reads may run on the
// leader for lack of a follower. Its lock guards every permitState and sharedLimit.permits, and is
// never held together with another lock.
type permits struct {
	sync.Mutex
	waiting []*Group // groups with requests that wait for a permit, least recently served first
}

// permitState tracks one group's permits for fallback reads (reads on the leader for lack of a
// follower): how many are held, and which requests are waiting.
type permitState struct {
	held       int
	queue      waitQueue
	lastTakeAt time.Time
}

// maxFallbackConns returns how many connections, out of the given limit, may be used by reads that run
// on the leader for lack of a follower. The result is at least 1, so that reads can always run.
// Apart from that, it is less than the limit unless percent is 100.
func maxFallbackConns(limit, percent int) int { return max(1, limit*percent/100) }

// countFreePermitsLocked returns how many more of the group's reads may run on the leader for lack of a
// follower. The caller holds the lock of Pool.permits.
func (g *Group) countFreePermitsLocked() int {
	l := g.limits()
	if l.FallbackShare == 0 || l.FallbackShare >= 100 {
		return l.Size
	}
	free := maxFallbackConns(l.Size, l.FallbackShare) - g.permits.held
	for _, s := range g.sharedLimits {
		if limit := int(s.maxConns.Load()); limit > 0 {
			free = min(free, maxFallbackConns(limit, l.FallbackShare)-s.permits)
		}
	}
	return free
}

// addPermitsLocked adds n to the permits that the group holds. The caller holds the permits lock.
func (g *Group) addPermitsLocked(n int) {
	g.permits.held += n
	for _, s := range g.sharedLimits {
		s.permits += n
	}
	if n > 0 {
		g.permits.lastTakeAt = time.Now()
	}
}

// acquireForFallbackRead acquires a connection for a read that runs on the leader for lack of a follower.
// It first waits for a permit, which limits the number of such reads.
func (g *Group) acquireForFallbackRead(t *reactor.Task, r *Request) (*backend.Conn, error) {
	own := *r
	if w := g.takeFallbackPermitOrEnqueue(t, r); w != nil {
		own.QueuedAt = w.since
		if err := g.waitForFallbackPermit(t, w); err != nil {
			return nil, err
		}
	}
	c, err := g.acquire(t, &own)
	if err != nil {
		g.releasePermit(t.Loop())
		return nil, err
	}
	c.Fallback = true
	return c, nil
}

// takeFallbackPermitOrEnqueue takes a permit to run a read on the leader and returns nil. If no permit is
// available, it queues task t and returns its queue entry.
func (g *Group) takeFallbackPermitOrEnqueue(t *reactor.Task, r *Request) *waiter {
	p := &g.pool.permits
	p.Lock()
	defer p.Unlock()
	if g.permits.queue.length == 0 {
		if g.countFreePermitsLocked() > 0 {
			g.addPermitsLocked(1)
			return nil
		}
		p.waiting = append(p.waiting, g)
	}
	return g.permits.queue.add(t, r)
}

// waitForFallbackPermit parks task t until its waiter w has a permit, or returns why the wait has ended.
func (g *Group) waitForFallbackPermit(t *reactor.Task, w *waiter) error {
	r := &w.request
	deadline := w.since.Add(cmp.Or(r.Within, g.limits().Wait))
	for {
		cause := t.Wait(earlierTime(deadline, nextAlternativeCheckTime(w.since, time.Now())))
		var reason error
		switch {
		case cause&reactor.Closed != 0 || g.pool.ctx.Err() != nil:
			reason = ErrClosed
		case r.Interrupted != nil && r.Interrupted():
			reason = ErrInterrupted
		case cause&reactor.Deadline == 0:
		case !time.Now().Before(deadline):
			reason = ErrFallbackTimeout
		case r.Alternative != nil && r.Alternative.Exists():
			reason = ErrAlternative
		default:
			g.pool.grantPermits(t.Loop()) // a configuration change may have raised a limit
		}
		if done, err := g.checkPermitWaitDone(w, reason); done {
			return err
		}
	}
}

// checkPermitWaitDone reports whether w has finished waiting for a permit. If w has been granted a permit,
// the error is nil. Otherwise a non-nil reason ends the wait and is returned as the error.
func (g *Group) checkPermitWaitDone(w *waiter, reason error) (done bool, err error) {
	p := &g.pool.permits
	p.Lock()
	granted, since := w.granted, w.since
	if !granted && reason != nil {
		g.removePermitWaiterLocked(w)
	}
	if granted || reason != nil {
		g.permits.queue.recycle(w)
	}
	p.Unlock()
	if granted || reason == nil {
		return granted, nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if reason == ErrFallbackTimeout {
		g.mu.stat.TimedOut++
	}
	if reason != ErrAlternative {
		g.mu.stat.Waited += time.Since(since)
	}
	return true, reason
}

// removePermitWaiterLocked removes w from the queue for permits, and moves the group to the end of the
// waiting groups. The caller holds the permits lock.
func (g *Group) removePermitWaiterLocked(w *waiter) {
	p := &g.pool.permits
	g.permits.queue.remove(w)
	i := slices.Index(p.waiting, g)
	p.waiting = slices.Delete(p.waiting, i, i+1)
	if g.permits.queue.length > 0 {
		p.waiting = append(p.waiting, g)
	}
}

// ReleasePermit stops counting the acquired connection c toward the limit on reads that run on the
// leader for lack of a follower. It must be called on the connection's event loop. Group.Release
// and Group.Destroy do this automatically.
func (g *Group) ReleasePermit(c *backend.Conn) {
	if c.Fallback {
		c.Fallback = false
		g.releasePermit(c.Net.Loop())
	}
}

// releasePermit frees one of the group's permits for reads on the leader, and grants it to a
// waiting request, if any. It runs on event loop l.
func (g *Group) releasePermit(l *reactor.Loop) {
	p := &g.pool.permits
	p.Lock()
	g.addPermitsLocked(-1)
	next, ok := p.grantNextPermitLocked()
	more := len(p.waiting) > 1
	p.Unlock()
	// One permit each was freed in the per-database and the per-user limit, and they may go to
	// different groups.
	if next.WakeOn(l); ok && more {
		g.pool.grantPermits(l)
	}
}

// grantPermits gives all free permits to waiting requests. It runs on event loop l.
func (p *Pool) grantPermits(l *reactor.Loop) {
	for ok := true; ok; {
		var next reactor.Waker
		p.permits.Lock()
		next, ok = p.permits.grantNextPermitLocked()
		p.permits.Unlock()
		next.WakeOn(l)
	}
}

// grantNextPermitLocked gives a permit to the first waiting request that may have one, and returns that
// request's waker.
func (p *permits) grantNextPermitLocked() (next reactor.Waker, ok bool) {
	for _, g := range p.waiting {
		if g.countFreePermitsLocked() > 0 {
			w := g.permits.queue.first
			g.removePermitWaiterLocked(w)
			g.addPermitsLocked(1)
			w.granted = true
			return w.waker, true
		}
	}
	return next, false
}

// isOnlyConnHeldByFallbackRead reports whether the group's size is 1 and its only connection is held by a read
// that runs on the leader for lack of a follower. Other requests may then use one extra connection
// beyond the limit.
func (g *Group) isOnlyConnHeldByFallbackRead() bool {
	if l := g.limits(); l.Size > 1 || l.FallbackShare == 0 || l.FallbackShare >= 100 {
		return false
	}
	g.pool.permits.Lock()
	held := g.permits.held > 0
	g.pool.permits.Unlock()
	g.mu.Lock()
	defer g.mu.Unlock()
	for w := g.mu.queue.first; w != nil && held; w = w.next {
		held = !w.request.Fallback // a queued fallback read has its permit but no connection yet
	}
	return held
}

// addFallbackStats adds the group's permits, and the requests that wait for one, to s.
func (g *Group) addFallbackStats(s *Stat) {
	g.pool.permits.Lock()
	defer g.pool.permits.Unlock()
	s.Fallback, s.FallbackWaiting = g.permits.held, g.permits.queue.length
	s.Waiting += s.FallbackWaiting
	s.Oldest = max(s.Oldest, g.permits.queue.oldestWait())
}
