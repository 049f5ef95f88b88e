package request

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// This file describes the current batch to the transaction's record (txn.Record).

// TxnEntry returns what to record for the batch's Query, or for the snapshot that one of its Parse or Bind messages takes.
// Executed portals have their own entries.
func (r *Request) TxnEntry(class *route.Class) txn.Entry {
	for i := range r.Steps {
		switch st := &r.Steps[i]; {
		case st.Type == wire.Query:
			text, _, _ := wire.CString(r.StepBody(st))
			return txn.EntryFor(class, text)
		case (st.Type == wire.Parse || st.Type == wire.Bind) && st.Stmt != nil:
			if c := r.ClassifyStatement(st.Stmt); txn.ParseMayTakeSnapshot(&c) && route.AnalyzesAtParse(st.Stmt.SQL()) {
				return txn.ReadEntry()
			}
		}
	}
	return txn.Entry{}
}

// FollowerBatch is what must be known of a batch to record it, after its messages have left the client's buffer.
type FollowerBatch struct {
	txn.Batch
	OnlySavepoints bool // a ROLLBACK in its response is a ROLLBACK TO SAVEPOINT
}

// DescribeFollowerBatch returns what recordFollowerBatch needs of a batch that is about to run on a follower.
func (r *Request) DescribeFollowerBatch(b *Batch, entry txn.Entry) FollowerBatch {
	class, tookSnapshot := &b.Class, r.Txn.IsOpen() && r.Txn.Record().TookSnapshot()
	changesTxn := class.Multi || txn.ChangesState(class) || class.Reason == route.ReasonTransaction
	hasQuery := r.HasQuery() // portals are always recorded
	return FollowerBatch{OnlySavepoints: r.endsOnlySavepoints(b), Batch: txn.Batch{
		Entry:            entry,
		Unrecorded:       changesTxn && hasQuery && entry.IsZero() && !txn.OnlyDeallocates(class),
		ChangesModes:     r.Txn.IsOpen() && r.HasBind && !tookSnapshot && r.Executes(b, txn.MayChangeModes),
		ComputesSettings: class.Sets != "" && r.Executes(b, func(c *route.Class) bool { return c.Reason != route.ReasonSetting && txn.MayTakeSnapshot(c) }),
		TakesSnapshot:    !tookSnapshot && txn.MayTakeSnapshot(class) && route.AnalyzesAtParse([]byte(r.FirstText())),
		ReadsAfterEnd:    r.MayReadAfterTxnEnds(b),
		LeavesReader:     r.mayLeaveReader(b),
		Chains:           class.Chain && !class.Multi && r.Txn.Status() == wire.InTx,
		MayUseSavepoints: r.Executes(b, func(c *route.Class) bool {
			return c.Reason == route.ReasonSavepoint || c.Reason == route.ReasonUnreadable
		}),
	}}
}

// endsOnlySavepoints reports whether the batch has savepoint commands, and no other that may end its
// transaction.
func (r *Request) endsOnlySavepoints(b *Batch) (found bool) {
	if !b.Class.Ends && !r.MayRunCommandInPortal() {
		return b.Class.Reason == route.ReasonSavepoint
	}
	for class := range r.ExecutedClasses(b) {
		if class.Kind == route.Rollback || class.Reason == route.ReasonUnreadable {
			return false
		}
		found = found || class.Reason == route.ReasonSavepoint
	}
	return found
}

// mayLeaveReader reports whether the batch may leave a cursor or portal in which a VOLATILE function reads a
// table, with a new snapshot at each call. Such a function can also open a cursor.
//
// Other fetches must not wait for the follower: an open portal can block its replay with a buffer pin.
func (r *Request) mayLeaveReader(b *Batch) bool {
	return b.Class.RunsUserCode() && !b.Class.Footprint.Known && r.Executes(b, func(c *route.Class) bool {
		return c.RunsUserCode() && !c.Footprint.Known && !sqltext.IsRead(c.Kind) && !c.SetsOnly && c.Reason != route.ReasonCursor
	})
}

// MayTakeSnapshot reports whether the batch may take a snapshot that a read will use.
func (r *Request) MayTakeSnapshot(b *Batch) bool {
	switch {
	case r.RunsEarlierReader(b), r.MayRunCommandInPortal():
		return true
	case b.Class.Multi && r.HasBind:
		return r.MayReadRows(b) || slices.ContainsFunc(r.Steps, func(st exchange.Step) bool {
			if st.Type != wire.Parse || st.Stmt == nil {
				return false
			}
			class := r.ClassifyStatement(st.Stmt)
			return txn.MayTakeSnapshot(&class)
		})
	}
	return b.NumStatements > 0 && txn.MayTakeSnapshot(&b.Class)
}

// MayTakeUnusedSnapshot reports whether the batch, or a query that the proxy runs for it, may take a snapshot
// without reading the client's tables.
func (r *Request) MayTakeUnusedSnapshot(b *Batch) bool {
	return r.Executes(b, func(c *route.Class) bool { return c.Releases }) || r.CatalogWithMissingLibraries() != nil || r.mayRestoreWithQuery()
}

// RunsEarlierReader reports whether the batch may run what mayLeaveReader found in an earlier one.
func (r *Request) RunsEarlierReader(b *Batch) bool {
	return r.Txn.Record().PortalsMayRead() && r.HasExecute && (b.Class.Reason == route.ReasonCursor || b.Class.Multi || r.UsesPortalAcrossBatches())
}

// TakesSnapshot reports whether the current batch is a single write that takes a snapshot
// before it executes.
func (r *Request) TakesSnapshot(class *route.Class) bool {
	return r.HasBind && class.Kind == route.Write && !class.Multi && class.Reason != route.ReasonUnreadable && txn.ParseMayTakeSnapshot(class)
}
