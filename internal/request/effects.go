package request

import (
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/held"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
)

// This file records the session state that a batch has created or removed.

// CompleteParse records the statement of a successful Parse in the session.
func (r *Request) CompleteParse(st *exchange.Step) {
	st.ResponseDiscarded = false
	if st.Applied { // an earlier attempt to run the batch has already recorded this Parse
		return
	}
	st.Applied = true
	if st.Form == exchange.FormLongParse {
		r.Statements.Forget(st.Name)
		r.Statements.UnnamedTooLong = r.Statements.UnnamedTooLong || st.Name == ""
		return
	}
	if r.Statements.Remember(st.Name, st.Stmt); st.Name != "" {
		r.Statements.SetParsedAt(st.Name, r.ParsedAt)
	}
}

// RecordPins pins the session to its connection for any session state that the batch may have
// created. If the batch may have created or removed such state, it also schedules a check on the
// server for when the session is idle.
func (r *Request) RecordPins(class *route.Class) {
	if !r.HasBind { // the batch executed nothing, so it created no session state
		return
	}
	pin := class.Pin
	if len(r.Settings.Dirty) > clientsettings.MaxDirtyLen {
		r.Settings.Dirty = route.AnySetting
		r.Held.SetPins(r.Held.Pins | route.PinSetting)
	}
	if r.FailedWithoutEffect() && !class.Multi && !r.Txn.IsOnServer() {
		// An advisory lock survives a failed statement. So does a library, for which RecordLastingState
		// has marked the connection unless the pin is scoped.
		pin &= held.Checkable | class.ScopedPin&held.Lasting
	}
	// A failure does not undo nextval.
	if r.Reuse.IsPinnedByNextval(class) && r.Held.OnLeader && (r.resolvedNextval || !r.HasUnresolved()) {
		pin |= route.PinSequence
	}
	if (pin&^r.Held.Pins|class.Frees&r.Held.Pins)&held.Checkable != route.PinNone || class.Unknown() && !r.HasUnresolved() {
		r.Held.RecheckPins = true
	}
	r.Held.AddPins(pin, class)
}

// RecordDeallocateOrDiscard updates the session after a batch that ran DEALLOCATE or DISCARD. A rollback does
// not undo these commands.
func (r *Request) RecordDeallocateOrDiscard(class *route.Class) {
	failed := r.FailedWithoutEffect()
	switch {
	case !r.HasExecute, class.Reset < route.ResetDeallocate:
	case class.Multi: // nothing to do: the statements are prepared under the client's own names, so the server tracks them
	case failed: // the command had no effect
	case class.Reset == route.ResetDeallocate:
		r.Statements.Forget(class.Name)
		if stmts := &r.Held.Conn.Statements; stmts.Placeholder == class.Name {
			stmts.Placeholder = ""
		}
	default:
		r.Held.Conn.Statements.Clear()
		r.Statements.ForgetNamed()
	}
	if class.Reset == route.ResetDiscardAll && r.HasExecute && !r.Failed {
		// DISCARD ALL does not unload libraries, close connections that the backend itself has
		// opened, or change the random seed. Other sessions must not get a connection that has them.
		r.Held.Conn.Unfit = r.Held.Conn.Unfit || r.Held.Pins&(held.Lasting|route.PinSetting) != route.PinNone
		// In a multi-statement batch, statements that await a catalog reload may follow the DISCARD
		// ALL, so they are kept.
		if !class.Multi {
			r.Unresolved = nil
		}
		if r.Held.SetPins(r.Held.Pins & route.PinDefinition); r.Held.Unresolved != nil {
			r.Held.Unresolved.EndedWithDiscardAll = true
		}
	}
	if class.Frees&route.PinSequence != route.PinNone && r.HasExecute && !failed && !class.Multi {
		r.Held.Conn.Writer = 0
		if r.Held.SetPins(r.Held.Pins &^ route.PinSequence); r.Held.Unresolved != nil {
			r.Held.Unresolved.DiscardedSequences = true
		}
	}
}

// HasUnresolved reports whether the batch has statements whose effect on the session state is
// unknown until the catalog is reloaded. It is always false on a follower, because a session never
// keeps a follower connection to wait for a catalog.
func (r *Request) HasUnresolved() bool {
	return len(r.Unresolved) > 0 && r.Held.OnLeader
}

// MayDeallocate reports whether the batch runs code that may deallocate prepared statements in
// a way that the classifier cannot see.
func (r *Request) MayDeallocate() bool {
	return r.HasUnresolved() || r.Class.Dynamic
}

// RecordDDL records that the current transaction may have created, changed or dropped database
// objects.
func (r *Request) RecordDDL(class *route.Class) {
	if r.Txn.RecordDDL(class); r.Txn.MayHave(txn.DDLOrDrop) {
		r.DB.RecordDDL()
		if class.Native {
			r.DB.MarkNativeFunctions()
		}
	}
}

// InvalidateCatalogAfterDDL invalidates the catalog if the transaction that has just ended may have run DDL.
func (r *Request) InvalidateCatalogAfterDDL() {
	r.InvalidateCatalogIfRanDDL()
	r.Txn.ForgetDDL()
}

// InvalidateCatalogIfRanDDL is like InvalidateCatalogAfterDDL, for a transaction that may still be open.
func (r *Request) InvalidateCatalogIfRanDDL() {
	if r.Txn.MayHave(txn.DDL) {
		r.Held.DDLCatalogLoad = r.DB.Invalidate()
	}
}
