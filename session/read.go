package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/checkout"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/connsetup"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The proxy buffers a follower's response until the first row or the end of the response arrives,
// so that the read can still be retried. For example, a follower rejects a function that writes
// only after it has sent RowDescription.

// maxReadAttempts limits how many times a read is attempted.
const maxReadAttempts = 8

// readAttempts records the attempts made for one read.
type readAttempts struct {
	count           int
	failedNodes     uint64 // nodes on which the read failed, as bits 1<<ID
	followerRefused bool   // a follower refused the read, so only the leader may run it
	// connLost is set once an attempt has lost its connection. A second loss is not retried,
	// because the statement itself may be the cause.
	connLost bool
	// leaderRetries counts the retries after the leader has denied the session's settings.
	leaderRetries int

	visibilityWait time.Duration    // total time of the waits for commits to become visible on the leader that have timed out
	discarded      readplan.Attempt // a speculative attempt that could not be confirmed
}

func (t *readAttempts) markNodeFailed(node int) { t.failedNodes |= 1 << uint(node) }

// next returns a copy of t for the following attempt.
func (t *readAttempts) next() readAttempts {
	next := *t
	next.count++
	return next
}

// serveRead runs a batch that may go to a follower. It chooses a node, acquires a connection,
// confirms that the server has replayed the WAL that the read requires, and runs the batch. If the
// read fails because of the node and no part of the response has reached the client, it is retried
// on another node.
func (s *session) serveRead(b *request.Batch) error {
	s.req.Conflicted = s.req.HadRecoveryConflict()
	return s.runReadAttempts(b, readAttempts{count: 1})
}

// runReadAttempts runs a read, and retries it on other nodes if necessary. The argument t records
// the attempts already made.
func (s *session) runReadAttempts(b *request.Batch, t readAttempts) error {
	for ; ; t.count++ {
		if t.followerRefused && s.txn.IsDeferred() {
			return errNeedsTransaction
		}
		r, err := s.chooseNodeForAttempt(b, &t)
		if err != nil {
			return err
		}
		if acquired, err := s.acquireConnForRead(b, &r, &t); err != nil {
			return err
		} else if !acquired {
			continue
		}
		if err = s.runRead(b, &r, &t); s.prepareReadRetry(&r, &t, err) {
			continue
		}
		return s.finishRead(b, &r, err)
	}
}

// acquireConnForRead acquires a connection to the chosen node and verifies that the server has replayed
// the WAL that the read requires. It returns false if a node must be chosen again.
func (s *session) acquireConnForRead(b *request.Batch, r *routeDecision, t *readAttempts) (acquired bool, err error) {
	var epoch uint64
	if r.onLeader {
		if waited, err := s.delayLeaderReadIfWritesPaused(b, t); waited || err != nil {
			return false, err
		}
		var retry bool
		if epoch, retry, err = s.ensureLeaderIsFreshForRead(b, r, t); retry || err != nil {
			return false, err
		}
	}
	s.checkout.SetReadOptions(r.node, r.onLeader, r.why, s.req.Conflicted)
	conn, group, err := s.checkout.Acquire(r.node, r.onLeader)
	s.checkout.ClearReadOptions()
	switch {
	case errors.Is(err, errLeaderChanged):
		return false, nil
	case err != nil:
	case r.onLeader && (!s.checkout.RecordEpoch(r.node) || s.held.Epoch != epoch):
		group.Release(conn)
		return false, nil
	default:
		s.setServerConn(conn, group, r.onLeader)
	}
	return s.verifyReadConn(r, t, err)
}

// verifyReadConn checks that the connection just acquired can serve the read. If acquiring the
// connection failed, it handles that error (acquireErr) instead. It returns false if a node must be
// chosen again.
func (s *session) verifyReadConn(r *routeDecision, t *readAttempts, acquireErr error) (acquired bool, err error) {
	switch {
	case errors.Is(acquireErr, pool.ErrAlternative):
		t.count-- // moving to a less busy node is not an attempt
		return false, nil
	case acquireErr != nil && clienterr.IsUnreachable(acquireErr):
		s.avoidNodeUnlessLast(t, r.node)
		return false, s.handleAcquireError(r.node, t.count, acquireErr)
	case acquireErr != nil:
		t.markNodeFailed(r.node)
		return false, s.handleAcquireError(r.node, t.count, acquireErr)
	case r.onLeader:
		s.token.FollowerRead.RecordReturnToLeader()
		return true, s.checkForLostWrites() // the leader may have changed during the wait
	}
	if acquired = s.verifyReplayLSN(r); !acquired {
		s.avoidNodeUnlessLast(t, r.node)
	}
	return acquired, nil
}

