package session

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A transaction that begins READ ONLY runs on a follower. Much that it may hold is
// refused there, means something else, or leaves something that has to be on the
// leader: LISTEN, SET TRANSACTION READ WRITE, advisory locks, functions that are
// not known. When such a statement comes, the transaction is begun anew on the
// leader, up to where it is. What it has read there is not read again: at READ
// COMMITTED every statement has a snapshot of its own, and the leader's is made to
// cover the follower's. Under REPEATABLE READ it has one snapshot, which the leader
// cannot take up, and an open cursor has one; so such a transaction cannot move once
// it has read. What begins anew tells another now().
//
// A transaction moves likewise when a statement asks for more than the follower was chosen for,
// by a token or a level, and the follower does not get there in time (catchUpOrMoveTxn). What a client
// sends up to a Flush is a batch of its own there, ended by a Sync of ours, which changes
// nothing in a transaction: so what comes behind can be taken to the leader.

// txnState is what the session knows of its present transaction.
type txnState struct {
	txnStatus          byte        // as the client was last told: idle, in a transaction, failed
	optimistic         bool        // it has not begun on any server (optimistic.go)
	ranDDL             bool        // it may have changed definitions
	ranDDLOrDrop       bool        // or taken some away
	hasLocalSettings   bool        // it may have settings of its own
	createdTempObjects bool        // it may have created temporary objects
	txnLost            bool        // its connection was lost
	txnLostErr         *wire.Error // what to tell of a connection that was lost between requests
	unexecutedBinds    *batch      // what portals that were left to be executed in a later batch may be of: what counts only when they are executed
}

// transcript is what has brought a transaction on a follower to where it is.
type transcript struct {
	entries    []transcriptEntry // of statements; first the one that has begun it
	incomplete bool              // they are not all there
	portals    []*portal

	policy        *placement.Policy // that the follower was chosen by
	tokenAdvanced bool              // it may lack what a token stands for that was brought since

	isolation isolationKind

	// Of an optimistic transaction:
	readOnly        bool              // it was begun READ ONLY
	needsServer     bool              // its next statement begins it on a server
	savepoints      []string          // oldest first
	readsPolicy     *placement.Policy // see policyForReads
	readsPolicyBase *placement.Policy // what readsPolicy was derived from
}

// isolationKind is what is known of a transaction's isolation level.
type isolationKind uint8

const (
	isolationUnknown        isolationKind = iota
	isolationPerStatement                 // each statement takes a snapshot
	isolationPerTransaction               // the first query takes the only one
)

// transcriptEntry is one of them.
type transcriptEntry struct {
	text   string  // readPlaceholder, if it has only read; empty if not even that
	portal *portal // that it was run by, if it is still there
}

// readPlaceholder stands in the transcript for all that was read and shown.
const readPlaceholder = "SELECT 1"

// maxTranscriptEntries is how long it may become.
const maxTranscriptEntries = 100

// eventualPolicy is what a transaction was asked for that follows another at once.
var eventualPolicy = &placement.Policy{Level: placement.LevelEventual}

// recordInTranscript adds what a batch has done in a transaction on a follower, if it was run
// without an error.
func (s *session) recordInTranscript(entryText string) {
	tr := &s.transcript
	if s.serverConn == nil || s.onLeader || s.cycle.failed || s.txnStatus != wire.InTx {
		return
	}
	if s.cycle.class.Chain { // with the characteristics of the one before
		*tr = transcript{entries: []transcriptEntry{{text: tr.entries[0].text}}, policy: eventualPolicy}
		return
	}
	tr.recordBatch(s, entryText)
}

// recordBatch records text, if any, and what the batch has done with portals.
func (tr *transcript) recordBatch(s *session, text string) {
	if text != "" {
		tr.addEntry(transcriptEntry{text: text})
	}
	tr.recordPortals(s)
}

// hasRoom reports whether a batch with this text can be recorded.
func (tr *transcript) hasRoom(text string) bool {
	const entriesPerBatch = 3
	return len(tr.entries)+entriesPerBatch <= maxTranscriptEntries && !strings.Contains(text, "$")
}

func (tr *transcript) addEntry(e transcriptEntry) {
	switch {
	case e.text == readPlaceholder && e.portal == nil && tr.countReads() > 0:
	case len(tr.entries) == maxTranscriptEntries || len(tr.entries) > 0 && strings.Contains(e.text, "$"): // it may have parameters
		tr.incomplete = true
	default:
		tr.entries = append(tr.entries, e)
	}
}

// countReads counts what stands there for reads.
func (tr *transcript) countReads() (n int) {
	for i := range tr.entries {
		if tr.entries[i].text == readPlaceholder {
			n++
		}
	}
	return n
}

