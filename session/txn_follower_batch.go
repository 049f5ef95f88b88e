package session

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// followerBatch is what must be known of a batch to record it, after its messages have left the client's buffer.
type followerBatch struct {
	txn.Batch
	onlySavepoints bool // a ROLLBACK in its response is a ROLLBACK TO SAVEPOINT
}

// describeFollowerBatch returns what recordFollowerBatch needs of a batch that is about to run on a follower.
func (s *session) describeFollowerBatch(b *batch, entry txn.Entry) followerBatch {
	class, tookSnapshot := &b.class, s.txn.IsOpen() && s.txn.Record().TookSnapshot()
	changesTxn := class.Multi || txn.ChangesState(class) || class.Reason == route.ReasonTransaction
	hasQuery := s.cycle.HasQuery() // portals are always recorded
	return followerBatch{onlySavepoints: s.batchEndsOnlySavepoints(b), Batch: txn.Batch{
		Entry:            entry,
		Unrecorded:       changesTxn && hasQuery && entry.IsZero() && !txn.OnlyDeallocates(class),
		ChangesModes:     s.txn.IsOpen() && s.cycle.hasBind && !tookSnapshot && s.batchExecutes(b, txn.MayChangeModes),
		ComputesSettings: class.Sets != "" && s.batchExecutes(b, func(c *route.Class) bool { return c.Reason != route.ReasonSetting && txn.MayTakeSnapshot(c) }),
		TakesSnapshot:    !tookSnapshot && txn.MayTakeSnapshot(class) && route.AnalyzesAtParse([]byte(s.batchText())),
		ReadsAfterEnd:    s.batchMayReadAfterTxnEnds(b),
		LeavesReader:     s.batchMayLeaveReader(b),
		Chains:           class.Chain && !class.Multi && s.txn.Status() == wire.InTx,
		MayUseSavepoints: s.batchExecutes(b, func(c *route.Class) bool {
			return c.Reason == route.ReasonSavepoint || c.Reason == route.ReasonUnreadable
		}),
	}}
}

// recordFollowerBatch records a batch that has run, if its transaction is open on a follower.
func (s *session) recordFollowerBatch(done *followerBatch) error {
	c := &s.cycle
	if s.held.Conn == nil || s.held.OnLeader || !s.txn.IsOnServer() {
		return nil
	}
	s.txn.RecordOnFollower(&done.Batch, &txn.Outcome{
		Ended:  c.sawCommit || c.sawRollback && !done.onlySavepoints,
		Failed: c.failed, FailedLate: c.stmtCompleted, FailedAfterSnapshot: c.failedAfterSnapshot,
		Portals: c.portalEvents(),
	}, s.policy.Current)
	record := s.txn.Record()
	// Only this connection can run an EXECUTE again, and knows which of the client's names remain (prepared_sql_names.go).
	if c.hasExecute && s.held.Conn.Statements.Own != nil {
		record.MarkIncomplete()
	}
	names := record.UnknownSettings()
	if len(names) == 0 {
		return nil
	}
	var row, sql string
	var err error
	if s.isTxnFullyRecorded() {
		err = s.queryAfterResponse(func() (err error) {
			row, err = s.queryValue(setting.ValuesQuery(names, true))
			return err
		})
	}
	if row != "" {
		sql = setting.SetLocalQuery(row)
	}
	record.SetValues(sql)
	return err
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
		return c.RunsUserCode() && !c.Footprint.Known && !sqltext.IsRead(c.Kind) && !c.SetsOnly && c.Reason != route.ReasonCursor
	})
}

// bindsCommand reports whether the batch binds a statement other than a query.
func (s *session) bindsCommand() bool {
	return slices.ContainsFunc(s.cycle.Steps, func(st step) bool {
		return st.Type == wire.Bind && st.Stmt != nil && !route.IsQuery(st.Stmt.SQL())
	})
}
