// Package standbycheck proves that the synchronous standbys have a commit.
//
// PostgreSQL reports success for a commit that was cancelled while it waited for a standby, although
// a failover can still lose it. A session that cannot rule this out calls [Checker.Request] after the
// commit, and withholds the success until the request is confirmed or [WaitLimit] has passed.
//
// A client's role usually may not read pg_stat_replication, and its connection may be in the middle
// of a batch. So one goroutine queries the leader for all requests, on a connection of its own. Both
// exist only while there are requests, and for a short time after the last one.
//
// # Invariants
//
//   - A request is confirmed only when enough standbys have flushed its target: the leader's flush
//     LSN at the first query after the request. A commit that waits for standbys has been flushed,
//     so the target covers it.
//   - The target does not move, so later writes cannot delay a request.
//   - Only the LSNs of its own node can confirm a request.
//   - No request fails. After an error or a shutdown it stays unconfirmed, and its caller times out.
package standbycheck

import (
	"context"
	"slices"
	"sync"
	"time"
)

// Timing of the goroutine that queries the leader.
const (
	queryTimeout = 5 * time.Second
	minPoll      = 500 * time.Microsecond
	maxPoll      = 100 * time.Millisecond
	idleTimeout  = 10 * time.Second // the goroutine and its connection end after this time without a request
)

// Options holds the functions that a Checker needs. Only its goroutine calls them.
type Options struct {
	// Connect opens a connection to a node. Its role needs pg_monitor, or no standby is seen.
	Connect func(ctx context.Context, node int) (Conn, error)
	// OnError reports a failed connection or query. The Checker then tries again.
	OnError func(error)
}

// Checker queries the leader for the requests of all sessions. It is safe for concurrent use.
type Checker struct {
	ctx     context.Context
	options Options
	running sync.WaitGroup

	mu      sync.Mutex
	pending []*Request    // the requests that the goroutine has not taken yet
	wake    chan struct{} // nil while the goroutine is not running
}

// New returns a Checker that works until ctx ends.
func New(ctx context.Context, o Options) *Checker { return &Checker{ctx: ctx, options: o} }

// Request asks for proof that the synchronous standbys have all WAL that the leader, node, has
// flushed so far. It does not block. Another goroutine calls onConfirmed, which must not block, when
// the request is confirmed. A caller that stops waiting must call [Request.Withdraw].
func (c *Checker) Request(node int, onConfirmed func()) *Request {
	r := &Request{node: node, onConfirmed: onConfirmed}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return r
	}
	c.pending = append(c.pending, r)
	if c.wake == nil {
		wake := make(chan struct{}, 1)
		c.wake = wake
		c.running.Go(func() { c.run(wake) })
	}
	select {
	case c.wake <- struct{}{}:
	default:
	}
	return r
}

// Wait waits until the goroutine has ended and closed its connection. Call it after the context has
// ended.
func (c *Checker) Wait() { c.running.Wait() }

// take removes and returns the pending requests. If there are none and mayStop is set, it records
// that the goroutine ends.
func (c *Checker) take(mayStop bool) (requests []*Request, stop bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	requests, c.pending = c.pending, nil
	if stop = mayStop && len(requests) == 0; stop {
		c.wake = nil
	}
	return requests, stop
}

// run queries the leader until every request is confirmed or withdrawn.
func (c *Checker) run(wake <-chan struct{}) {
	leader := leaderConn{connect: c.options.Connect}
	defer leader.close()
	var waiting []*Request
	for delay := idleTimeout; ; {
		idle := false
		select {
		case <-wake:
			delay = 0
		case <-time.After(delay):
			idle = len(waiting) == 0
		case <-c.ctx.Done():
			return
		}
		added, stop := c.take(idle)
		if stop {
			return
		}
		waiting = slices.DeleteFunc(append(waiting, added...), func(r *Request) bool { return r.withdrawn.Load() })
		if len(waiting) > 0 {
			waiting = c.poll(&leader, waiting)
		}
		if delay = min(max(2*delay, minPoll), maxPoll); len(waiting) == 0 {
			delay = idleTimeout
		}
	}
}

// poll queries the node of the newest request once, and returns the requests that are still
// unconfirmed. Requests for a former leader stay unconfirmed.
func (c *Checker) poll(leader *leaderConn, waiting []*Request) []*Request {
	s, err := leader.query(c.ctx, waiting[len(waiting)-1].node)
	if err != nil {
		leader.close()
		c.options.OnError(err)
		select { // new requests must not cause a connection attempt each
		case <-time.After(maxPoll):
		case <-c.ctx.Done():
		}
		return waiting
	}
	return slices.DeleteFunc(waiting, func(r *Request) bool { return r.confirmIfCovered(s) })
}
