package session

import (
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/held"
	"github.com/lsnproxy/lsnproxy/route"
)

// pinConnForSessionState pins the session to its connection for any session state that the batch may have
// created. If the batch may have created or removed such state, it also schedules a check on the
// server for when the session is idle.
func (s *session) pinConnForSessionState(class *route.Class) {
	if !s.cycle.hasBind { // the batch executed nothing, so it created no session state
		return
	}
	pin := class.Pin
	if len(s.settings.Dirty) > clientsettings.MaxDirtyLen {
		s.settings.Dirty = route.AnySetting
		s.held.SetPins(s.held.Pins | route.PinSetting)
	}
	if s.cycle.failedWithoutEffect() && !class.Multi && !s.txn.IsOnServer() {
		// An advisory lock survives a failed statement. So does a library, for which RecordLastingState
		// has marked the connection unless the pin is scoped.
		pin &= held.Checkable | class.ScopedPin&held.Lasting
	}
	// A failure does not undo nextval.
	if s.reuse.IsPinnedByNextval(class) && s.held.OnLeader && (s.cycle.resolvedNextval || !s.batchHasUnclassifiedStatements()) {
		pin |= route.PinSequence
	}
	if (pin&^s.held.Pins|class.Frees&s.held.Pins)&held.Checkable != route.PinNone || class.Unknown() && !s.batchHasUnclassifiedStatements() {
		s.held.RecheckPins = true
	}
	s.held.AddPins(pin, class)
}

// confirmScopedPins applies the pins that AddScopedPins has recorded, unless the server says that the
// session cannot use the schemas of the objects that cause them.
func (s *session) confirmScopedPins() error {
	c := s.held.Conn
	pins, schemas := route.Pin(c.ScopedPins), c.PinSchemas
	c.ScopedPins, c.PinSchemas = 0, ""
	usable := ""
	var err error
	if !s.statements.UnnamedTooLong {
		err = s.queryAfterBatch(func() (err error) {
			if usable, err = s.queryValue(held.UsableSchemaQuery(schemas)); err != nil {
				s.held.SetPins(s.held.Pins | pins&^route.PinSequence) // the state may have been lost with the connection
			}
			return err
		})
	}
	if usable == "n" || s.held.Conn == nil {
		return err
	}
	if pins&route.PinSequence != route.PinNone {
		s.user.usesCurrval.Store(true)
	}
	s.reuse.RecordLastingState(&route.Class{Pin: pins})
	s.held.SetPins(s.held.Pins | pins&^route.PinSequence)
	return err
}

// refreshPinReasonsFromServer asks the server which session state still exists, such as LISTEN or temporary tables,
// and updates the session's pins to match. Pins that cannot be checked stay. If the query fails,
// all pins stay.
func (s *session) refreshPinReasonsFromServer() error {
	if s.held.Conn != nil && s.held.Conn.ScopedPins != 0 {
		if err := s.confirmScopedPins(); err != nil || s.held.Conn == nil {
			s.held.RecheckPins = false
			return err
		}
	}
	if s.statements.UnnamedTooLong { // the query would drop the unnamed statement, which was too long to store and so cannot be prepared again
		return nil
	}
	var found string
	err := s.queryAfterBatch(func() (err error) {
		found, err = s.queryValue(held.CheckQuery)
		return err
	})
	if s.held.Conn == nil {
		s.held.RecheckPins = false
		return err
	}
	pins, ok := s.held.PinsAfterCheck(found)
	if err != nil || !ok {
		return err
	}
	s.held.RecheckPins = false
	if pins&^s.held.Pins&route.PinTemporary != 0 {
		s.statements.ExpireCopies()
	}
	s.held.SetPins(pins)
	return nil
}

// recordDeallocateOrDiscard updates the session after a batch that ran DEALLOCATE or DISCARD. A rollback does
// not undo these commands.
func (s *session) recordDeallocateOrDiscard(class *route.Class) {
	failed := s.cycle.failedWithoutEffect()
	switch {
	case !s.cycle.hasExecute, class.Reset < route.ResetDeallocate:
	case class.Multi: // nothing to do: the statements are prepared under the client's own names, so the server tracks them
	case failed: // the command had no effect
	case class.Reset == route.ResetDeallocate:
		s.statements.Forget(class.Name)
		if stmts := &s.held.Conn.Statements; stmts.Placeholder == class.Name {
			stmts.Placeholder = ""
		}
	default:
		s.held.Conn.Statements.Clear()
		s.statements.ForgetNamed()
	}
	if class.Reset == route.ResetDiscardAll && s.cycle.hasExecute && !s.cycle.failed {
		// DISCARD ALL does not unload libraries, close connections that the backend itself has
		// opened, or change the random seed. Other sessions must not get a connection that has them.
		s.held.Conn.Unfit = s.held.Conn.Unfit || s.held.Pins&(held.Lasting|route.PinSetting) != route.PinNone
		// In a multi-statement batch, statements that await a catalog reload may follow the DISCARD
		// ALL, so they are kept.
		if !class.Multi {
			s.cycle.unresolved = nil
		}
		if s.held.SetPins(s.held.Pins & route.PinDefinition); s.held.Unresolved != nil {
			s.held.Unresolved.EndedWithDiscardAll = true
		}
	}
	if class.Frees&route.PinSequence != route.PinNone && s.cycle.hasExecute && !failed && !class.Multi {
		s.held.Conn.Writer = 0
		if s.held.SetPins(s.held.Pins &^ route.PinSequence); s.held.Unresolved != nil {
			s.held.Unresolved.DiscardedSequences = true
		}
	}
}