// batchText returns the statement that a batch of one statement runs.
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

// moveTxnIfNeeded looks whether a batch may run on the follower that the transaction
// is on, and if not takes the transaction to the leader. What it returns is to be
// recorded if all goes well.
func (s *session) moveTxnIfNeeded(b *batch) (entryText string, err error) {
	class := &b.class
	if s.needsFresherData(class) {
		if err := s.catchUpOrMoveTxn(b); err != nil || s.onLeader {
			return "", err
		}
	} else if s.policy.Level == placement.LevelAuto && s.txnStatus == wire.InTx && s.cycle.hasBind && readsRows(class) {
		if err := s.enforceAutoLevelInTxn(b); err != nil || s.onLeader {
			return "", err
		}
	}
	switch {
	case s.txnStatus == wire.Idle:
		return "", nil
	case s.txnStatus == wire.InTx && b.complete && !s.cycle.hasBind: // portals that are there, or are not; and nothing is run that is only prepared
		return s.batchTranscriptText(class), nil
	case canStayOnFollower(class):
		return s.batchTranscriptText(class), nil
	case s.txnStatus == wire.Failed || !b.complete && class.Pin == route.PinNone && !class.Unreplicated && !class.Dynamic:
		return "", nil
	case class.Reason == route.ReasonUnreadable && class.CopyIn && class.Pin == route.PinNone: // no server can read it
		return "", nil
	}
	movable, err := s.canMoveTxn()
	switch {
	case err != nil:
		return "", err
	case movable:
		return "", s.moveTxnToLeader(b)
	case class.Pin != route.PinNone || class.Reason == route.ReasonLocking:
		return "", errStateOnFollower
	}
	return "", s.rejectUnreplicatedRead(class)
}

// needsFresherData reports whether a batch is to show, in a transaction on a follower, what that may
// miss: because of a token or a level that has come since it was chosen.
func (s *session) needsFresherData(class *route.Class) bool {
	tr := &s.transcript
	if s.policy == tr.policy && !tr.tokenAdvanced || s.txnStatus != wire.InTx || tr.policy == nil { // nearly always; the server may have begun one by itself
		return false
	}
	return readsRows(class) && (tr.tokenAdvanced && s.policy.Remembers() || s.policy.Exceeds(tr.policy))
}

// readsRows reports whether a statement is a query or opens a cursor.
func readsRows(class *route.Class) bool {
	return !class.Bare && (class.Kind == route.Read || class.Opens)
}

// enforceAutoLevelInTxn holds each snapshot of a transaction on a follower to level auto. If the follower lacks
// a commit, the transaction moves to the leader, or waits if it cannot move.
func (s *session) enforceAutoLevelInTxn(b *batch) error {
	tr := &s.transcript
	if tr.countReads() > 0 || len(tr.portals) > 0 {
		if perStatement, err := s.hasPerStatementSnapshots(); err != nil || !perStatement {
			return err
		}
		s.setReadFootprint(b)
		defer s.clearReadFootprint()
	}
	isCurrent := func() (bool, error) {
		r, err := s.placeRead(^(1 << uint(s.serverConn.Node)), false)
		return err == nil && (r.why == placement.WhyStale || !r.onLeader && s.isReplayConfirmed()), err
	}
	if current, err := isCurrent(); current || err != nil {
		return err
	}
	if movable, err := s.canMoveTxn(); err != nil {
		return err
	} else if movable {
		return s.moveTxnToLeader(b)
	}
	savedPolicy, longWait := s.policy, *s.policy
	longWait.Waits[longWait.Level] = placement.LevelWait{Set: true, Time: s.srv.options().LeaderWait}
	s.policy = &longWait
	defer func() { s.policy = savedPolicy }()
	if current, err := isCurrent(); current || err != nil {
		return err
	}
	return errSnapshotOnFollower
}

// catchUpOrMoveTxn sees to it that the transaction shows what is asked of it: on its follower, if
// that has got there or does so in time, and otherwise on the leader.
func (s *session) catchUpOrMoveTxn(b *batch) error {
	tr, conn := &s.transcript, s.serverConn
	known := s.tokenState.PendingNode() != conn.Node || s.tokenState.PendingAt() >= conn.Opened || s.completeToken(time.Now().Add(s.policy.Budget())) // as for assure
	r, err := s.placeRead(^(1 << uint(conn.Node)), false)
	if err != nil || r.why == placement.WhyStale {
		return err
	}
	noSnapshot := tr.countReads() == 0 && len(tr.portals) == 0 // it has no snapshot yet
	canStay := known && !r.onLeader && s.isReplayConfirmed()
	if canStay && !noSnapshot {
		if canStay, err = s.hasPerStatementSnapshots(); err != nil {
			return err
		}
	}
	if canStay {
		if noSnapshot {
			both := s.policy.Join(tr.policy)
			tr.policy = &both
		}
		tr.tokenAdvanced = tr.tokenAdvanced && !s.policy.Remembers()
		s.tracksReads = s.tracksReads || s.shouldTrackRead(r)
		return nil
	}
	movable, err := s.canMoveTxn()
	switch {
	case err != nil:
		return err
	case !movable:
		return errSnapshotOnFollower
	}
	return s.moveTxnToLeader(b)
}

