package session

import (
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/reuse"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// In a failed transaction the proxy cannot rename statements, discard state or move to another
// server. But a batch may begin with ROLLBACK, COMMIT or ROLLBACK TO SAVEPOINT and continue with
// statements that need such setup. The proxy then sends its own rollback, does the setup, and makes
// the transaction fail again, so that the batch finds the transaction status that the client
// expects.

// leadingCommitOrRollback returns the batch's first statement if it is a COMMIT, ROLLBACK or savepoint
// command that the server will run. Otherwise text is nil.
func (s *session) leadingCommitOrRollback() (text []byte, class route.Class, err error) {
	if s.knowsFirstStatement() {
		all := []byte(s.batchText())
		text = route.First(all, s.settings.Syntax.StandardStrings)
		class = route.Classify(text, s.settings.Syntax.StandardStrings, nil)
		exits := class.Kind == route.Commit || class.Kind == route.Rollback || class.Reason == route.ReasonSavepoint
		if exits && len(text) < len(all) { // a syntax error anywhere in the string prevents all of it from running
			exits, err = s.checkSyntax(all)
		}
		if exits {
			return text, class, err
		}
	}
	return nil, route.Class{}, err
}

// knowsFirstStatement reports whether the current batch executes its first statement before any other
// message could fail, and whether the proxy can read that statement.
func (s *session) knowsFirstStatement() bool {
	steps := s.cycle.Steps
	if s.settings.Syntax.Encoding != route.EncodingASCIISafe || len(steps) == 0 {
		return false
	}
	if steps[0].Type == wire.Query {
		return true
	}
	for len(steps) > 1 && steps[0].Type == wire.Close && steps[0].Form == exchange.FormNormal {
		steps = steps[1:]
	}
	i := 0
	if steps[0].Type == wire.Parse {
		i = 1
	}
	if len(steps) < i+2 || steps[i].Type != wire.Bind || steps[i].Stmt == nil || i > 0 && steps[0].Stmt != steps[i].Stmt {
		return false
	}
	execute := i + 1
	if steps[execute].Type == wire.Describe && len(steps) > execute+1 {
		execute++
	}
	return steps[execute].Type == wire.Execute && s.portalName(&steps[i]) == s.portalName(&steps[execute])
}

// portalName returns the portal name in a Bind or Execute message.
func (s *session) portalName(st *step) string {
	name, _, _ := wire.CString(s.stepBody(st))
	return string(name)
}

// checkSyntax reports whether the server would accept an SQL string that may contain several
// statements. It finds out by sending the string in a Parse. The server checks the grammar first,
// and only then rejects multiple statements (exec_parse_message in tcop/postgres.c). The error
// about multiple statements counts only if the client also sent the string in a Parse.
func (s *session) checkSyntax(text []byte) (ok bool, err error) {
	query := s.cycle.Steps[0].Type == wire.Query
	err = s.queryBeforeBatch(func() error {
		err := s.queryIgnoringErrors(func() { s.cycle.ParseAsScratch(append(text, 0, 0, 0)) })
		ok = s.cycle.ErrorResponse == nil || query && string(wire.Field(s.cycle.ErrorResponse, 'R')) == "exec_parse_message"
		return err
	})
	return ok, err
}

// needsSetupAfterRollback reports whether a batch may need connection setup, such as preparing a
// statement, that a failed transaction does not allow.
func (s *session) needsSetupAfterRollback(class *route.Class) bool {
	if !class.Multi || !s.cycle.hasExecute {
		return false
	}
	return class.Prepared > route.PreparedEnds && s.held.Conn.Statements.Own == nil || reuse.MayUseSequences(class) && s.reuse.HasForeignSequenceState()
}

// setUpConnInFailedTxn handles a batch that rolls back a failed transaction on the leader and then
// runs more statements. It sets up the connection for those statements, and leaves the transaction
// failed.
func (s *session) setUpConnInFailedTxn() error {
	if s.txn.ServerStatus() != wire.Failed || !s.held.OnLeader || !s.needsSetupAfterRollback(&s.cycle.class) {
		return nil
	}
	text, class, err := s.leadingCommitOrRollback()
	if err != nil || text == nil {
		return err
	}
	if class.Reason != route.ReasonSavepoint {
		text = []byte("ROLLBACK AND CHAIN")
	}
	if err := s.recoverFailedTxn(string(text)); err != nil || s.txn.ServerStatus() != wire.InTx {
		return err
	}
	err = s.prepareStatementsReferencedInSQL()
	if c := &s.cycle.class; err == nil && reuse.MayUseSequences(c) {
		for _, sql := range s.reuse.TakeOverSequenceState(c) {
			_, err = s.queryTxnStatus(func() { s.queueQuery(sql) })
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

// recoverFailedTxn runs the given ROLLBACK TO SAVEPOINT or ROLLBACK AND CHAIN command to make a
// failed transaction usable again. The resulting parameter changes are reported to the client.
func (s *session) recoverFailedTxn(text string) error {
	status, err := s.queryTxnStatus(func() {
		s.cycle.forwardParams = true
		s.cycle.ExtendedQuery(text)
	})
	if err == nil {
		s.txn.ServerReported(status)
	}
	s.cycle.paramReported = s.cycle.paramReported || s.settings.HasDeferredParams()
	return err
}

// moveFailedTxnToLeader replaces a failed transaction on a follower with a failed transaction on
// the leader, because the batch may need the leader after it rolls back. If the transaction must stay,
// it makes sure that the follower has what the rest of the batch may read.
func (s *session) moveFailedTxnToLeader(b *batch) error {
	switch mustStay := s.hasStateBeyondTxn(); {
	case mustStay && (!b.class.Multi || !s.batchMayReadRows(b)) && b.complete:
		return nil
	case mustStay, s.startsWithLongMessage(b, wire.Query) && s.txn.Record().MayHaveSavepoints(),
		b.class.Multi && b.class.MayEndTransaction() && !s.knowsFirstStatement() && s.batchMayReadRows(b):
		return s.awaitCurrentTxnFollower(s.describeTxnRead())
	case !b.class.Multi:
		return s.leaveFollowerToEndTxn(b, &b.class)
	}
	text, class, err := s.leadingCommitOrRollback()
	switch {
	case err != nil || text == nil:
		return err
	case class.Reason != route.ReasonSavepoint:
		return s.leaveFollowerToEndTxn(b, &class)
	}
	if err := s.recoverFailedTxn(string(text)); err != nil || s.txn.ServerStatus() != wire.InTx {
		return err
	}
	s.txn.Record().Add(txn.CommandEntry(string(text)))
	movable, err := s.canMoveTxn(b)
	if err == nil && movable {
		err = s.moveTxnToLeader(b)
	} else if err == nil && s.batchMayReadRows(b) {
		err = s.ensureTxnIsFresh(anyRead())
	}
	if err != nil {
		return err
	}
	return s.failTxnAgain()
}

// leaveFollowerToEndTxn handles a failed transaction whose batch begins by ending it with the given statement. AND CHAIN
// inherits its modes only if it has failed in a savepoint, or has inherited them itself. Replaying the record repeats both.
func (s *session) leaveFollowerToEndTxn(b *batch, end *route.Class) error {
	switch {
	case !end.Chain || !s.txn.Record().MayHaveSavepoints():
		s.rollBackFailedFollowerTxn()
		return nil
	case s.isTxnFullyRecorded():
		if err := s.moveTxnToLeader(b); err != nil {
			return err
		}
		return s.failTxnAgain()
	case s.batchMayReadRows(b): // the next transaction may be read-only, and the follower makes sure of that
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

// newAbortedTxnError returns the client's error for the ErrorResponse to an internal query in its transaction.
func newAbortedTxnError(response []byte) *wire.Error {
	e := wire.DecodeError(response)
	e.Detail, e.Hint = "A query that the proxy ran in this transaction has failed, and has aborted the transaction.", ""
	return e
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
	err := s.runInternalQueries(func() error {
		s.ensureServerWriteBuffer()
		// Describing a missing statement fails without side effects.
		s.cycle.DescribeStatement(prepared.MissingName, step{})
		err := s.sendSyncAndWait()
		status = s.cycle.InternalStatus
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
		s.cycle.ReadyStatus = wire.Failed
	}
}

// checkForAbortedTxn returns that error if reportAbortedTxn has not sent it, as after a batch that ended with a Flush. A
// COMMIT fails even if it has.
func (s *session) checkForAbortedTxn(b *batch) error {
	switch {
	case s.held.Conn == nil:
	case s.txn.MayHaveMissedAbort() && b.class.Kind == route.Commit:
		return s.failCommit(b, errCommitAfterAbort)
	case s.txn.HasUnreportedError():
		if err := s.txn.TakeError(); b.class.Kind != route.Rollback {
			return err
		}
	}
	return nil
}

// failCommit responds to a COMMIT with an error. Drivers assume that a failed COMMIT ends the transaction, so the batch is
// finished as if it had been a ROLLBACK.
func (s *session) failCommit(b *batch, e *wire.Error) error {
	if err := s.recoverFailedTxn("ROLLBACK"); err != nil || s.txn.ServerStatus() != wire.Idle {
		s.discardConnAfterFailedBegin()
		s.txn.End()
		return e
	}
	// The client's messages are never sent, so the proxy's further queries must not queue behind them.
	var rollback cycle
	rollback.class = route.Class{Kind: route.Rollback, Reason: route.ReasonTransaction}
	rollback.ReadyStatus, rollback.paramReported = wire.Idle, s.cycle.paramReported
	rollback.readyForwarded = true // the error comes before ReadyForQuery
	saved := s.cycle.replace(rollback)
	err := s.finishBatch(b, nil)
	if s.cycle.replace(saved); err != nil {
		return err
	}
	return e
}
