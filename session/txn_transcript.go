package session

import (
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The proxy records what it needs to recreate a transaction on another server (txn_move.go).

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
	txnLostErr         *wire.Error // error to report for a transaction that was lost or aborted between requests
	unexecutedBinds    *batch      // effects of portals that were bound but not executed, applied at a later Execute
}

// recordedTxn records the statements needed to recreate a transaction on another server. It is kept
// for a transaction that runs on a follower or has not begun on any server yet.
type recordedTxn struct {
	entries    []recordedStatement // the recorded statements in order; the first is the BEGIN
	incomplete bool                // a statement could not be recorded, so the transaction cannot be recreated on the leader
	portals    []*portal
	// the proxy's commands that have restored the session's defaults after the current batch, until that batch is recorded
	restoredDefaults []string

	policy        *placement.Policy // the policy under which the follower was chosen
	tokenAdvanced bool              // a newer token was imported after the follower was chosen

	isolation        isolationKind
	hasSnapshot      bool // a statement that is not recorded as a read has taken a snapshot; see tookSnapshot
	mayHaveSnapshot  bool // a batch may have taken a snapshot on the follower
	mayHaveRead      bool // the client may have seen rows of that snapshot, even in an error
	computesSettings bool // a query has changed a setting beyond the transaction, perhaps to a value that a repeat would not give
	hasHiddenState   bool // a statement meant for the leader has run here, and may have made a local setting or opened a large object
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
	text   string          // the SQL to run again; readPlaceholder for a read; empty if the entry exists only to recreate its portal
	bound  *boundStatement // if set, it is run in place of text, which has parameters
	portal *portal         // the portal that ran the statement, if it is still open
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
	for _, sql := range tr.restoredDefaults { // a repeated reset gives the other connection's default
		if tr.incomplete = tr.incomplete || len(tr.entries) == maxTranscriptEntries; !tr.incomplete {
			tr.entries = append(tr.entries, recordedStatement{text: sql})
		}
	}
	tr.restoredDefaults = nil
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
	case len(tr.entries) == maxTranscriptEntries || len(tr.entries) > 0 && e.bound == nil && !isRecordable(e.text):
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

// hasParameters reports whether a statement was recorded with parameter values. Such a transaction avoids waiting for
// the leader's pool: under row-level security all are of this kind, and one thread may hold more than the pool has room for.
func (tr *recordedTxn) hasParameters() bool {
	return slices.ContainsFunc(tr.entries, func(e recordedStatement) bool { return e.bound != nil })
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
	case class.Kind == route.Empty || class.Kind == route.Own || class.Kind == route.Commit || class.Kind == route.Rollback || len(text) == 0,
		onlyDeallocates(class):
		return ""
	case class.Kind == route.Read && class.Bare: // SHOW takes no snapshot (PlannedStmtRequiresSnapshot in tcop/pquery.c)
		return ""
	case class.Kind == route.Read, class.Reason == route.ReasonCursor:
		return readPlaceholder
	}
	return text
}

// onlyDeallocates reports whether a statement only drops prepared statements. A rollback does not undo that, so
// a move must not repeat it.
func onlyDeallocates(class *route.Class) bool {
	return class.Prepared == route.PreparedEnds || class.Prepared == route.PreparedDeallocate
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
