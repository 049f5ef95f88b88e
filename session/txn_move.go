package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/internal/txnsetup"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A transaction that begins READ ONLY runs on a follower. Some statements that it may contain fail
// there, behave differently, or create state that must be on the leader: LISTEN, SET TRANSACTION
// READ WRITE, advisory locks and unknown functions. For such a statement the transaction moves: the
// proxy replays its record (txn.Record) on the leader. Earlier reads
// need not be repeated, because at READ COMMITTED each statement has its own snapshot, and the
// proxy waits until the leader shows everything that the follower showed. The snapshot of a
// REPEATABLE READ transaction or of an open cursor cannot be transferred, so such a transaction
// cannot move once it has read, except to end.
//
// A transaction also moves if a new token or consistency level requires newer data, and the
// follower does not catch up in time. On a follower, the messages up to a Flush form a separate
// batch. The proxy ends that batch with a Sync, which has no effect inside a transaction block, so
// the later messages can still move to the leader.

// maxWaitToMove is how long a transaction waits for a leader connection for a statement that may also run on its
// follower. It outlasts an ordinary queue, and ends a thread's wait for its own connections.
const maxWaitToMove = time.Second

// moveTxnIfNeeded moves a transaction from its follower to the leader if the batch cannot run on
// the follower. It returns the entry to record if the batch succeeds on the follower.
func (s *session) moveTxnIfNeeded(b *request.Batch) (entry txn.Entry, err error) {
	if entry, err = s.moveTxnForStatement(b); err == nil && !s.held.OnLeader {
		err = s.ensureTxnIsFresh(b)
	}
	if err == nil && !s.held.OnLeader && s.txn.IsOpen() && !s.txn.Record().UsedStartTime() && s.isTxnFullyRecorded() && s.req.CallsStartTime(&b.Class) {
		s.txn.Record().RecordStartTimeUse()
	}
	return entry, err
}

// moveTxnForStatement is the part of moveTxnIfNeeded that does not depend on the follower's lag.
func (s *session) moveTxnForStatement(b *request.Batch) (none txn.Entry, err error) {
	if !s.txn.IsOpen() {
		return none, nil
	}
	class, record, entry, failed := &b.Class, s.txn.Record(), s.req.TxnEntry(&b.Class), s.txn.Status() == wire.Failed
	stays := txn.CanStayOnFollower(class) && !s.settings.WouldExceedLimit(class) && !s.req.MayHideSettings(b)
	switch {
	case s.readOnly, // the session never uses the leader
		!failed && b.Complete && !s.req.HasBind: // the batch only prepares statements or uses existing portals
		return entry, nil
	case class.Chain && !failed && s.settings.InTxn == clientsettings.Changed && s.mayMoveToEndTxn(b):
		// Once it has committed settings on the follower, the next transaction could not move.
	case stays && (class.Sets == "" || b.Size <= clientsettings.MaxBytes): // a longer value may not be storable
		return entry, nil
	case failed || !b.Complete && class.Pin == route.PinNone && !class.Locks && !class.Unreplicated && !class.Dynamic:
		return none, nil
	case class.Reason == route.ReasonUnreadable && class.CopyIn && class.Pin == route.PinNone: // a syntax error, which any server will report
		return none, nil
	}
	if entry, stays := s.req.EntryToKeepStartTime(b); stays {
		return entry, nil
	}
	hadOpenPortal := len(s.req.PortalsClosedFirst()) > 0 // beside that portal, the statement would not wait for the leader's pool
	movable, err := s.canMoveTxn(b)
	if movable && (hadOpenPortal || record.HasParameters() || txn.CanStayOnFollower(class) && !stays && !s.settings.WouldExceedLimit(class)) {
		writesAfterEnd := class.Ends && s.req.Executes(b, txn.FailsOnFollower)
		if movable = writesAfterEnd || s.checkout.Reserve(maxWaitToMove); !movable && s.waiter.Cancelled {
			return none, errCancelled
		} else if !movable {
			record.MarkIncomplete() // a later move must not repeat the statement
		}
	}
	switch {
	case err != nil:
		return none, err
	case movable:
		return none, s.moveTxnToLeader(b)
	case (txn.CanStayOnFollower(class) || class.Reason == route.ReasonSetting && class.Pin == route.PinNone) && !s.settings.WouldExceedLimit(class):
		return entry, nil
	}
	if err := s.refuseOnFollower(class, s.req.FirstText()); err != nil {
		return none, err
	}
	if s.req.Executes(b, txn.MayLeaveHiddenState) {
		record.RecordHiddenState()
	}
	return none, nil
}

// refuseOnFollower returns the error, if any, for a statement in a transaction that cannot leave its follower.
func (s *session) refuseOnFollower(class *route.Class, text string) error {
	if class.Pin != route.PinNone || class.Locks || s.settings.WouldExceedLimit(class) {
		return errStateOnFollower
	}
	return s.rejectSequenceOrUnloggedRead(class, text)
}

// isTxnFullyRecorded reports whether the record would recreate the transaction and the session's
// settings on the leader, and the session may go there.
func (s *session) isTxnFullyRecorded() bool {
	return !s.readOnly && s.settings.InTxn != clientsettings.Committed && s.txn.Record().IsComplete()
}

// canMoveTxn reports whether the transaction can be recreated on the leader. It may query the follower.
func (s *session) canMoveTxn(b *request.Batch) (bool, error) {
	if err := txnsetup.ClosePortals(&s.relay, s.req.PortalsClosedFirst()...); err != nil || !s.isTxnFullyRecorded() {
		return false, err
	}
	if can, err := txnsetup.CanContinueElsewhere(&s.relay); can || err != nil {
		return can, err
	}
	// Nothing can use the snapshot or the state if the batch begins by ending the transaction.
	text, class, err := txnsetup.LeadingCommitOrRollback(&s.relay)
	return err == nil && text != nil && class.Reason != route.ReasonSavepoint && s.mayMoveToEndTxn(b), err
}

