package session

import (
	"errors"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/placement"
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
// cannot move once it has read. After a move, now() returns a different value.
//
// A transaction also moves if a new token or consistency level requires newer data, and the
// follower does not catch up in time. On a follower, the messages up to a Flush form a separate
// batch. The proxy ends that batch with a Sync, which has no effect inside a transaction block, so
// the later messages can still move to the leader.

// txnState is the state of the session's current transaction.
type txnState struct {
	txnStatus          byte        // last status sent to the client: idle, in a transaction, or failed
	optimistic         bool        // the client is in a transaction that has not begun on any server yet (txn_optimistic.go)
	ranDDL             bool        // the transaction may have changed the catalog
	ranDDLOrDrop       bool        // the transaction may have changed the catalog or dropped objects
	hasLocalSettings   bool        // the transaction may have local settings, as from SET LOCAL
	changedConstants   bool        // the transaction has changed one of route.ConstantSettings
	createdTempObjects bool        // the transaction may have created temporary objects
	txnLost            bool        // the transaction's connection was lost
	txnLostErr         *wire.Error // error to report for a connection lost between requests
	unexecutedBinds    *batch      // effects of portals that were bound but not executed, applied at a later Execute
}

// recordedTxn records the statements needed to recreate a transaction on another server. It is kept
// for a transaction that runs on a follower or has not begun on any server yet.
type recordedTxn struct {
	entries    []recordedStatement // the recorded statements in order; the first is the BEGIN
	incomplete bool                // a statement could not be recorded, so the transaction cannot be recreated on the leader
	portals    []*portal

	policy        *placement.Policy // the policy under which the follower was chosen
	tokenAdvanced bool              // a newer token was imported after the follower was chosen

	isolation        isolationKind
	hasSnapshot      bool // a statement that is not recorded as a read has taken a snapshot; see tookSnapshot
	mayHaveSnapshot  bool // a batch may have taken a snapshot on the follower
	mayHaveRead      bool // the client may have seen rows of that snapshot, even in an error
	computesSettings bool // a query has changed a setting beyond the transaction, perhaps to a value that a repeat would not give
	portalsMayRead   bool // an open cursor or portal may take a new snapshot whenever it runs

	// The following fields are used only while the transaction has not begun on any server.
	readOnly        bool              // the transaction was begun READ ONLY
	needsServer     bool              // the next statement must begin the transaction on a server
	savepoints      []string          // names of the open savepoints, oldest first
	readsPolicy     *placement.Policy // cached policy for the reads of a transaction that may write
	readsPolicyBase *placement.Policy // the policy that readsPolicy was derived from
}

// isolationKind says how often a transaction takes a snapshot, if that is known.
type isolationKind uint8

const (
	isolationUnknown        isolationKind = iota
	isolationPerStatement                 // each statement takes a snapshot
	isolationPerTransaction               // the first query takes the transaction's only snapshot
)

// recordedStatement is one recorded statement, to be run again if the transaction is recreated on
// another server.
type recordedStatement struct {
	text   string  // the SQL to run again; readPlaceholder for a read; empty if the entry exists only to recreate its portal
	portal *portal // the portal that ran the statement, if it is still open
}

// readPlaceholder is run in place of a transaction's earlier reads when the transaction is
// recreated on another server. It takes a snapshot, as those reads did.
const readPlaceholder = "SELECT 1"

// maxTranscriptEntries limits the number of statements that are recorded for recreating a
// transaction on another server.
const maxTranscriptEntries = 100

// eventualPolicy is the weakest read policy. It is recorded for a transaction that inherits its
// follower unchecked from the previous one, so that any stricter consistency level triggers a check.
var eventualPolicy = &placement.Policy{Level: placement.LevelEventual}

// recordBatch records the given SQL text, unless it is empty, and the batch's use of portals.
func (tr *recordedTxn) recordBatch(s *session, text string) {
	if text != "" {
		tr.appendRecordedStatement(recordedStatement{text: text})
	}
	tr.recordPortals(s)
}

// canRecordStatement reports whether a batch with this SQL text can be recorded: the list of statements must
// not be nearly full, and isRecordable must hold.
func (tr *recordedTxn) canRecordStatement(text string) bool {
	const entriesPerBatch = 3
	return len(tr.entries)+entriesPerBatch <= maxTranscriptEntries && isRecordable(text)
}

// unrecordableText stands for a statement for which isRecordable is false.
const unrecordableText = "$"

// isRecordable reports whether a statement can be run again from its text, which must contain no "$"
// that may be a parameter, and is short enough to store.
func isRecordable(text string) bool { return len(text) <= maxHeldBytes && !strings.Contains(text, "$") }

func (tr *recordedTxn) appendRecordedStatement(e recordedStatement) {
	switch {
	case e.text == readPlaceholder && e.portal == nil && tr.countReads() > 0:
	case len(tr.entries) == maxTranscriptEntries || len(tr.entries) > 0 && !isRecordable(e.text):
		tr.incomplete = true
	default:
		tr.entries = append(tr.entries, e)
	}
}

// countReads returns the number of recorded entries that stand for reads.
func (tr *recordedTxn) countReads() (n int) {
	for i := range tr.entries {
		if tr.entries[i].text == readPlaceholder {
			n++
		}
	}
	return n
}

// tookSnapshot reports whether the transaction has certainly taken a snapshot.
func (tr *recordedTxn) tookSnapshot() bool { return tr.hasSnapshot || tr.countReads() > 0 }

// mayHaveSavepoints reports whether the transaction has run anything but its BEGIN and reads.
func (tr *recordedTxn) mayHaveSavepoints() bool {
	return tr.incomplete || len(tr.entries) > 1+tr.countReads()
}

// batchText returns the SQL text of the current batch's first statement, or the whole string of a
// Query.
func (s *session) batchText() string {
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		var text []byte
		switch {
		case st.typ == wire.Query:
			text, _, _ = wire.CString(s.stepBody(st))
		case (st.typ == wire.Parse || st.typ == wire.Bind) && st.stmt != nil:
			text, _, _ = wire.CString(st.stmt.body)
		default:
			continue
		}
		return string(text)
	}
	return ""
}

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
	case s.readOnly, s.txnStatus == wire.InTx && b.complete && !s.cycle.hasBind: // the batch only prepares statements or uses existing portals
		return s.batchTextToRecord(class), nil
	case class.Chain && s.txnStatus == wire.InTx && s.txnSettings == settingsChanged && s.mayMoveToEndTxn(b):
		// Once it has committed settings on the follower, the next transaction could not move.
	case canStayOnFollower(class) && !s.wouldExceedSettingsLimit(class) && (class.Sets == "" || b.size <= maxSettingsBytes): // a longer value may not be storable
		return s.batchTextToRecord(class), nil
	case s.txnStatus == wire.Failed || !b.complete && class.Pin == route.PinNone && !class.Unreplicated && !class.Dynamic:
		return "", nil
	case class.Reason == route.ReasonUnreadable && class.CopyIn && class.Pin == route.PinNone: // a syntax error, which any server will report
		return "", nil
	}
	movable, err := s.canMoveTxn(b)
	switch {
	case err != nil:
		return "", err
	case movable:
		return "", s.moveTxnToLeader(b)
	case (canStayOnFollower(class) || class.Reason == route.ReasonSetting && class.Pin == route.PinNone) && !s.wouldExceedSettingsLimit(class):
		return s.batchTextToRecord(class), nil
	}
	return "", s.refuseOnFollower(class, s.batchText())
}

