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
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// nodeMonitor runs the health checks of one configured server. It runs as a task on an event loop. A
// goroutine would need five times as much CPU time, because the Go scheduler would park and wake it
// twice per check.
type nodeMonitor struct {
	w       *Watcher
	id      int
	address string
	loop    *reactor.Loop
	ctx     context.Context // ends when the node is removed or the watcher closes
	cancel  context.CancelFunc

	// The following fields are used only on the node's event loop.
	task     *reactor.Task
	conn     *monitorConn // nil while disconnected
	closed   bool         // the event loops are shutting down
	panicked bool         // the previous task ended in a panic

	peerCounter peerCounter

	server   servers.Identity // identity of the server that the latest monitor connection reached
	peer     string           // remote network address of the latest monitor connection
	departed bool             // the node's address began to lead to another server while the old one was still running

	// the latest report of a connection that reached an unexpected server, until it is investigated
	mismatch atomic.Pointer[identityMismatch]

	connectProbe
	pingNow chan struct{} // requests a ping; capacity 1

	samples, failures atomic.Uint64

	replicas           atomic.Pointer[[]Replica] // nil unless the node is the leader
	replicasQueriedAt  topology.Instant          // 0 before the first query
	conflictsQueriedAt topology.Instant          // 0 before the first query on the current connection
	upstreamQueriedAt  topology.Instant

	removedAt topology.Instant // when the node was removed; used only by Watcher.SetNodes

	removed bool // set by SetNodes; this field and the following ones are guarded by Watcher.mu
	waker   reactor.Waker
	// process ID and start time of this node's latest monitor connections, so that they are not
	// counted as other proxies
	backends []string
	schedule
}

// Run implements reactor.Runner. It samples the node, reconnecting as needed, until the node is
// removed or the watcher closes.
func (n *nodeMonitor) Run(t *reactor.Task) {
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

// Panicked is called by the reactor after a panic in Run. It marks the node as Down and starts a
// new task.
func (n *nodeMonitor) Panicked(any) {
	if n.conn != nil {
		n.conn.raw.Close()
	}
	n.panicked = true
	n.publishViewChange(func(b *viewBuilder, v *topology.View) {
		b.applyFailure(v, n.id, failure{detail: "internal error in the proxy while monitoring this node"})
	})
	n.loop.Start(n)
}

// reconnectLoop connects to the server and runs health checks. After each failure it publishes the
// error and reconnects, until monitoring of the node stops.
func (n *nodeMonitor) reconnectLoop(ctx context.Context) {
	for n.isRunning() {
		lived, err := n.connectAndSample(ctx)
		if !n.isRunning() {
			return
		}
		if err == errSlotAvailable || err == errReconnect {
			continue
		}
		n.failures.Add(1)
		// An established connection may have been terminated by an administrator. Reconnect
		// immediately, and mark a leader as Down only if that fails too.
		again := lived > n.w.currentOptions().Interval && !isTimeout(err) && asLoginError(err) == nil
		if !again || n.w.board.View().Leader != n.id {
			n.publishFailure(err)
		}
		if !again {
			n.sleep(n.w.currentOptions().Interval)
		}
	}
}

// publishFailure publishes err as the reason why the node cannot be sampled.
func (n *nodeMonitor) publishFailure(err error) {
	n.publishViewChange(func(b *viewBuilder, v *topology.View) {
		f := failure{detail: err.Error()}
		if n.mismatch.Swap(nil) != nil { // other connections have reached a server that was never sampled
			b.nodes[n.id].mayHaveRestarted = true
		}
		switch r := asLoginError(err); {
		case r != nil && !r.isServerRejectingAllClients():
			b.applyLoginError(v, n.id, f.detail)
			return
		case r != nil:
			f.rejecting = true
		case isUnresponsive(err):
			f.silentAt = topology.Now()
		case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, syscall.ENOENT): // ENOENT: the Unix socket is gone
			f.refusedAt = topology.Now()
		}
		b.applyFailure(v, n.id, f)
	})
	if isUnresponsive(err) {
		n.requestPing()
	}
}

// isRunning reports whether the node's task should continue.
func (n *nodeMonitor) isRunning() bool { return !n.closed && n.ctx.Err() == nil }

// interrupt aborts the task's current I/O or wait, so that it notices its cancelled context. It
// runs on the node's event loop.
func (n *nodeMonitor) interrupt() {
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

// isUnresponsive reports whether err means that the host did not respond at all: a timeout, or an
// unreachable host or network.
func isUnresponsive(err error) bool {
	return isTimeout(err) || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.EHOSTDOWN) || errors.Is(err, syscall.ENETUNREACH)
}

