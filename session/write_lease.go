package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The epoch is a number that increases when the leader changes. It comes from the proxies' shared
// leader record (the decree) or, if the proxies do not manage failover, counts the leaders seen. A
// session records the epoch in which it acquired its leader connection. It checks that epoch before
// each batch that it sends and each response that it receives. So a proxy that was suspended never
// reports a former leader's response as a success.
//
// A background goroutine (fenceLoop) closes the connections that sessions hold to a former leader:
// idle ones at once, and all of them when the write lease expires or the server is down. Until
// then, transactions may finish. Sessions that are waiting for a connection are woken. When no
// connection is left, the goroutine acknowledges the new leader record to the coordinator.

// Mandate is the write lease: this proxy's permission to write, in a cluster of proxies. Its
// methods must be safe for concurrent use and must not block.
type Mandate interface {
	// MayWrite reports whether new work may start on the leader at the given time, and returns the
	// lease's epoch and expiry.
	MayWrite(now time.Time) (epoch uint64, until time.Time, ok bool)
	// MayFinish reports whether work that started in the given epoch may still continue.
	MayFinish(epoch uint64, now time.Time) bool
	// Acknowledge reports to the cluster that this proxy no longer writes in any earlier epoch.
	Acknowledge(epoch uint64)
}

// errLeaderChanged is the cause of a connection loss when the proxy closed the connection because
// the leader changed or the write lease ended.
var errLeaderChanged = clienterr.ErrLeaderChanged

// leaderChangedError is sent to a client whose server connection the proxy closed because the
// leader changed or the write lease ended.
var leaderChangedError = wire.Error{
	Code: sqlstate.ConnectionFailure, Message: "the leader changed or the proxy's write lease expired",
	Hint: "Retry the transaction.",
}

// leaderEpochIfWritable reports whether node is the leader and the write lease allows new work on it, and
// returns the current epoch.
func (s *Server) leaderEpochIfWritable(node int) (epoch uint64, ok bool) {
	v := s.board.View()
	if v.Leader != node {
		return 0, false
	}
	m := s.options().Mandate
	if m == nil {
		return v.Epoch, true
	}
	epoch, _, ok = m.MayWrite(time.Now())
	return epoch, ok && epoch == v.Epoch
}

// mayContinueOnLeader reports whether the session's work on the leader may continue. It is checked
// before each batch is sent and before each response is accepted, because the leader may have been
// replaced while the proxy was suspended.
func (s *session) mayContinueOnLeader() bool {
	if m := s.srv.options().Mandate; m != nil {
		return m.MayFinish(s.held.Epoch, time.Now())
	}
	v := s.srv.board.View()
	return s.held.Epoch == v.Epoch && !v.LeaderSuspended
}

// leasePollInterval is how often the proxy checks whether the write lease has expired.
const leasePollInterval = 20 * time.Millisecond

// fencePollInterval is how often the proxy checks whether the transactions on a former leader have
// ended.
const fencePollInterval = 2 * time.Millisecond

// fenceLoop closes held leader connections when the leader changes or the write lease expires. It
// runs in its own goroutine until the Server's context ends; Close waits for it.
func (s *Server) fenceLoop() {
	defer s.background.Done()
	epochChanged := make(chan struct{}, 1)
	ticker := time.NewTicker(leasePollInterval)
	defer ticker.Stop()
	if s.options().Mandate == nil {
		ticker.Stop()
	}
	epoch, leased := s.board.View().Epoch, false
	for s.ctx.Err() == nil {
		wait := s.watcher.Await(lagwatch.Need{Node: noNode}, func(v *topology.View) bool { return v.Epoch != epoch }, func() {
			select {
			case epochChanged <- struct{}{}:
			default:
			}
		})
		select {
		case <-epochChanged:
		case <-ticker.C:
		case <-s.ctx.Done():
		}
		wait.Cancel()
		if v := s.board.View(); v.Epoch != epoch {
			epoch = v.Epoch
			s.drainFormerLeaderConns(v)
		}
		wasLeased := leased
		if leased = s.hasWriteLease(); wasLeased && !leased {
			for s.closeRevokedLeaderConns(epoch) > 0 && s.ctx.Err() == nil { // the write lease has expired
				s.sleep(fencePollInterval)
			}
		}
	}
}

// hasWriteLease reports whether work may continue under the current write lease. It is always true
// if no lease is configured.
func (s *Server) hasWriteLease() bool {
	m := s.options().Mandate
	if m == nil {
		return true
	}
	now := time.Now()
	epoch, _, _ := m.MayWrite(now)
	return m.MayFinish(epoch, now)
}

// drainFormerLeaderConns closes the leader connections that were acquired before the epoch of v. When none
// is left, it acknowledges the new epoch to the cluster. It returns early if the epoch changes
// again.
func (s *Server) drainFormerLeaderConns(v *topology.View) {
	for s.closeRevokedLeaderConns(v.Epoch) > 0 {
		if s.sleep(fencePollInterval); s.ctx.Err() != nil || s.board.View().Epoch != v.Epoch {
			return
		}
	}
	if s.options().Mandate != nil {
		s.options().Mandate.Acknowledge(v.Epoch)
	}
}

// closeRevokedLeaderConns closes the leader connections that sessions hold from an earlier epoch or
// without a write lease, and wakes the sessions that are waiting for a former leader. Transactions
// may finish while the lease lasts and the server is up. It returns how many such connections
// sessions still hold.
func (s *Server) closeRevokedLeaderConns(epoch uint64) int {
	counts := make(chan int, len(s.loops))
	posted := 0
	for _, ls := range s.loops {
		if ls.loop.Post(func() { counts <- ls.closeRevokedLeaderConns(epoch) }) {
			posted++
		}
	}
	remaining := 0
	for range posted {
		select {
		case n := <-counts:
			remaining += n
		case <-s.ctx.Done():
			return remaining
		}
	}
	return remaining
}

// closeRevokedLeaderConns closes the leader connections that this event loop's sessions hold from an
// earlier epoch or without a write lease. It returns how many such connections the sessions still
// hold.
func (ls *loopState) closeRevokedLeaderConns(epoch uint64) int {
	remaining := 0
	for x := range ls.sessions {
		if x.held.Conn == nil && x.source.WaitsForFormerLeader() {
			x.waiter.Wake()
		}
		if x.held.Conn == nil || !x.held.OnLeader || x.held.Epoch >= epoch && x.mayContinueOnLeader() {
			continue
		}
		remaining++
		idle := !x.isBusy() && !x.txn.IsOpen()
		if idle || x.dedicatedTask || !x.mayContinueOnLeader() || x.srv.board.View().Nodes[x.held.Conn.Node].State == topology.Down {
			x.interruptConn(errLeaderChanged)
		}
	}
	return remaining
}

// mayWriteTo is like leaderEpochIfWritable, without the epoch.
func (s *Server) mayWriteTo(node int) bool {
	_, ok := s.leaderEpochIfWritable(node)
	return ok
}
