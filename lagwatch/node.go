package lagwatch

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// node watches one server. It is a task of an event loop: a sample on a goroutine
// of its own, which the Go scheduler puts to sleep and wakes twice for each,
// takes five times as much of the processor.
type node struct {
	w       *Watcher
	id      int
	address string
	loop    *reactor.Loop
	ctx     context.Context // ends when it is removed, or the watcher closes
	cancel  context.CancelFunc

	// These belong to the loop.
	task     *reactor.Task
	conn     *monitorConn // nil while there is none
	closed   bool         // the engine is closing
	panicked bool         // the task before this one ended in a panic

	peerCounter peerCounter

	server   servers.Identity // of the latest link
	peer     string           // the network address of that link's other end
	departed bool             // server was still running when the address stopped leading to it alone

	mismatch atomic.Pointer[mismatch] // the latest that has not been investigated

	connectProbe

	samples, failures atomic.Uint64

	replicas           atomic.Pointer[[]Replica] // while it leads
	replicasQueriedAt  topology.Instant          // when it was asked for them last; 0: never
	conflictsQueriedAt topology.Instant          // when it was asked last, over this connection, for its patience; 0: never

	removedAt topology.Instant // when it was removed; for SetNodes alone

	removed  bool // it is none of the watcher's any more; under Watcher.mu, as what follows
	waker    reactor.Waker
	backends []string // the latest links, as peersQuery identifies them
	schedule
}

// Run implements reactor.Runner: it samples the node over one connection after
// another until it is removed or the watcher closes.
func (n *node) Run(t *reactor.Task) {
	n.task = t
	t.Resident()
	n.w.mu.Lock()
	n.waker = t.Waker()
	n.w.mu.Unlock()
	if n.panicked {
		n.sleep(n.w.currentOptions().Interval)
	}
	n.reconnectLoop(n.ctx)
	n.w.workers.Done()
}

// Panicked implements the reactor's hook: what was known dies, and all begins anew.
func (n *node) Panicked(any) {
	if n.conn != nil {
		n.conn.raw.Close()
	}
	n.panicked = true
	n.publish(func(b *viewBuilder, v *topology.View) {
		b.applyFailure(v, n.id, failure{detail: "the proxy failed at it"})
	})
	n.loop.Start(n)
}

func (n *node) reconnectLoop(ctx context.Context) {
	for n.isRunning() {
		lived, err := n.connectAndSample(ctx)
		if !n.isRunning() {
			return
		}
		if err == errSlotAvailable || err == errReconnect {
			continue
		}
		n.failures.Add(1)
		// A connection that lived and broke may have been ended by an administrator.
		// Try again at once, and only then take a leader for dead.
		again := lived > n.w.currentOptions().Interval && !isTimeout(err) && asLoginError(err) == nil
		if !again || n.w.board.View().Leader != n.id {
			n.publishFailure(err)
		}
		if !again {
			n.sleep(n.w.currentOptions().Interval)
		}
	}
}

// publishFailure publishes why there is no connection to the node.
func (n *node) publishFailure(err error) {
	n.publish(func(b *viewBuilder, v *topology.View) {
		f := failure{detail: err.Error()}
		if n.mismatch.Swap(nil) != nil { // others reach a server that has never been sampled
			b.nodes[n.id].mayHaveRestarted = true
		}
		switch r := asLoginError(err); {
		case r != nil && !r.rejectsAll():
			b.applyLoginError(v, n.id, f.detail)
			return
		case r != nil:
			f.rejecting = true
		case isUnresponsive(err):
			f.silentAt = topology.Now()
		}
		b.applyFailure(v, n.id, f)
	})
}

// isRunning reports whether to go on.
func (n *node) isRunning() bool { return !n.closed && n.ctx.Err() == nil }

// interrupt makes the task see that its context has ended. It runs on the loop.
func (n *node) interrupt() {
	if n.conn != nil {
		n.conn.conn.SetDeadline(time.Unix(1, 0))
	}
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	n.waker.Wake()
}