// runRead applies the session's settings to its server connection and runs a read there.
func (s *session) runRead(b *request.Batch, r *routeDecision, t *readAttempts) error {
	err := connsetup.SyncSettings(&s.relay, b)
	r.reason = b.Class.Reason
	if b.ShownVariables == nil {
		s.lastRoute = *r
	}
	if err != nil {
		return err
	}
	return s.runBatch(b, !t.followerRefused && t.count < maxReadAttempts)
}

// finishRead adds a read to the statistics after its final attempt, and finishes its batch.
func (s *session) finishRead(b *request.Batch, r *routeDecision, err error) error {
	s.loopState.counts.Nodes[r.node].Reads[r.level][r.why] += b.NumReads
	return s.finishBatch(b, err)
}

// handleAcquireError handles a failure to acquire a connection for a read. It returns the error for
// the client, or nil if the read should be retried.
func (s *session) handleAcquireError(node, attempt int, err error) error {
	v := s.srv.board.View()
	if errors.Is(err, errCancelled) || errors.Is(err, pool.ErrFallbackTimeout) || clienterr.IsCredentialLost(err) || attempt >= maxReadAttempts && !(node == v.Leader && s.shouldKeepWaitingForLeader()) ||
		node == v.Leader && !backend.Unavailable(err) {
		return clienterr.FromConnect(err)
	}
	if node == v.Leader {
		if s.waiter.Sleep(checkout.RetryDelay); s.mustStopForShutdown() {
			return errProxyShuttingDown
		}
	}
	return nil
}

// prepareReadRetry reports whether a failed read can be retried, and if so resets the session for
// the retry. A read is retried if a follower refused it, its connection was lost, or the session's
// settings could not be applied.
func (s *session) prepareReadRetry(r *routeDecision, t *readAttempts, err error) bool {
	c := &s.req.Cycle
	switch {
	case c.RetrySQLState != "" && err == nil:
		s.handleFollowerRefusal(r, t)
		return true
	case c.ResponseHeld && c.Retryable && isUnresponsiveServerError(err) && relay.IsRecoverableConnLoss(err): // several nodes can vanish together
		s.srv.counters.Retries.Add(1)
	case c.ResponseHeld && !t.followerRefused && !t.connLost && relay.IsRecoverableConnLoss(err):
		t.connLost = true
		s.srv.counters.Retries.Add(1)
	case relay.IsSettingsSyncError(err) && (!r.onLeader || c.ResetsConn) && !s.waiter.Cancelled: // for example, the follower has not yet replayed the creation of the session's role
	case relay.IsSettingsSyncError(err) && s.out.SettingsDenied && t.leaderRetries < maxLeaderAttempts-1 && !s.waiter.Cancelled: // see PrepareRetry
		t.leaderRetries++
	default:
		return false
	}
	s.front.Out.Reset(s.held.Conn)
	s.discardConn()
	s.out.ReleaseBuffer()
	c.ResetForRetry()
	s.avoidNodeUnlessLast(t, r.node)
	return true
}

// handleFollowerRefusal prepares the retry of a read that a follower refused. After a recovery
// conflict, the read may go to a follower that does not cancel reads for such conflicts. Otherwise
// it goes to the leader and is treated as a write.
func (s *session) handleFollowerRefusal(r *routeDecision, t *readAttempts) {
	c := &s.req.Cycle
	s.loopState.counts.Replays[c.RetrySQLState]++
	conflict := isRecoveryConflict(c.RetrySQLState)
	s.front.Out.Reset(s.held.Conn)
	if c.ReadyStatus == wire.Idle && (!c.InReadOnlyBlock || c.InternalStatus == wire.Idle) {
		s.releaseConn()
	} else { // the batch left a transaction open
		s.discardConn()
	}
	c.ResetForRetry()
	if conflict {
		s.req.Conflicted = true
		s.req.RecordRecoveryConflict()
		if t.markNodeFailed(r.node); placement.HasConflictFreeFollower(s.srv.board.View(), t.failedNodes) {
			return
		}
	}
	t.followerRefused = true
	if sqltext.IsRead(c.Class.Kind) {
		c.Class.Kind = route.Write // the refusal suggests that the statement writes
	}
}

// A follower cancels a read that blocks its WAL replay for too long ("Handling Query Conflicts" in
// the PostgreSQL manual), and is likely to cancel it again. So the read is retried on a follower
// that is configured not to cancel reads (topology.Node.Patient), or on the leader if there is
// none. The proxy remembers the conflict for each prepared statement, and prefers such a follower
// for its later executions.

// isRecoveryConflict reports whether a follower has cancelled a statement with this SQLSTATE because
// of a conflict with recovery.
func isRecoveryConflict(code string) bool {
	return code == sqlstate.SerializationFailure || code == sqlstate.DeadlockDetected
}