// refuseOnFollower returns the error, if any, for a statement in a transaction that cannot leave its follower.
func (s *session) refuseOnFollower(class *route.Class, text string) error {
	if class.Pin != route.PinNone || class.Reason == route.ReasonLocking || s.wouldExceedSettingsLimit(class) {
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
	if class.Pin != route.PinNone || class.Currval || class.Prepared != route.PreparedNone {
		return false
	}
	switch class.Reason {
	case route.ReasonSavepoint, route.ReasonCursor, route.ReasonSessionState: // ReasonSessionState here means transaction-local settings
		return true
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

// batchTextToRecord returns the SQL to record for a batch that stays on the follower, so that the
// transaction can later be recreated on the leader. Executed portals are recorded separately, by
// recordPortals.
func (s *session) batchTextToRecord(class *route.Class) string {
	for i := range s.cycle.steps {
		switch st := &s.cycle.steps[i]; {
		case st.typ == wire.Query:
			text, _, _ := wire.CString(s.stepBody(st))
			return statementTextToRecord(class, string(text))
		case (st.typ == wire.Parse || st.typ == wire.Bind) && st.stmt != nil:
			if c := s.classifyStatement(st.stmt); parseTakesSnapshot(&c) && route.AnalyzesAtParse(st.stmt.text()) {
				return readPlaceholder
			}
		}
	}
	return ""
}

// statementTextToRecord returns the SQL to run in place of a statement when its transaction is recreated
// on another server: readPlaceholder for a read, "" if there is nothing to repeat, and otherwise
// the statement itself.
func statementTextToRecord(class *route.Class, text string) string {
	switch {
	case class.Kind == route.Empty || class.Kind == route.Own || class.Kind == route.Commit || class.Kind == route.Rollback || len(text) == 0:
		return ""
	case class.Kind == route.Read && class.Bare: // SHOW takes no snapshot (PlannedStmtRequiresSnapshot in tcop/pquery.c)
		return ""
	case class.Kind == route.Read, class.Reason == route.ReasonCursor:
		return readPlaceholder
	}
	return text
}

// parseTakesSnapshot reports whether parsing a statement of this class may take a snapshot that the
// transaction must keep. route.AnalyzesAtParse tells whether it does take one.
func parseTakesSnapshot(class *route.Class) bool {
	switch class.Reason {
	case route.ReasonTransaction, route.ReasonSavepoint, route.ReasonSessionState, route.ReasonSetting, route.ReasonUtility, route.ReasonEmpty:
		return false
	}
	return !class.Bare
}

// isTxnFullyRecorded reports whether the recorded statements would recreate the transaction and the session's
// settings on the leader, and the session may go there.
func (s *session) isTxnFullyRecorded() bool {
	return !s.readOnly && s.txnSettings != settingsCommitted && !s.recordedTxn.incomplete && len(s.recordedTxn.entries) > 0
}

// canMoveTxn reports whether the transaction can be recreated on the leader. It may query the follower.
func (s *session) canMoveTxn(b *batch) (bool, error) {
	if !s.isTxnFullyRecorded() {
		return false, nil
	}
	if needed, err := s.txnHoldsSnapshot(); !needed || err != nil {
		return err == nil, err
	}
	// Nothing can use the snapshot if the batch begins by ending the transaction.
	if !s.mayMoveToEndTxn(b) {
		return false, nil
	}
	text, class, err := s.leadingCommitOrRollback()
	return text != nil && class.Reason != route.ReasonSavepoint, err
}

// mayMoveToEndTxn reports whether a batch that ends its transaction may take it to the leader first. That must
// not commit a setting with another value, nor wait for a connection unless the rest of the batch needs one.
func (s *session) mayMoveToEndTxn(b *batch) bool {
	return !s.recordedTxn.computesSettings && (s.hasLeaderConnForRead() || s.batchExecutes(b, failsOnFollower))
}

// failsOnFollower reports whether a statement of this class is known to need the leader, or is unknown.
func failsOnFollower(class *route.Class) bool {
	switch class.Reason {
	case route.ReasonUnreadable, route.ReasonDML, route.ReasonUtility, route.ReasonLocking, route.ReasonRowLocking:
		return true
	}
	return class.Kind == route.Begin || class.Pin != route.PinNone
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
	Hint: "Make this the first statement of the transaction, close open cursors first, or begin the transaction without READ ONLY.",
}

// moveTxnToLeader rolls the transaction back on the follower and recreates it on the leader. After
// an error the transaction is failed.
func (s *session) moveTxnToLeader(b *batch) error {
	s.rollBackAndReleaseConn()
	err := s.beginTxnOnLeader(b)
	if err != nil {
		s.txnLost, s.txnStatus = true, wire.Failed
	}
	return err
}

// rollBackAndReleaseConn rolls back the transaction on its server and releases the connection, if the
// session still holds one.
func (s *session) rollBackAndReleaseConn() {
	if s.serverConn == nil {
		return
	}
	if state, err := s.queryTxnStatus(func() { s.queueSimpleQuery("ROLLBACK") }); err != nil || state != wire.Idle {
		s.discardConn()
	} else {
		s.releaseConn()
	}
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
		case p != nil && p.stmt != nil && p.completed && !(replaced && p.name == "" && e.text == readPlaceholder):
			// Recreate a portal that ran to completion. The exception is the unnamed portal of a
			// read, if the current batch replaces that portal anyway.
			err = s.recreateAndExecutePortal(e)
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

// recreateAndExecutePortal recreates a client's portal on the held connection and executes it.
func (s *session) recreateAndExecutePortal(e recordedStatement) (err error) {
	run := func() {
		s.prepareToRepeatStatement()
		s.queueQueryInPortal(e.portal.name, e.portal.stmt.bodyForReparse(s.serverConn.DatabaseOID), e.portal.bindTail)
	}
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