func isTimeout(err error) bool {
	var e net.Error
	return errors.As(err, &e) && e.Timeout()
}

// isUnresponsive reports whether nothing has come from the node's host: no answer in time, or
// the network has found nobody there.
func isUnresponsive(err error) bool {
	return isTimeout(err) || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.EHOSTDOWN) || errors.Is(err, syscall.ENETUNREACH)
}

// connectAndSample opens a connection and samples over it until it fails or the watcher
// closes. It returns why, and for how long it had a connection.
func (n *node) connectAndSample(ctx context.Context) (lived time.Duration, err error) {
	var l *monitorConn
	n.task.Offload(func() {
		l, err = dialWithFallback(ctx, n.address, n.w.currentOptions(), map[string]string{"application_name": monitorName})
	})
	if err != nil {
		return 0, err
	}
	n.rejection.Store(nil)
	n.loginSucceeded.Store(false)
	if err := l.attach(n.loop); err != nil {
		return 0, err
	}
	n.conn = l
	n.connected.Store(true)
	defer func() {
		lived = topology.Now().Since(l.opened)
		n.connected.Store(false)
		l.close()
		n.conn = nil
	}()

	s, err := l.prepareSampling()
	if err != nil {
		return 0, err
	}
	if err := n.adoptServer(ctx, l, &s); err != nil {
		return 0, err
	}
	if l.lacksMonitorRole {
		n.w.currentOptions().Log.Warn("the monitoring login lacks pg_monitor: after a failover a follower's timeline is known "+
			"only from its next restartpoint on, and until then it counts as diverged", "node", n.address)
	}
	histories := historyCache{n: n, conn: l}
	n.conflictsQueriedAt, n.peerCounter = 0, peerCounter{}
	for n.isRunning() {
		if err := n.takeSample(l, &s); err != nil {
			return 0, err
		}
		s.history = lsn.History{}
		if s.leader {
			s.history = histories.historyOf(ctx, s.position.Timeline)
		}
		if err := n.refreshConflictSettings(l, &s); err != nil {
			return 0, err
		}
		n.publishSample(s)
		if err := n.checkVisibility(l, &s); err != nil {
			return 0, err
		}
		if err := n.refreshReplicas(l); err != nil {
			return 0, err
		}
		if r := n.rejection.Load(); r != nil {
			return 0, r
		}
		if l.fallbackCause != nil && n.loginSucceeded.Load() {
			return 0, errSlotAvailable
		}
		n.waitForNextSample()
		if err := n.checkMismatch(ctx, l); err != nil {
			return 0, err
		}
	}
	return 0, ctx.Err()
}

// takeSample updates s, and counts the other proxies if that is due.
func (n *node) takeSample(l *monitorConn, s *sample) error {
	peers := n.nextPeerList()
	if err := l.querySample(s, peers); err != nil {
		return err
	}
	n.samples.Add(1)
	s.peers = peerCount{}
	if peers != nil {
		s.peers = n.countPeers(peers, s.begun)
	}
	return nil
}

// checkVisibility asks a follower whether it shows any of the transactions that may not be
// over on the leader, if somebody waits to know.
func (n *node) checkVisibility(l *monitorConn, s *sample) error {
	xids, leader := n.xidsToCheck(s)
	if len(xids) == 0 {
		return nil
	}
	committed, err := l.anyCommitted(xids)
	if refused := (*pgconn.PgError)(nil); errors.As(err, &refused) {
		return nil // nothing is known
	}
	if err == nil && !committed {
		n.publish(func(b *viewBuilder, v *topology.View) { b.confirmVisibility(v, n.id, s.begun, leader) })
	}
	return err
}

// sleep pauses for d or until the watcher closes.
func (n *node) sleep(d time.Duration) {
	for end := time.Now().Add(d); n.isRunning() && time.Now().Before(end); {
		n.waitUntil(end)
	}
}

func (n *node) waitUntil(until time.Time) {
	n.closed = n.task.Wait(until)&reactor.Closed != 0
}

// sleep pauses for d or until ctx ends.
func sleep(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
	case <-t.C:
	}
}
