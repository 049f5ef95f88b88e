package session

import (
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// After each batch on a follower, the record of the transaction (recordedTxn) must describe the transaction
// that is open now. That may be another one than before the batch. A record that may be wrong is marked
// incomplete, and its transaction stays on the follower.

// followerBatch is what must be known of a batch to record it, after its messages have been sent.
type followerBatch struct {
	entryText        string // the SQL to record, if any
	unrecorded       bool   // it may change the transaction in a way that will not be recorded
	changesModes     bool   // it binds a statement that may change the isolation level or the access mode
	computesSettings bool   // see recordedTxn.computesSettings
	takesSnapshot    bool   // its first statement takes a snapshot, unless it fails at once
	onlySavepoints   bool   // a ROLLBACK in its response is a ROLLBACK TO SAVEPOINT
	readsAfterEnd    bool   // it may end the transaction, and then take a snapshot
	leavesReader     bool   // see recordedTxn.portalsMayRead
}

// describeFollowerBatch returns what recordFollowerBatch needs of a batch that is about to run on a follower.
func (s *session) describeFollowerBatch(b *batch, entryText string) followerBatch {
	class := &b.class
	changesTxn := class.Multi || changesTxnState(class) || class.Reason == route.ReasonTransaction
	hasQuery := slices.ContainsFunc(s.cycle.steps, func(st step) bool { return st.typ == wire.Query }) // portals are always recorded
	return followerBatch{
		entryText:        entryText,
		unrecorded:       changesTxn && hasQuery && entryText == "" && !onlyDeallocates(class),
		changesModes:     s.txnStatus != wire.Idle && s.cycle.hasBind && !s.recordedTxn.tookSnapshot() && s.batchExecutes(b, mayChangeTxnModes),
		computesSettings: class.Sets != "" && s.batchExecutes(b, func(c *route.Class) bool { return c.Reason != route.ReasonSetting && mayTakeSnapshot(c) }),
		takesSnapshot:    !s.recordedTxn.tookSnapshot() && mayTakeSnapshot(class) && route.AnalyzesAtParse([]byte(s.batchText())),
		onlySavepoints:   s.batchEndsOnlySavepoints(b),
		readsAfterEnd:    s.batchMayReadAfterTxnEnds(b),
		leavesReader:     s.batchMayLeaveReader(b),
	}
}

// mayChangeTxnModes reports whether a statement may be SET TRANSACTION or a second BEGIN.
func mayChangeTxnModes(class *route.Class) bool {
	return class.Reason == route.ReasonUnreadable || class.Reason == route.ReasonTransaction && class.Kind != route.Commit && class.Kind != route.Rollback
}

// recordFollowerBatch records a batch that has run, if its transaction is open on a follower. Only the
// command tags show whether the batch began another transaction.
func (s *session) recordFollowerBatch(done followerBatch) {
	tr, c := &s.recordedTxn, &s.cycle
	if s.serverConn == nil || s.onLeader || s.txnStatus == wire.Idle {
		return
	}
	if done.changesModes && len(tr.entries) > 0 { // AND CHAIN would inherit modes that the BEGIN does not have
		tr.entries[0].text, tr.incomplete = "", true
	}
	switch ended := c.sawCommit || c.sawRollback && !done.onlySavepoints; {
	case ended && c.class.Chain && !c.class.Multi && len(tr.entries) > 0 && tr.entries[0].text != "": // the characteristics are inherited
		*tr = recordedTxn{entries: []recordedStatement{{text: tr.entries[0].text}}, policy: eventualPolicy}
	case ended: // the new transaction's BEGIN is not known
		*tr = recordedTxn{entries: []recordedStatement{{}}, incomplete: true, policy: eventualPolicy}
		if done.readsAfterEnd { // the follower was checked for that
			tr.policy, tr.mayHaveSnapshot = s.policy, true
		}
	case c.failed || s.txnStatus != wire.InTx: // statements before the error may have made a savepoint
		tr.incomplete = tr.incomplete || c.stmtCompleted && c.class.Multi
		tr.hasSnapshot = tr.hasSnapshot || done.takesSnapshot && c.failedAfterSnapshot
	default:
		tr.recordBatch(s, done.entryText)
		tr.incomplete, tr.hasSnapshot = tr.incomplete || done.unrecorded, tr.hasSnapshot || done.takesSnapshot
	}
	// Only this connection can run an EXECUTE again, and knows which of the client's names remain (prepared_sql_names.go).
	tr.incomplete = tr.incomplete || c.hasExecute && s.serverConn.Statements.Own != nil
	tr.portalsMayRead, tr.computesSettings = tr.portalsMayRead || done.leavesReader, tr.computesSettings || done.computesSettings
}

// followsSnapshot reports whether a query that fails with this SQLSTATE has taken its snapshot. It has not if
// the error may come from decoding the message or from the grammar.
func followsSnapshot(code string) bool {
	switch code {
	case sqlstate.ReadOnlyTransaction, sqlstate.InsufficientPrivilege, sqlstate.UndefinedFunction, sqlstate.UndefinedTable,
		sqlstate.UndefinedObject, sqlstate.LockNotAvailable, sqlstate.QueryCanceled,
		"21000", "22003", "22007", "22008", "22012", "22P02", // more than one row; invalid numbers, times and other values
		"3F000", "42702", "42703", "42804": // an unknown schema; an ambiguous or unknown column; mismatched types
		return true
	}
	return strings.HasPrefix(code, "P0") // PL/pgSQL
}

// batchEndsOnlySavepoints reports whether the batch has savepoint commands, and no other that may end its
// transaction.
func (s *session) batchEndsOnlySavepoints(b *batch) (found bool) {
	if !b.class.Ends && !s.mayRunCommandInPortal() {
		return b.class.Reason == route.ReasonSavepoint
	}
	for class := range s.executedClasses(b) {
		if class.Kind == route.Rollback || class.Reason == route.ReasonUnreadable {
			return false
		}
		found = found || class.Reason == route.ReasonSavepoint
	}
	return found
}

// batchMayLeaveReader reports whether the batch may leave a cursor or portal in which a VOLATILE function reads a
// table, with a new snapshot at each call. Such a function can also open a cursor.
//
// Other fetches must not wait for the follower: an open portal can block its replay with a buffer pin.
func (s *session) batchMayLeaveReader(b *batch) bool {
	return b.class.RunsUserCode() && !b.class.Footprint.Known && s.batchExecutes(b, func(c *route.Class) bool {
		return c.RunsUserCode() && !c.Footprint.Known && !isReadKind(c.Kind) && !c.SetsOnly && c.Reason != route.ReasonCursor
	})
}

// leavesCommandInPortal reports whether the finished batch may have bound, but not executed, a statement other than
// a query. A query takes its snapshot at Bind, and cannot end the transaction.
func (s *session) leavesCommandInPortal() bool {
	return s.cycle.unexecutedPortals > 0 && slices.ContainsFunc(s.cycle.steps, func(st step) bool {
		return st.typ == wire.Bind && st.stmt != nil && !route.IsQuery(st.stmt.text())
	})
}
