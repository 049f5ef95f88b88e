package route

import "strings"

// Join combines the classifications of two statements that run one after the other, in one query
// string or one batch. The result is classified as a write, and has the side effects of both.
// Fields that describe a single statement, such as Name, are cleared.
func Join(a, b Class) Class {
	both := Class{
		Kind: Write, Reason: ReasonMultiple, Multi: true, At: b.At,

		Pin:      a.Pin | b.Pin,
		Frees:    a.Frees | b.Frees,
		CopyIn:   a.CopyIn || b.CopyIn,
		Opens:    a.Opens || b.Opens,
		Chain:    a.Chain || b.Chain,
		Schema:   a.Schema || b.Schema,
		Drop:     a.Drop || b.Drop,
		Native:   a.Native || b.Native,
		Local:    a.Local || b.Local,
		Copies:   a.Copies || b.Copies,
		Defaults: a.Defaults || b.Defaults,
		Signals:  a.Signals || b.Signals,
		Currval:  a.Currval || b.Currval,
		Timed:    a.Timed || b.Timed,
		Nextval:  a.Nextval || b.Nextval,
		Locks:    a.Locks || b.Locks,

		UserCode:     a.RunsUserCode() || b.RunsUserCode(),
		Lasting:      a.Lasting || b.Lasting,
		Dynamic:      a.Dynamic || b.Dynamic,
		Temporary:    a.Temporary || b.Temporary,
		Unreplicated: a.Unreplicated || b.Unreplicated,
		Constants:    a.Constants || b.Constants,
		Ends:         a.MayEndTransaction() || b.MayEndTransaction(),
		Begins:       b.LeavesTransactionOpen() || a.LeavesTransactionOpen() && (b.Chain || b.Kind != Commit && b.Kind != Rollback),

		ReadsModes:       a.ReadsModes || b.ReadsModes,
		ExportsSnapshot:  a.ExportsSnapshot || b.ExportsSnapshot,
		SetsComputedName: a.SetsComputedName || b.SetsComputedName,
		Resets:           unionOfResets(a.Resets, b.Resets),

		// These flags are set in the result only if both statements have them.
		Bare:     a.Bare && b.Bare,
		Listen:   a.Listen && b.Listen,
		Releases: a.Releases && b.Releases,

		Footprint: a.Footprint.Union(b.Footprint),

		ScopedPin:  (a.ScopedPin | b.ScopedPin) &^ (a.unscopedPins() | b.unscopedPins()),
		PinSchemas: Union(a.PinSchemas, b.PinSchemas),

		Reset:   max(a.Reset, b.Reset),
		Sets:    Union(Union(a.Sets, a.Made()), Union(b.Sets, b.Made())),
		Reads:   Union(a.Reads, b.Reads),
		Owns:    a.Owns,
		Unseen:  joinUnloadedNames(a.Unseen, b.Unseen),
		Empties: a.Empties,
	}
	// a Bind has the same proxy variable assignments as its Parse, so do not append them twice
	if !strings.HasSuffix(a.Owns, b.Owns) {
		both.Owns += b.Owns
	}
	if a.Empties == "" {
		both.Empties = b.Empties
	}
	if a.Prepared != PreparedNone || b.Prepared != PreparedNone { // the other statement may use prepared statements too
		both.Prepared = PreparedAny
	}
	if a.Multi {
		both.At = a.At
	}
	if a.Reset >= ResetDeallocate && b.Reset >= ResetDeallocate {
		both.Reset = max(both.Reset, ResetDeallocateAll)
	}
	both.limitSettings()
	return both
}

// joinCost returns the cost of Join(a, b) in copied bytes.
func joinCost(a, b *Class) int {
	cost := mergeCost(a.Sets, b.Sets) + mergeCost(a.Sets, b.Made()) + mergeCost(a.Reads, b.Reads) + mergeCost(a.PinSchemas, b.PinSchemas)
	cost += mergeCost(a.Resets, b.Resets)
	if b.Owns != "" {
		cost += len(a.Owns)
	}
	return cost
}

// Running returns the classification of a statement that executes another one, as EXECUTE does. The
// receiver describes the outer statement. The result keeps its kind, reason and name, and has the
// side effects of both statements.
func (c Class) Running(other Class) Class {
	both := Join(c, other)
	both.Kind, both.Reason, both.At = c.Kind, c.Reason, c.At
	both.Name, both.Local, both.Prepared = c.Name, c.Local, c.Prepared
	return both
}