// hasPerStatementSnapshots reports whether each statement of the transaction has a snapshot of its own. The
// transaction must have run a query, after which its level cannot change.
func (s *session) hasPerStatementSnapshots() (bool, error) {
	tr := &s.transcript
	if tr.isolation != isolationUnknown {
		return tr.isolation == isolationPerStatement, nil
	}
	var level string
	err := s.queryBeforeBatch(func() (err error) {
		level, err = s.queryValue("SHOW transaction_isolation")
		return err
	})
	if takesSnapshotPerStatement(level) {
		tr.isolation = isolationPerStatement
	} else if level != "" {
		tr.isolation = isolationPerTransaction
	}
	return tr.isolation == isolationPerStatement, err
}

// errSnapshotOnFollower refuses what a transaction cannot show any more.
var errSnapshotOnFollower = &wire.Error{
	Code: sqlstate.ActiveTransaction, Message: "this transaction cannot show what its token or level asks for by now",
	Detail: "It is on a follower, and keeps a snapshot of that or has done too much to begin anew on the leader.",
	Hint:   "Bring the token or choose the level with BEGIN, or before the first query; or begin the transaction without READ ONLY.",
}

// canStayOnFollower reports whether a statement in a transaction is the same on a follower as on
// the leader.
func canStayOnFollower(class *route.Class) bool {
	switch class.Kind {
	case route.Begin, route.BeginReadOnly: // in a transaction they may give it other characteristics
		return false
	case route.Write:
	default:
		return true
	}
	if class.Pin != route.PinNone || class.Currval || class.Prepared != route.PreparedNone {
		return false
	}
	switch class.Reason {
	case route.ReasonSavepoint, route.ReasonCursor, route.ReasonSessionState: // the last, settings of the transaction
		return true
	case route.ReasonRowLocking: // refused since the transaction is READ ONLY (ExecCheckXactReadOnly in executor/execMain.c)
		return true
	case route.ReasonSetting:
		return !slices.Contains(objectNameSettings, class.Name)
	}
	return false
}

// objectNameSettings are those whose values name what the leader may have and the follower
// not yet.
var objectNameSettings = []string{
	"role", "session_authorization", "default_text_search_config", "default_tablespace", "temp_tablespaces", "default_table_access_method",
}

// batchTranscriptText returns what is to be recorded for a batch that stays, but for what its
// portals do.
func (s *session) batchTranscriptText(class *route.Class) string {
	for i := range s.cycle.steps {
		switch st := &s.cycle.steps[i]; {
		case st.typ == wire.Query && i == 0:
			return transcriptText(class, s.batchText())
		case st.typ == wire.Query:
			return readPlaceholder
		case (st.typ == wire.Parse || st.typ == wire.Bind) && st.stmt != nil:
			if c := s.classifyStatement(st.stmt); parseTakesSnapshot(&c) {
				return readPlaceholder
			}
		}
	}
	return ""
}

