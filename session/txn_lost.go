package session

import (
	"github.com/lsnproxy/lsnproxy/internal/checkout"
	"github.com/lsnproxy/lsnproxy/internal/connsetup"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// This file serves the batches of a transaction whose connection was lost (conn_lost.go).

// reportLostTxn sends the error for a connection that was lost while its transaction was idle.
// Unless the batch is a COMMIT, the transaction stays failed until the client ends it, so that its
// remaining statements do not run outside a transaction.
func (s *session) reportLostTxn(b *request.Batch) error {
	e := s.txn.TakeError()
	if b.Class.Kind == route.Commit {
		s.txn.End()
	}
	return s.sendErrorAndReadyForQuery(e)
}

// runBatchAfterTxnConnLoss runs a batch of a transaction whose connection was lost. It recreates a failed
// transaction on another connection, so that PostgreSQL itself produces the responses. It retries
// for up to LeaderWait, because a server that went down has closed the other pooled connections
// too.
func (s *session) runBatchAfterTxnConnLoss(b *request.Batch) error {
	_ = s.txn.TakeError() // the client is rolling back anyway
	if b.Class.Kind == route.Rollback || b.Class.Kind == route.Commit {
		if _, ok := s.req.ParseTxnControl(b); ok {
			return s.endLostTxn(b)
		}
	}
	for deadline, rejections := wait.After(s.srv.options().LeaderWait), 0; s.txn.IsLost(); {
		if err := s.recreateFailedTxn(b); relay.IsSettingsSyncError(err) {
			rejections++
		} else if err != nil {
			return err
		}
		if s.txn.IsLost() && (s.waiter.Cancelled || rejections == maxLeaderAttempts || wait.HasPassed(deadline) || !s.waiter.Sleep(checkout.RetryDelay)) {
			return &errTxnAborted
		}
	}
	return s.finishBatch(b, s.runBatch(b, false))
}

// endLostTxn responds to a plain ROLLBACK or COMMIT of a lost transaction. Neither may wait for a connection.
func (s *session) endLostTxn(b *request.Batch) error {
	s.req.InvalidateCatalogAfterDDL()
	s.txn.End()
	s.settings.DeferMessages(s.revertReportedParams())
	return s.relay.RespondToTxnControl(b, "ROLLBACK")
}

// recreateFailedTxn begins a transaction on the leader and makes it fail. If the new connection is
// lost too, the transaction stays lost.
func (s *session) recreateFailedTxn(b *request.Batch) error {
	if s.readOnly {
		return s.recreateFailedTxnOnFollower(b)
	}
	if err := s.waitIfWritesPaused(); err != nil {
		return err
	}
	conn, group, node, err := s.checkout.AcquireLeader()
	if err != nil {
		return err
	}
	if b.Class.Chain || b.Class.Multi { // the batch may run more statements after it ends the transaction
		if err := s.checkForLostWrites(); err != nil {
			group.Release(conn)
			return err
		}
	}
	s.setServerConn(conn, group, true)
	s.settings.DeferMessages(s.revertReportedParams())
	s.lastRoute = routeDecision{node: node, onLeader: true, why: placement.WhyConnectionHeld, reason: b.Class.Reason}
	return s.beginAndFailTxn(connsetup.SyncSettings(&s.relay, b))
}

// beginAndFailTxn begins a transaction on the session's server connection and makes it fail. The
// argument err is the result of applying the session's settings to that connection.
func (s *session) beginAndFailTxn(err error) error {
	if err == nil {
		err = s.relay.RunSilentQueries(func() error {
			if s.out.Pending != nil { // apply the session's settings now, because that is not possible in a failed transaction
				s.out.EnsureBuffer()
				s.out.AddPendingSettings(false)
			}
			_, err := s.relay.QueryValue("BEGIN")
			return err
		})
	}
	if err != nil {
		s.discardConn()
		switch {
		case relay.IsRecoverableConnLoss(err):
			return nil
		case relay.IsSettingsSyncError(err):
			return err
		}
		return &errTxnAborted
	}
	s.txn.Arrive()
	s.forceTxnFailure()
	return nil
}

// rollBackFailedFollowerTxn rolls back a failed transaction on a follower and marks it as lost, so
// that it is recreated on the leader.
func (s *session) rollBackFailedFollowerTxn() {
	err := s.relay.RunSilentQueries(func() error {
		_, err := s.relay.QueryValue("ROLLBACK")
		return err
	})
	if err != nil {
		s.discardConn()
	} else {
		s.releaseConn()
	}
	s.txn.Lose(nil)
}

// errTxnAborted is sent to a client whose transaction lost its connection, if the proxy cannot
// recreate the failed transaction on another connection.
var errTxnAborted = wire.Error{Code: sqlstate.InFailedTransaction, Message: "current transaction is aborted, commands ignored until end of transaction block"}
