package session

import (
	"errors"
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A transaction that begins READ ONLY runs on a follower. Some statements that it may contain fail
// there, behave differently, or create state that must be on the leader: LISTEN, SET TRANSACTION
// READ WRITE, advisory locks and unknown functions. For such a statement the transaction moves: the
// proxy recreates it on the leader by running the statements that it has recorded. Earlier reads
// need not be repeated, because at READ COMMITTED each statement has its own snapshot, and the
// proxy waits until the leader shows everything that the follower showed. The snapshot of a
// REPEATABLE READ transaction or of an open cursor cannot be transferred, so such a transaction
// cannot move once it has read, except to end. After a move, now() returns a different value.
//
// A transaction also moves if a new token or consistency level requires newer data, and the
// follower does not catch up in time. On a follower, the messages up to a Flush form a separate
// batch. The proxy ends that batch with a Sync, which has no effect inside a transaction block, so
// the later messages can still move to the leader.

// moveTxnIfNeeded moves a transaction from its follower to the leader if the batch cannot run on
// the follower. It returns the SQL to record, for a possible later move, if the batch succeeds on
// the follower.
func (s *session) moveTxnIfNeeded(b *batch) (entryText string, err error) {
	if entryText, err = s.moveTxnForStatement(b); err == nil && !s.onLeader {
		err = s.ensureTxnIsFresh(b)
	}
	return entryText, err
}

// moveTxnForStatement is the part of moveTxnIfNeeded that does not depend on the follower's lag.
func (s *session) moveTxnForStatement(b *batch) (entryText string, err error) {
	class := &b.class
	switch {
	case s.txnStatus == wire.Idle:
		return "", nil
	case s.readOnly, // the session never uses the leader
		s.txnStatus == wire.InTx && b.complete && !s.cycle.hasBind: // the batch only prepares statements or uses existing portals
		return s.batchTextToRecord(class), nil
	case class.Chain && s.txnStatus == wire.InTx && s.txnSettings == settingsChanged && s.mayMoveToEndTxn(b):
		// Once it has committed settings on the follower, the next transaction could not move.
	case canStayOnFollower(class) && !s.wouldExceedSettingsLimit(class) && (class.Sets == "" || b.size <= maxSettingsBytes): // a longer value may not be storable
		return s.batchTextToRecord(class), nil
	case s.txnStatus == wire.Failed || !b.complete && class.Pin == route.PinNone && !class.Locks && !class.Unreplicated && !class.Dynamic:
		return "", nil
	case class.Reason == route.ReasonUnreadable && class.CopyIn && class.Pin == route.PinNone: // a syntax error, which any server will report
		return "", nil
	}
	hadOpenPortal := len(s.portalsClosedFirst()) > 0 // beside that portal, the statement would not wait for the leader's pool
	movable, err := s.canMoveTxn(b)
	if movable && (hadOpenPortal || s.recordedTxn.hasParameters()) {
		writesAfterEnd := class.Ends && s.batchExecutes(b, failsOnFollower)
		if movable = writesAfterEnd || s.reserveLeaderConnWithin(maxWaitToMove); !movable && s.cancelled {
			return "", errCancelled
		}
		s.recordedTxn.incomplete = !movable // a later move must not repeat the statement
	}
	switch {
	case err != nil:
		return "", err
	case movable:
		return "", s.moveTxnToLeader(b)
	case (canStayOnFollower(class) || class.Reason == route.ReasonSetting && class.Pin == route.PinNone) && !s.wouldExceedSettingsLimit(class):
		return s.batchTextToRecord(class), nil
	}
	if err := s.refuseOnFollower(class, s.batchText()); err != nil {
		return "", err
	}
	tr := &s.recordedTxn
	tr.hasHiddenState = tr.hasHiddenState || s.batchExecutes(b, mayLeaveHiddenState)
	return "", nil
}

// mayLeaveHiddenState reports whether running a statement on a follower sets recordedTxn.hasHiddenState.
func mayLeaveHiddenState(class *route.Class) bool {
	return !canStayOnFollower(class) && class.Reason != route.ReasonSetting && !onlyDeallocates(class)
}

// refuseOnFollower returns the error, if any, for a statement in a transaction that cannot leave its follower.
func (s *session) refuseOnFollower(class *route.Class, text string) error {
	if class.Pin != route.PinNone || class.Locks || s.wouldExceedSettingsLimit(class) {
		return errStateOnFollower
	}
	return s.rejectSequenceOrUnloggedRead(class, text)
}

// canStayOnFollower reports whether a statement in a READ ONLY transaction behaves the same on a
// follower as on the leader.
func canStayOnFollower(class *route.Class) bool {
	switch class.Kind {
	case route.Begin, route.BeginReadOnly: // a second BEGIN may change the transaction's characteristics
		return false
	case route.Write:
	default:
		return true
	}
	if class.Pin != route.PinNone || class.Locks || class.Currval || class.Prepared != route.PreparedNone {
		return false
	}
	switch class.Reason {
	case route.ReasonSavepoint, route.ReasonCursor:
		return true
	case route.ReasonSessionState: // a change of settings, perhaps in a function that does more
		return !class.Unreplicated && !class.Dynamic
	case route.ReasonRowLocking: // the leader also rejects row locks in a READ ONLY transaction (ExecCheckXactReadOnly in executor/execMain.c)
		return true
	case route.ReasonSetting:
		return !slices.Contains(objectNameSettings, class.Name)
	}
	return false
}

// objectNameSettings lists the settings whose values name database objects. A follower may not have
// replayed the creation of those objects yet.
var objectNameSettings = []string{
	"role", "session_authorization", "default_text_search_config", "default_tablespace", "temp_tablespaces", "default_table_access_method",
}

// isTxnFullyRecorded reports whether the recorded statements would recreate the transaction and the session's
// settings on the leader, and the session may go there.
func (s *session) isTxnFullyRecorded() bool {
	return !s.readOnly && s.txnSettings != settingsCommitted && !s.recordedTxn.incomplete && len(s.recordedTxn.entries) > 0
}

// canMoveTxn reports whether the transaction can be recreated on the leader. It may query the follower.
func (s *session) canMoveTxn(b *batch) (bool, error) {
	if err := s.closePortals(s.portalsClosedFirst()...); err != nil || !s.isTxnFullyRecorded() {
		return false, err
	}
	if !s.recordedTxn.hasHiddenState {
		if needed, err := s.txnHoldsSnapshot(); !needed || err != nil {
			return err == nil, err
		}
	}
	// Nothing can use the snapshot or the state if the batch begins by ending the transaction.
	text, class, err := s.leadingCommitOrRollback()
	return err == nil && text != nil && class.Reason != route.ReasonSavepoint && s.mayMoveToEndTxn(b), err
}

// mayMoveToEndTxn reports whether a batch that ends its transaction may take it to the leader first. That must
// not commit a setting with another value, nor wait for a connection unless the rest of the batch needs one.
func (s *session) mayMoveToEndTxn(b *batch) bool {
	return !s.recordedTxn.computesSettings && (s.batchExecutes(b, failsOnFollower) || s.reserveLeaderConn())
}

// failsOnFollower reports whether a statement of this class is known to need the leader, or is unknown.
func failsOnFollower(class *route.Class) bool {
	switch class.Reason {
	case route.ReasonUnreadable, route.ReasonDML, route.ReasonUtility, route.ReasonRowLocking:
		return true
	}
	return class.Kind == route.Begin || class.Pin != route.PinNone || class.Locks
}

// txnHoldsSnapshot reports whether the transaction, or one of its cursors or portals, may go on reading
// with a snapshot that the client has used. It may query the follower, but never takes the only snapshot
// of a transaction there.
func (s *session) txnHoldsSnapshot() (bool, error) {
	tr := &s.recordedTxn
	restorable, lost := tr.restorablePortals(s.replacesUnnamedPortal())
	if lost || !tr.mayHaveRead && tr.countReads() == 0 {
		return lost || slices.ContainsFunc(tr.portals, func(p *portal) bool { return p.name != "" && !p.isRestorable() }), nil
	}
	if perStatement, err := s.hasPerStatementSnapshots(); !perStatement || err != nil {
		return true, err
	}
	var cursors string
	err := s.queryBeforeBatch(func() (err error) {
		cursors, err = s.queryValue(buildOpenCursorsQuery(restorable))
		return err
	})
	return cursors != "0", err
}

// buildOpenCursorsQuery returns a query for the number of open cursors other than the given ones, each of
// which is quoted and preceded by a comma.
func buildOpenCursorsQuery(except string) string {
	return "SELECT pg_catalog.count(*) FROM pg_catalog.pg_cursors WHERE name OPERATOR(pg_catalog.<>) ALL (ARRAY['','" + internalQueryName + "'" + except + "])"
}

// errStateOnFollower rejects a statement that would create a lock or session state on a follower,
// in a transaction that cannot move to the leader.
var errStateOnFollower = &wire.Error{
	Code: sqlstate.ReadOnlyTransaction, Message: "cannot acquire a lock or create session state in a read-only transaction that must stay on a follower",
	Hint: "Make this the first statement of the transaction, or begin the transaction without READ ONLY.",
}

// moveTxnToLeader rolls the transaction back on the follower and recreates it on the leader. After
// an error the transaction is failed.
func (s *session) moveTxnToLeader(b *batch) error {
	ranUserCode := s.serverConn == nil || s.serverConn.RanUserCode
	s.rollBackAndReleaseConn()
	err := s.beginTxnOnLeader(b)
	if err != nil {
		s.txnLost, s.txnStatus = true, wire.Failed
	} else if ranUserCode { // the repeated statements may have run it again
		s.serverConn.RanUserCode = true
	}
	return err
}

// rollBackAndReleaseConn rolls back the transaction on its server and releases the connection, if the
// session still holds one.
func (s *session) rollBackAndReleaseConn() {
	if s.rollBackOnServer() {
		s.releaseConn()
	}
}

// rollBackOnServer rolls back the transaction on the session's connection, and reports whether the session still has
// that connection.
func (s *session) rollBackOnServer() bool {
	if s.serverConn == nil {
		return false
	}
	if state, err := s.queryTxnStatus(func() { s.queueSimpleQuery("ROLLBACK") }); err != nil || state != wire.Idle {
		s.discardConn()
		return false
	}
	return true
}

// beginTxnOnLeader acquires a leader connection and recreates the transaction there by running its
// recorded statements. These statements write nothing, so they are retried on another connection if
// the connection is lost or the session's settings cannot be applied.
func (s *session) beginTxnOnLeader(b *batch) error {
	s.txnStatus, s.tracksReads = wire.Idle, true
	if err := s.waitIfWritesPaused(); err != nil {
		return err
	}
	for attempt := 1; ; attempt++ {
		_, err := s.acquireLeaderConnForBatch(b)
		if err == nil {
			err = s.checkForLostWrites()
		}
		if err == nil {
			err = s.rerunRecordedTxn(b)
		}
		if err == nil {
			return nil
		}
		if isSettingsSyncError(err) && s.cycle.resetsConn { // another session's state caused the failure, so this attempt does not count
			attempt--
		}
		s.discardConnAfterFailedBegin()
		if (isSettingsSyncError(err) || isRecoverableConnLoss(err)) && !s.cancelled && attempt < maxLeaderAttempts {
			continue
		}
		if syncErr, ok := errors.AsType[*settingsSyncError](err); ok {
			return syncErr.cause
		}
		if lost, ok := errors.AsType[*connLostError](err); ok {
			clientErr := newConnLossClientError(lost.cause, s.cycle.fatalErr)
			if lost.endsSession {
				clientErr.Severity = "FATAL"
			}
			return clientErr
		}
		return err
	}
}

// discardConnAfterFailedBegin closes the session's server connection, if it has one, after an
// attempt to recreate the transaction on it has failed.
func (s *session) discardConnAfterFailedBegin() {
	if s.serverConn != nil {
		s.clientOut.discard(s.serverConn)
		s.releaseServerWriteBuffer()
		s.discardConn()
	}
	s.txnStatus, s.cycle.resetsConn = wire.Idle, false
}

// rerunRecordedTxn recreates the client's transaction on the session's server connection by running
// the statements recorded for it.
func (s *session) rerunRecordedTxn(b *batch) (err error) {
	tr := &s.recordedTxn
	replaced, snapshot := s.replacesUnnamedPortal(), s.batchTakesSnapshot(&b.class)
	for _, e := range tr.entries {
		switch p := e.portal; {
		case p != nil && p.bound != nil && p.completed && !(replaced && p.name == "" && e.text == readPlaceholder):
			// Recreate a portal that ran to completion. The exception is the unnamed portal of a
			// read, if the current batch replaces that portal anyway.
			err = s.recreateAndExecutePortal(e)
		case e.bound != nil:
			s.txnStatus, err = s.queryTxnStatus(func() { s.queueBoundStatement(internalQueryName, e.bound) })
		case e.text != "" && !(e.text == readPlaceholder && snapshot):
			s.txnStatus, err = s.queryTxnStatus(func() {
				s.prepareToRepeatStatement()
				s.queueQuery(e.text)
			})
		}
		switch {
		case err != nil:
			return err
		case s.cancelled && s.txnStatus != wire.InTx:
			return errCancelled
		case s.txnStatus != wire.InTx:
			return &connLostError{cause: errors.New("could not recreate the transaction")}
		}
	}
	if tr.countReads() == 0 {
		tr.isolation = isolationUnknown // SET TRANSACTION may still change the level
	}
	return nil
}

// prepareToRepeatStatement is called before a recorded statement is queued. The first one is the BEGIN.
func (s *session) prepareToRepeatStatement() {
	s.cycle.repeatsStatement = true
	for _, sql := range s.clearSequenceStateBeforeTxn() {
		s.queueQuery(sql)
	}
}

// queueBoundStatement queues a recorded statement, to run in the given portal.
func (s *session) queueBoundStatement(portal string, b *boundStatement) {
	s.prepareToRepeatStatement()
	s.queueQueryInPortal(portal, b.stmt.bodyForReparse(s.serverConn.DatabaseOID), b.bindTail)
}

// recreateAndExecutePortal recreates a client's portal on the held connection and executes it.
func (s *session) recreateAndExecutePortal(e recordedStatement) (err error) {
	run := func() { s.queueBoundStatement(e.portal.name, e.portal.bound) }
	if e.text == readPlaceholder || e.text == "" { // a repeated read may fail, which must not abort the transaction
		return s.queryBeforeBatch(func() error { return s.queryIgnoringErrors(run) })
	}
	s.txnStatus, err = s.queryTxnStatus(run)
	return err
}

// batchTakesSnapshot reports whether the current batch is a single write that takes a snapshot
// before it executes.
func (s *session) batchTakesSnapshot(class *route.Class) bool {
	return s.cycle.hasBind && class.Kind == route.Write && !class.Multi && class.Reason != route.ReasonUnreadable && parseTakesSnapshot(class)
}