// transcriptText returns what is to be recorded for a statement that stays.
func transcriptText(class *route.Class, text string) string {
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

// parseTakesSnapshot reports whether it takes a snapshot to prepare a statement (analyze_requires_snapshot
// in parser/analyze.c).
func parseTakesSnapshot(class *route.Class) bool {
	switch class.Reason {
	case route.ReasonTransaction, route.ReasonSavepoint, route.ReasonSessionState, route.ReasonSetting, route.ReasonUtility, route.ReasonEmpty:
		return false
	}
	return !class.Bare
}

// canMoveTxn reports whether the transaction can be begun anew on the leader.
func (s *session) canMoveTxn() (bool, error) {
	tr := &s.transcript
	restorable, lost := tr.restorablePortals(s.replacesUnnamedPortal())
	switch {
	case tr.incomplete || len(tr.entries) == 0 || lost:
		return false, nil
	case tr.countReads() == 0 && len(tr.portals) == 0:
		return true, nil
	}
	var found string
	err := s.queryBeforeBatch(func() (err error) {
		found, err = s.queryValue("SELECT pg_catalog.concat(pg_catalog.current_setting('transaction_isolation'), (SELECT pg_catalog.count(*)" +
			" FROM pg_catalog.pg_cursors WHERE name OPERATOR(pg_catalog.<>) ALL (ARRAY['','" + internalQueryName + "'" + restorable + "])))")
		return err
	})
	level, movable := strings.CutSuffix(found, "0")
	return movable && (tr.countReads() == 0 || takesSnapshotPerStatement(level)), err
}

// errStateOnFollower refuses what must not be left on a follower.
var errStateOnFollower = &wire.Error{
	Code: sqlstate.ReadOnlyTransaction, Message: "cannot leave a lock or anything of the session behind in a read-only transaction that has read from a snapshot of a follower",
	Hint: "Make this the first statement of the transaction, close its cursors, or begin it without READ ONLY.",
}

// moveTxnToLeader leaves the follower and begins the transaction on the leader.
func (s *session) moveTxnToLeader(b *batch) error {
	s.endTxnOnFollower()
	err := s.beginTxnOnLeader(b)
	if err != nil {
		s.txnLost, s.txnStatus = true, wire.Failed
	}
	return err
}

// endTxnOnFollower ends a transaction that has only read on a follower, unless the connection
// is gone already.
func (s *session) endTxnOnFollower() {
	if s.serverConn == nil {
		return
	}
	if state, err := s.queryTxnStatus(func() { s.queueSimpleQuery("ROLLBACK") }); err != nil || state != wire.Idle {
		s.discardConn()
	} else {
		s.releaseConn()
	}
}

// beginTxnOnLeader runs the transcript on the leader. That writes nothing, so it is repeated on another
// connection if one is lost or does not take the session's settings.
func (s *session) beginTxnOnLeader(b *batch) error {
	s.txnStatus, s.tracksReads = wire.Idle, true
	for attempt := 1; ; attempt++ {
		_, err := s.holdLeaderConn(b)
		if err == nil {
			err = s.checkForLostWrites()
		}
		if err == nil {
			err = s.runTranscript(b)
		}
		if err == nil {
			return nil
		}
		if isSettingsSyncError(err) && s.cycle.resetsConn { // another session is to blame, and a new connection needs no reset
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
			clientErr := connLossError(lost.cause, s.cycle.fatalErr)
			if lost.endsSession {
				clientErr.Severity = "FATAL"
			}
			return clientErr
		}
		return err
	}
}

// discardConnAfterFailedBegin closes the connection, if any, on which the transcript could not be run.
func (s *session) discardConnAfterFailedBegin() {
	if s.serverConn != nil {
		s.clientOut.discard(s.serverConn)
		s.releaseServerOut()
		s.discardConn()
	}
	s.txnStatus, s.cycle.resetsConn = wire.Idle, false
}

// runTranscript brings a new transaction on the held connection to where the client's is.
func (s *session) runTranscript(b *batch) (err error) {
	tr := &s.transcript
	replaced, snapshot := s.replacesUnnamedPortal(), s.batchTakesSnapshot(&b.class)
	for _, e := range tr.entries {
		switch p := e.portal; {
		case p != nil && p.stmt != nil && p.completed && !(replaced && p.name == "" && e.text == readPlaceholder): // a command costs no more by its portal
			err = s.rerunPortalEntry(e)
		case e.text != "" && !(e.text == readPlaceholder && snapshot):
			s.txnStatus, err = s.queryTxnStatus(func() { s.queueQuery(e.text) })
		}
		switch {
		case err != nil:
			return err
		case s.cancelled && s.txnStatus != wire.InTx:
			return errCancelled
		case s.txnStatus != wire.InTx:
			return &connLostError{cause: errors.New("the transaction could not be begun again")}
		}
	}
	if tr.countReads() == 0 {
		tr.isolation = isolationUnknown // SET TRANSACTION may still change it
	}
	return nil
}

// rerunPortalEntry runs on the leader what a portal of the client's has run.
func (s *session) rerunPortalEntry(e transcriptEntry) (err error) {
	run := func() { s.queuePortalQuery(e.portal.name, e.portal.stmt.body, e.portal.bindTail) }
	if e.text == readPlaceholder || e.text == "" { // it may fail now
		return s.queryBeforeBatch(func() error { return s.queryIgnoringErrors(run) })
	}
	s.txnStatus, err = s.queryTxnStatus(run)
	return err
}

// batchTakesSnapshot reports whether the gathered batch is a statement that takes a snapshot
// before anything is run.
func (s *session) batchTakesSnapshot(class *route.Class) bool {
	return s.cycle.hasBind && class.Kind == route.Write && !class.Multi && class.Reason != route.ReasonUnreadable && parseTakesSnapshot(class)
}