// mayMoveToEndTxn reports whether a batch that ends its transaction may take it to the leader first. That must
// not commit a setting with another value, nor wait for a connection unless the rest of the batch needs one.
func (s *session) mayMoveToEndTxn(b *request.Batch) bool {
	return !s.txn.Record().ComputesSettings() && (s.req.Executes(b, txn.FailsOnFollower) || s.checkout.Reserve(0))
}

// errStateOnFollower rejects a statement that would create a lock or session state on a follower,
// in a transaction that cannot move to the leader.
var errStateOnFollower = &wire.Error{
	Code: sqlstate.ReadOnlyTransaction, Message: "cannot acquire a lock or create session state in a read-only transaction that must stay on a follower",
	Hint: "Make this the first statement of the transaction, or begin the transaction without READ ONLY.",
}

// moveTxnToLeader rolls the transaction back on the follower and recreates it on the leader. After
// an error the transaction is failed.
func (s *session) moveTxnToLeader(b *request.Batch) error {
	ranUserCode := s.held.Conn == nil || s.held.Conn.RanUserCode
	s.rollBackAndReleaseConn()
	err := s.beginTxnOnLeader(b)
	if err != nil {
		s.txn.Lose(nil)
	} else if ranUserCode { // the repeated statements may have run it again
		s.held.Conn.RanUserCode = true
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
	if s.held.Conn == nil {
		return false
	}
	if state, err := s.relay.QueryTxnStatus(func() { s.req.Query("ROLLBACK", exchange.Step{}) }); err != nil || state != wire.Idle {
		s.discardConn()
		return false
	}
	return true
}

// beginTxnOnLeader acquires a leader connection and recreates the transaction there by replaying its
// record. That writes nothing, so it is retried on another connection if
// the connection is lost or the session's settings cannot be applied.
func (s *session) beginTxnOnLeader(b *request.Batch) error {
	s.txn.StartMove()
	s.token.TracksReads = true
	if err := s.waitIfWritesPaused(); err != nil {
		return err
	}
	for attempt := 1; ; attempt++ {
		_, err := s.acquireLeaderConnForBatch(b)
		if err == nil {
			err = s.checkForLostWrites()
		}
		if err == nil {
			err = txnsetup.Replay(&s.relay, b, s.restartTxnTimeoutSQL)
		}
		if err == nil {
			return nil
		}
		if relay.IsSettingsSyncError(err) && s.req.ResetsConn { // another session's state caused the failure, so this attempt does not count
			attempt--
		}
		s.discardConnAfterFailedBegin()
		if (relay.IsSettingsSyncError(err) || relay.IsRecoverableConnLoss(err)) && !s.waiter.Cancelled && attempt < maxLeaderAttempts {
			continue
		}
		return s.clientErrorForFailedBegin(err)
	}
}

// clientErrorForFailedBegin returns the error for the client after the last attempt to recreate its transaction.
func (s *session) clientErrorForFailedBegin(err error) error {
	if syncErr, ok := errors.AsType[*relay.SettingsSyncError](err); ok {
		return syncErr.Cause
	}
	if lost, ok := errors.AsType[*relay.ConnLostError](err); ok {
		clientErr := newConnLossClientError(lost.Cause, s.req.FatalErr)
		if lost.EndsSession {
			clientErr.Severity = "FATAL"
		}
		return clientErr
	}
	return err
}

// discardConnAfterFailedBegin closes the session's server connection, if it has one, after an
// attempt to recreate the transaction on it has failed.
func (s *session) discardConnAfterFailedBegin() {
	if s.held.Conn != nil {
		s.front.Out.Reset(s.held.Conn)
		s.out.ReleaseBuffer()
		s.discardConn()
	}
	s.txn.StartMove()
	s.req.ResetsConn = false
}

// errUnreplicatedRead rejects a read of a sequence or an unlogged table in a transaction that
// cannot move to the leader. On a follower, a sequence may appear up to 32 values ahead of the
// leader's value, and an unlogged table cannot be read.

var errUnreplicatedRead = &wire.Error{
	Code: sqlstate.FeatureNotSupported, Message: "cannot read a sequence or an unlogged table, or run dynamic SQL, in a transaction that must stay on a follower",
	Detail: "A follower does not have the leader's values. The transaction cannot move to the leader because it has a snapshot or a cursor on the follower.",
	Hint:   "Begin the transaction without READ ONLY or with /* lsnproxy: consistency=leader */, or make this its first query.",
}

// rejectSequenceOrUnloggedRead returns errUnreplicatedRead if the batch may read a sequence or an
// unlogged table.
func (s *session) rejectSequenceOrUnloggedRead(class *route.Class, text string) error {
	switch {
	case class.Reason == route.ReasonDML || class.Reason == route.ReasonUtility: // the follower rejects the statement as a write
		return nil
	case class.Unreplicated || class.Dynamic:
		return errUnreplicatedRead
	case class.Reason != route.ReasonUnknownRelation && class.Unseen == "":
		return nil
	}
	// A relation is missing from the catalog, so ask the follower. Parsing a statement locks every
	// relation that it reads, including through views, so pg_locks shows whether one of them is a
	// sequence. It also takes a snapshot.
	if err := s.ensureTxnIsFresh(request.AnyRead()); err != nil {
		return err
	}
	locks, err := txnsetup.LocksSequence(&s.relay, text)
	if err == nil && locks {
		return errUnreplicatedRead
	}
	return err
}
