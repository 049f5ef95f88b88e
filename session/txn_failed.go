package session

import (
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/connsetup"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/reuse"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/internal/txnsetup"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// In a failed transaction the proxy cannot rename statements, discard state or move to another
// server. But a batch may begin with ROLLBACK, COMMIT or ROLLBACK TO SAVEPOINT and continue with
// statements that need such setup. The proxy then sends its own rollback, does the setup, and makes
// the transaction fail again, so that the batch finds the transaction status that the client
// expects.

// needsSetupAfterRollback reports whether a batch may need connection setup, such as preparing a
// statement, that a failed transaction does not allow.
func (s *session) needsSetupAfterRollback(class *route.Class) bool {
	if !class.Multi || !s.req.HasExecute {
		return false
	}
	return class.Prepared > route.PreparedEnds && s.held.Conn.Statements.Own == nil || reuse.MayUseSequences(class) && s.reuse.HasForeignSequenceState()
}

// setUpConnInFailedTxn handles a batch that rolls back a failed transaction on the leader and then
// runs more statements. It sets up the connection for those statements, and leaves the transaction
// failed.
func (s *session) setUpConnInFailedTxn() error {
	if s.txn.ServerStatus() != wire.Failed || !s.held.OnLeader || !s.needsSetupAfterRollback(&s.req.Class) {
		return nil
	}
	text, class, err := txnsetup.LeadingCommitOrRollback(&s.relay)
	if err != nil || text == nil {
		return err
	}
	if class.Reason != route.ReasonSavepoint {
		text = []byte("ROLLBACK AND CHAIN")
	}
	if err := txnsetup.Recover(&s.relay, string(text)); err != nil || s.txn.ServerStatus() != wire.InTx {
		return err
	}
	err = connsetup.PrepareStatementsReferencedInSQL(&s.relay)
	if c := &s.req.Class; err == nil && reuse.MayUseSequences(c) {
		for _, sql := range s.reuse.TakeOverSequenceState(c) {
			_, err = s.relay.QueryTxnStatus(func() { s.out.AddQuery(sql) })
		}
	}
	if err == nil {
		s.forceTxnFailure()
	}
	if s.held.Conn == nil {
		return &errTxnAborted
	}
	return err
}

// moveFailedTxnToLeader replaces a failed transaction on a follower with a failed transaction on
// the leader, because the batch may need the leader after it rolls back. If the transaction must stay,
// it makes sure that the follower has what the rest of the batch may read.
func (s *session) moveFailedTxnToLeader(b *request.Batch) error {
	switch mustStay := s.hasStateBeyondTxn(); {
	case mustStay && (!b.Class.Multi || !s.req.MayReadRows(b)) && b.Complete:
		return nil
	case mustStay, s.req.StartsWithLongMessage(b, wire.Query) && s.txn.Record().MayHaveSavepoints(),
		b.Class.Multi && b.Class.MayEndTransaction() && !s.req.KnowsFirstStatement() && s.req.MayReadRows(b):
		return s.awaitCurrentTxnFollower(s.describeTxnRead())
	case !b.Class.Multi:
		return s.leaveFollowerToEndTxn(b, &b.Class)
	}
	text, class, err := txnsetup.LeadingCommitOrRollback(&s.relay)
	switch {
	case err != nil || text == nil:
		return err
	case class.Reason != route.ReasonSavepoint:
		return s.leaveFollowerToEndTxn(b, &class)
	}
	if err := txnsetup.Recover(&s.relay, string(text)); err != nil || s.txn.ServerStatus() != wire.InTx {
		return err
	}
	s.txn.Record().Add(txn.CommandEntry(string(text)))
	movable, err := s.canMoveTxn(b)
	if err == nil && movable {
		err = s.moveTxnToLeader(b)
	} else if err == nil && s.req.MayReadRows(b) {
		err = s.ensureTxnIsFresh(request.AnyRead())
	}
	if err != nil {
		return err
	}
	return s.failTxnAgain()
}

// leaveFollowerToEndTxn handles a failed transaction whose batch begins by ending it with the given statement. AND CHAIN
// inherits its modes only if it has failed in a savepoint, or has inherited them itself. Replaying the record repeats both.
func (s *session) leaveFollowerToEndTxn(b *request.Batch, end *route.Class) error {
	switch {
	case !end.Chain || !s.txn.Record().MayHaveSavepoints():
		s.rollBackFailedFollowerTxn()
		return nil
	case s.isTxnFullyRecorded():
		if err := s.moveTxnToLeader(b); err != nil {
			return err
		}
		return s.failTxnAgain()
	case s.req.MayReadRows(b): // the next transaction may be read-only, and the follower makes sure of that
		return s.awaitCurrentTxnFollower(s.describeTxnRead())
	}
	return nil
}

// failTxnAgain makes a transaction fail that the proxy has recovered or replayed.
func (s *session) failTxnAgain() error {
	if s.forceTxnFailure(); s.held.Conn == nil {
		return &errTxnAborted
	}
	return nil
}

// hasStateBeyondTxn reports whether the held connection has session state that a rollback keeps, and that the proxy
// could not recreate on another one.
func (s *session) hasStateBeyondTxn() bool {
	return s.held.Pins != route.PinNone || s.settings.InTxn == clientsettings.Committed
}

var errCommitAfterAbort = &wire.Error{
	Code: sqlstate.InFailedTransaction, Message: "cannot commit, because a query that the proxy ran in this transaction has failed",
}

// forceTxnFailure puts the open transaction into the failed state.
func (s *session) forceTxnFailure() {
	if s.held.Conn == nil {
		s.txn.Lose(nil)
		s.txn.Fail()
		return
	}
	var status byte
	err := s.relay.RunSilentQueries(func() error {
		s.out.EnsureBuffer()
		// Describing a missing statement fails without side effects.
		s.req.DescribeStatement(prepared.MissingName, exchange.Step{})
		err := s.relay.SyncAndAwait()
		status = s.req.InternalStatus
		return err
	})
	if err != nil || status != wire.Failed {
		s.discardConn()
		s.txn.Lose(nil)
	}
	s.txn.Fail()
}

// reportAbortedTxn adds the error of an internal query that has aborted the transaction to the batch's response. With a
// later request, a driver that rolls back to its last savepoint would undo a statement that it took for successful.
func (s *session) reportAbortedTxn() {
	if s.txn.HasUnreportedError() && s.held.Conn != nil {
		s.front.Out.AppendMessage(s.held.Conn, s.txn.ReportAbort().Append)
		s.req.ReadyStatus = wire.Failed
	}
}

// checkForAbortedTxn returns that error if reportAbortedTxn has not sent it, as after a batch that ended with a Flush. A
// COMMIT fails even if it has.
func (s *session) checkForAbortedTxn(b *request.Batch) error {
	switch {
	case s.held.Conn == nil:
	case s.txn.MayHaveMissedAbort() && b.Class.Kind == route.Commit:
		return s.failCommit(b, errCommitAfterAbort)
	case s.txn.HasUnreportedError():
		if err := s.txn.TakeError(); b.Class.Kind != route.Rollback {
			return err
		}
	}
	return nil
}

// failCommit responds to a COMMIT with an error. Drivers assume that a failed COMMIT ends the transaction, so the batch is
// finished as if it had been a ROLLBACK.
func (s *session) failCommit(b *request.Batch, e *wire.Error) error {
	if err := txnsetup.Recover(&s.relay, "ROLLBACK"); err != nil || s.txn.ServerStatus() != wire.Idle {
		s.discardConnAfterFailedBegin()
		s.txn.End()
		return e
	}
	// The client's messages are never sent, so the proxy's further queries must not queue behind them.
	var rollback request.Cycle
	rollback.Class = route.Class{Kind: route.Rollback, Reason: route.ReasonTransaction}
	rollback.ReadyStatus, rollback.ParamReported = wire.Idle, s.req.ParamReported
	rollback.ReadyForwarded = true // the error comes before ReadyForQuery
	saved := s.req.Replace(rollback)
	err := s.finishBatch(b, nil)
	if s.req.Replace(saved); err != nil {
		return err
	}
	return e
}
