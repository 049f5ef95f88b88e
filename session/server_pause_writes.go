package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A write pause lets the leader be switched while reads continue. A request that may write, or that
// begins a transaction on the leader, waits before it acquires a connection. Transactions that are
// already open on the leader finish.
//
// The pause does not change how a read is placed, so it cannot make a read stale. While there is no
// leader, a read whose level needs the leader's position falls back as usual. If it then waits for
// the leader, LeaderWait does not apply until the pause ends.

// PauseWrites starts a write pause, or ends it if on is false. It does not wait for running writes;
// see Writers.
func (s *Server) PauseWrites(on bool) {
	if s.barrier.writesPaused.Swap(on) && !on {
		s.wakePausedSessions()
	}
}

// WritesPaused reports whether a write pause is in effect.
func (s *Server) WritesPaused() bool { return s.barrier.writesPaused.Load() }

// Writers returns the number of sessions that are running a request that may write, or have a
// transaction open on the leader. During a write pause, no other session can become one. Writers
// waits for every loop, so it must not be called on one.
func (s *Server) Writers() int {
	return s.sumOverLoops(func(ls *loopState) (n int) {
		for x := range ls.sessions {
			if !x.ended && !x.dedicatedTask && x.requestState != nil && (x.mayWrite || x.hasTxnOnLeader()) {
				n++
			}
		}
		return n
	})
}

func (s *session) hasTxnOnLeader() bool {
	return s.serverConn != nil && s.onLeader && s.txnStatus != wire.Idle
}

// enterWriteBarrier waits until writes are not paused, and marks the request as one that may write.
func (s *session) enterWriteBarrier() error {
	if s.readOnly { // the session uses only followers
		return nil
	}
	if barrier := &s.srv.barrier; barrier.writesPaused.Load() && !s.mayWrite && !s.hasTxnOnLeader() {
		// A full pause that begins meanwhile does not wait for this session, so it applies too.
		err := s.waitAtBarrier(true, func() bool {
			return barrier.writesPaused.Load() || barrier.blocks(s.connSpec.login.Database, s.serverConn == nil)
		})
		if err != nil {
			return err
		}
		s.lastInputAt = s.loop.Clock() // the wait does not count against the query timeout
	}
	s.mayWrite = true
	return nil
}

// enterWriteBarrierFor calls enterWriteBarrier, unless the batch is outside a transaction and can
// neither write nor begin one. Sessions that only read also send SET and SHOW to the leader.
func (s *session) enterWriteBarrierFor(b *batch) error {
	class := &b.class
	onlyPrepares := !s.cycle.hasBind && !s.cycle.hasExecute
	onlySettings := class.SetsOnly || class.Reason == route.ReasonSetting || class.Reason == route.ReasonOwn
	onlyReads := class.Kind != route.BeginReadOnly && s.mayRunOnFollower(b)
	if s.txnStatus == wire.Idle && b.complete && !b.mixesProtocols && (onlyPrepares || onlySettings || onlyReads) {
		return nil
	}
	return s.enterWriteBarrier()
}

// holdReadOnLeader makes a batch that was placed on the leader as a read wait at the write
// barrier, if a follower has refused the batch or if it begins a transaction. It reports whether
// the batch may have waited, in which case it must be placed again.
func (s *session) holdReadOnLeader(b *batch, t *readAttempts) (waited bool, err error) {
	if !t.followerRefused && b.class.Kind != route.BeginReadOnly {
		return false, nil
	}
	waited = s.srv.WritesPaused() && !s.mayWrite
	return waited, s.enterWriteBarrier()
}

// outlastsLeaderWait reports whether the request should keep waiting for a leader after LeaderWait.
// A request that may write does not, because the pause is waiting for that request.
func (s *session) outlastsLeaderWait() bool {
	return s.srv.WritesPaused() && !s.mayWrite && !s.cancelledOrHungUp() && !s.srv.isStopping()
}

// awaitLeader waits until there is a leader that this proxy may write to, and returns its node
// index. It fails if the client cancels, and at the deadline unless writes are paused.
func (s *session) awaitLeader(deadline time.Time) (int, error) {
	for {
		node, err := s.awaitLeaderUntil(deadline)
		if err == nil || !s.outlastsLeaderWait() {
			return node, err
		}
		deadline = time.Now().Add(max(s.srv.options().LeaderWait, leaderRetryDelay))
	}
}
