package session

import (
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/route"
)

// A write pause lets the leader be switched while reads continue. A request that may write, or that
// begins a transaction on the leader, waits before it acquires a connection. Transactions that are
// already open on the leader finish.
//
// The pause does not change how a read is routed, so it cannot make a read stale. While there is no
// leader, the configured fallback applies to a read that needs the leader's WAL position. If the
// read then waits for a leader, the timeout Options.LeaderWait does not apply until the pause ends.

// PauseWrites pauses or resumes writes, while reads continue. It does not wait for running writes;
// use [Server.Writers] to count them.
func (s *Server) PauseWrites(on bool) {
	if s.barrier.writesPaused.Swap(on) && !on {
		s.wakePausedSessions()
	}
}

// WritesPaused reports whether writes are paused.
func (s *Server) WritesPaused() bool { return s.barrier.writesPaused.Load() }

// Writers returns the number of sessions that are running a request that may write, or have a
// transaction open on the leader. While writes are paused, no further session can start such work.
// Writers waits for every event loop, so it must not be called from an event loop.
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
	return s.held.Conn != nil && s.held.OnLeader && s.txn.IsOnServer()
}

// waitIfWritesPaused waits until writes are not paused, and marks the request as one that may write.
func (s *session) waitIfWritesPaused() error {
	if s.readOnly { // the session uses only followers
		return nil
	}
	if barrier := &s.srv.barrier; barrier.writesPaused.Load() && !s.mayWrite && !s.hasTxnOnLeader() {
		// Also wait for a pause of the whole database that begins in the meantime, because such a
		// pause can complete while this session is blocked here.
		err := s.waitWhileBlocked(true, func() bool {
			return barrier.writesPaused.Load() || barrier.blocksRequest(s.source.Spec.Login.Database, s.held.Conn == nil)
		})
		if err != nil {
			return err
		}
		s.relay.LastInputAt = s.loop.Clock() // the wait does not count against the query timeout
	}
	s.mayWrite = true
	return nil
}

// waitIfBatchMayWriteDuringPause waits until writes are not paused, unless the batch is outside a transaction
// and can neither write nor begin a transaction. SET and SHOW do not wait, because sessions that
// only read also send them to the leader.
func (s *session) waitIfBatchMayWriteDuringPause(b *request.Batch) error {
	class := &b.Class
	onlyPrepares := !s.req.HasBind && !s.req.HasExecute
	onlySettings := class.SetsOnly || class.Reason == route.ReasonSetting || class.Reason == route.ReasonOwn
	onlyReads := class.Kind != route.BeginReadOnly && s.mayRunOnFollower(b)
	if !s.txn.IsOnServer() && b.Complete && !b.MixesProtocols && (onlyPrepares || onlySettings || onlyReads) {
		return nil
	}
	return s.waitIfWritesPaused()
}

// delayLeaderReadIfWritesPaused makes a read that was routed to the leader wait while writes are paused. This
// applies only if a follower has refused the read, or if the read begins a transaction. It reports
// whether the read may have waited, in which case a node must be chosen again.
func (s *session) delayLeaderReadIfWritesPaused(b *request.Batch, t *readAttempts) (waited bool, err error) {
	if !t.followerRefused && b.Class.Kind != route.BeginReadOnly {
		return false, nil
	}
	waited = s.srv.WritesPaused() && !s.mayWrite
	return waited, s.waitIfWritesPaused()
}

// shouldKeepWaitingForLeader reports whether the request should keep waiting for a leader after the timeout
// Options.LeaderWait, because writes are paused. A request that was already allowed to write must
// time out, because the pause cannot complete until that request ends.
func (s *session) shouldKeepWaitingForLeader() bool {
	return s.srv.WritesPaused() && !s.mayWrite && !s.cancelledOrHungUp() && !s.srv.isStopping()
}