// connectAndSample opens a monitor connection and takes samples until an error occurs or the node
// stops. It returns how long the connection was open, and the error.
func (n *nodeMonitor) connectAndSample(ctx context.Context) (lived time.Duration, err error) {
	var l *monitorConn
	n.task.Offload(func() {
		o := n.w.currentOptions()
		l, err = dialWithReplicationFallback(ctx, n.address, o, map[string]string{
			"application_name": monitorName, "lock_timeout": servers.HealthCheckLockTimeout(o.Timeout),
		})
	})
	if err != nil {
		return 0, err
	}
	n.rejection.Store(nil)
	n.loginSucceeded.Store(false)
	if err := l.attachToLoop(n.loop); err != nil {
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

	s, err := l.prepareHealthCheck()
	if err != nil {
		return 0, err
	}
	if err := n.recordConnectedServer(ctx, l, &s); err != nil {
		return 0, err
	}
	if l.lacksMonitorRole {
		n.w.currentOptions().Log.Warn("monitoring role lacks pg_monitor; after a failover, a follower is treated as diverged "+
			"until its next restartpoint", "node", n.address)
	}
	histories := timelineHistoryCache{n: n, conn: l}
	var databases databaseWatch
	n.conflictsQueriedAt, n.peerCounter = 0, peerCounter{}
	for n.isRunning() {
		if err := n.takeSample(l, &s); err != nil {
			return 0, err
		}
		if err := histories.addHistoryToSample(ctx, &s); err != nil {
			return 0, err
		}
		if err := n.refreshRecoveryConflictSettings(l, &s); err != nil {
			return 0, err
		}
		if err := n.refreshUpstreamReport(l, &s); err != nil {
			return 0, err
		}
		if err := n.checkLeadsForPeer(l, &s); err != nil {
			return 0, err
		}
		if err := n.checkDatabases(l, &s, &databases); err != nil {
			return 0, err
		}
		n.publishSample(s)
		if err := n.checkCommitsVisibleOnLeader(l, &s); err != nil {
			return 0, err
		}
		if err := n.refreshReplicationStats(l); err != nil {
			return 0, err
		}
		if r := n.rejection.Load(); r != nil {
			return 0, r
		}
		if l.fallbackCause != nil && n.loginSucceeded.Load() {
			return 0, errSlotAvailable
		}
		n.waitForNextSample()
		if err := n.handleReportedIdentityMismatch(ctx, l); err != nil {
			return 0, err
		}
	}
	return 0, ctx.Err()
}

// takeSample updates s with a new sample, and counts the other proxies if a count is due.
func (n *nodeMonitor) takeSample(l *monitorConn, s *sample) error {
	peers := n.newProxyListIfCountDue()
	err := l.runHealthCheck(s, peers)
	// The leader's clients may not need the locked catalog. A new connection would wait for it in silence.
	for s.leader && servers.IsLockTimeout(err) && n.isRunning() {
		if peers != nil {
			peers.err = err
		}
		err = l.runHealthCheck(s, nil)
	}
	if err != nil {
		return err
	}
	n.samples.Add(1)
	s.peers = peerCount{}
	if peers != nil {
		s.peers = n.countProxies(peers, s.begun)
	}
	return nil
}

// checkCommitsVisibleOnLeader runs when a caller waits for the commits that are visible on a follower to become
// visible on the leader. It asks the follower about the transactions that may still be running on
// the leader. If none of them has committed on the follower, everything visible there is also
// visible on the leader. That fact is then recorded in the View.
func (n *nodeMonitor) checkCommitsVisibleOnLeader(l *monitorConn, s *sample) error {
	xids, leader := n.listXIDsNotEndedOnLeader(s)
	if len(xids) == 0 {
		return nil
	}
	committed, err := l.isAnyTransactionCommitted(xids)
	if refused := (*pgconn.PgError)(nil); errors.As(err, &refused) {
		return nil // the server refused the query, so visibility stays unknown
	}
	if err == nil && !committed {
		n.publishViewChange(func(b *viewBuilder, v *topology.View) { b.recordCommitsVisibleOnLeader(v, n.id, s.begun, leader) })
	}
	return err
}

// sleep parks the node's task for d, or until the node stops.
func (n *nodeMonitor) sleep(d time.Duration) {
	for end := time.Now().Add(d); n.isRunning() && time.Now().Before(end); {
		n.waitUntil(end)
	}
}

func (n *nodeMonitor) waitUntil(until time.Time) {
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
