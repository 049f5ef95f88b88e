package pool

import (
	"errors"
	"os"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A backend can outlive its connection for a long time, for example while it waits for a lock or
// for a synchronous standby. It still uses one of the server's connection slots, so it keeps its
// slot in the group and in the shared limits. The slot is freed when the backend exits. It is also
// freed when the exit can no longer be observed, because the host is unreachable or the node now
// refers to another server. Otherwise a pool could stay exhausted after the fault has been repaired.

const (
	// abandonedCheckInterval is how often an abandoned backend's server is checked, and how often a
	// cancel request is repeated. The server ignores a cancel request that arrives between two
	// statements.
	abandonedCheckInterval = time.Second
	// abandonedHostTimeout is how long the host of an abandoned backend may be unreachable before
	// the slot is freed.
	abandonedHostTimeout = 5 * time.Second
	// abandonedLogDelay is how long an abandoned backend may run before it is logged.
	abandonedLogDelay = 10 * time.Second
	// maxAbandonedOutput is how much output is discarded before the statement is cancelled. On a
	// closed connection, such a statement would have failed to send its output.
	maxAbandonedOutput = 1 << 20
)

// Abandon closes an acquired connection whose backend may still be busy, and frees its slot once
// the backend is gone. If the backend still exists after cancelAfter, its statement is cancelled; 0
// lets the statement finish. Abandon must be called on the connection's event loop.
func (g *Group) Abandon(c *backend.Conn, cancelAfter time.Duration) {
	markReleased(c)
	g.ReleasePermit(c)
	socket := c.Abandon()
	if socket == nil {
		g.recordConnClosed()
		return
	}
	g.mu.Lock()
	g.mu.stat.Abandoned++
	g.mu.Unlock()
	socket.Loop().Start(&abandonedBackend{group: g, conn: c, socket: socket, since: topology.Now(), cancelAfter: cancelAfter})
}

// CancelAbandoned cancels the statements of the backends that are currently abandoned in a
// database. An empty name means all databases.
func (p *Pool) CancelAbandoned(database string) {
	for _, g := range p.Groups() {
		if g.matchesDatabase(database) {
			g.cancelAbandonedAt.Store(int64(topology.Now()))
		}
	}
}

// abandonedBackend is the task that waits for an abandoned backend to exit. There is at most one
// for each slot. It ends at the latest when the pool or the event loop is closed.
type abandonedBackend struct {
	group       *Group
	conn        *backend.Conn
	socket      *reactor.Conn
	since       topology.Instant
	cancelAfter time.Duration
	discarded   int // bytes of output
	logged      bool
	cancelling  atomic.Bool // a cancel request is in flight
}

// Run implements reactor.Runner.
func (a *abandonedBackend) Run(*reactor.Task) {
	defer a.freeSlot()
	// The probes also detect a host that has restarted, which responds with a reset.
	_ = a.socket.SetKeepalive(reactor.Keepalive{On: true, Idle: time.Second, Interval: time.Second, Count: int(abandonedHostTimeout / time.Second)})
	for a.discardOutput(time.Now().Add(abandonedCheckInterval)) {
		g, age := a.group, topology.Now().Since(a.since)
		if g.pool.ctx.Err() != nil || !g.isConnToCurrentServer(a.conn) || age >= abandonedHostTimeout && a.socket.Unacknowledged(abandonedHostTimeout) {
			return
		}
		if a.cancelAfter > 0 && age >= a.cancelAfter || a.discarded > maxAbandonedOutput || int64(a.since) <= g.cancelAbandonedAt.Load() {
			a.startCancelRequest()
		}
		if age >= abandonedLogDelay && !a.logged {
			a.logged = true
			g.pool.options().Log.Warn("a backend without a client is still running, and counts toward the pool's size", g.logAttr(), "pid", a.conn.PID())
		}
	}
}

// discardOutput reads the backend's output until the deadline. It returns false if the connection
// ends first.
func (a *abandonedBackend) discardOutput(deadline time.Time) bool {
	buf := make([]byte, 4096)
	err := a.socket.SetReadDeadline(deadline)
	for err == nil {
		var n int
		n, err = a.socket.Read(buf)
		a.discarded += n
	}
	return errors.Is(err, os.ErrDeadlineExceeded)
}

// startCancelRequest sends a cancel request in the background, unless one is in flight.
func (a *abandonedBackend) startCancelRequest() {
	g := a.group
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.closed || a.cancelling.Swap(true) {
		return
	}
	g.pool.work.Go(func() { // ends when the pool's context is cancelled; Pool.Close waits for it
		_ = a.conn.CancelContext(g.pool.ctx) // a failed request is repeated at the next check
		a.cancelling.Store(false)
	})
}

// freeSlot closes the socket and offers the backend's slot to the waiters.
func (a *abandonedBackend) freeSlot() {
	g := a.group
	_ = a.socket.Close()
	g.mu.Lock()
	g.mu.stat.Abandoned--
	g.recordConnClosedLocked()
	g.mu.Unlock()
	g.offerFreeSlotsToWaitingGroups()
}
