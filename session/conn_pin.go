package session

import (
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Whatever a statement leaves in the server's session that cannot move (LISTEN, temporary
// tables, session locks, cursors WITH HOLD, PREPARE ...) pins the session to its connection, by
// a set of reasons (route.Pin). After a statement that may have added to the set or taken from
// it, once the session is idle, the server is asked what it holds (verify), and an empty set
// lets the connection go. What the server cannot tell (LOAD) stays until DISCARD ALL or the end
// of the session.

// pinChecks is, for what the server can tell its session to hold, where it tells.
// Everything in a schema depends on it, by which DISCARD TEMP finds what to drop
// (RemoveTempRelations in catalog/namespace.c).
var pinChecks = [...]struct {
	pin    route.Pin
	exists string
}{
	{route.PinPrepared, "pg_catalog.pg_prepared_statements WHERE from_sql"},
	{route.PinListen, "pg_catalog.pg_listening_channels()"},
	{route.PinTemporary, "pg_catalog.pg_depend WHERE refclassid OPERATOR(pg_catalog.=) 2615" + // pg_namespace
		" AND refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()"},
	{route.PinLock, "pg_catalog.pg_locks WHERE locktype OPERATOR(pg_catalog.=) 'advisory'" +
		" AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid()"},
	{route.PinCursor, "pg_catalog.pg_cursors WHERE is_holdable"},
}

// checkablePins is the pins that there is evidence for; inventory asks for it, one
// letter each.
var checkablePins, pinCheckQuery = func() (all route.Pin, sql string) {
	sql = "SELECT ''"
	for _, e := range pinChecks {
		all |= e.pin
		sql += " OPERATOR(pg_catalog.||) CASE WHEN EXISTS (SELECT FROM " + e.exists + ") THEN 'y' ELSE 'n' END"
	}
	return all, sql
}()

// addBatchPins takes note of what the batch may have left in the server's session or
// taken away. What really is there is asked when the session is idle.
func (s *session) addBatchPins(class *route.Class) {
	if !s.cycle.hasBind { // nothing was run, only prepared
		return
	}
	pin := class.Pin
	if s.cycle.failedWithoutEffect() && !class.Multi && s.txnStatus == wire.Idle {
		pin &= checkablePins // an advisory lock outlasts a failure
	}
	if class.Nextval && s.onLeader && s.user.usesCurrval.Load() && (class.Multi || !s.batchHasUnresolved()) { // a failure takes back nothing of it
		pin |= route.PinSequence
	}
	if (pin&^s.pins|class.Frees&s.pins)&checkablePins != route.PinNone || class.Unknown() && !s.batchHasUnresolved() {
		s.recheckPins = true
	}
	s.setPins(s.pins | pin)
}

// setPins makes pins what the session holds its connection for.
func (s *session) setPins(pins route.Pin) {
	if pins == s.pins {
		return
	}
	c := &s.srv.counters
	for i := range c.Pins {
		if (pins&^s.pins)&(1<<i) != 0 {
			c.Pins[i].Add(1)
		}
	}
	switch {
	case s.pins == route.PinNone && pins != route.PinNone:
		c.Pinned.Add(1)
	case s.pins != route.PinNone && pins == route.PinNone:
		c.Pinned.Add(-1)
	}
	s.pins = pins
}

// refreshPins asks the server what its session holds and keeps no other pins, except
// for those that it cannot tell. If it refuses, nothing is known and all stay.
func (s *session) refreshPins() error {
	if s.unnamedTooLong { // the question would end it
		return nil
	}
	var found string
	err := s.queryAfterBatch(func() (err error) {
		found, err = s.queryValue(pinCheckQuery)
		return err
	})
	if s.serverConn == nil {
		s.recheckPins = false
		return err
	}
	if err != nil || len(found) != len(pinChecks) {
		return err
	}
	s.recheckPins = false
	pins := s.pins &^ checkablePins
	for i, e := range pinChecks {
		if found[i] == 'y' {
			pins |= e.pin
		}
	}
	if pins&^s.pins&route.PinTemporary != 0 {
		s.expirePreparedCopies()
	}
	s.setPins(pins)
	return nil
}

// recordUnexecutedPortals takes note of portals that a later batch of the transaction may execute,
// if they are of a statement whose execution counts here: that batch shall be taken for it.
func (s *session) recordUnexecutedPortals(class *route.Class) {
	switch {
	case s.txnStatus == wire.Idle:
		s.unexecutedBinds = nil // portals end with their transaction
	case s.cycle.unexecutedPortals > 0 && (class.Reset != route.ResetNone || class.Frees != route.PinNone || class.Defaults || class.Local):
		if s.unexecutedBinds == nil {
			s.unexecutedBinds = new(batch)
		}
		s.unexecutedBinds.mergeClass(*class)
	}
}

// applyDiscard takes note that the batch has ended prepared statements, or all that
// the server's session held. No rollback brings any of that back.
func (s *session) applyDiscard(class *route.Class) {
	failed := s.cycle.failedWithoutEffect()
	switch {
	case !s.cycle.hasExecute, class.Reset < route.ResetDeallocate:
	case class.Multi: // under the client's own names: it is the server that knows
	case failed: // it has done nothing
		s.cycle.mustDiscardConn = s.cycle.mustDiscardConn || class.Prepared == route.PreparedDeallocate
	case class.Reset == route.ResetDeallocate:
		s.forgetStatement(class.Name)
	default:
		s.serverConn.Statements.Clear()
		s.forgetNamedStatements()
	}
	if class.Reset == route.ResetDiscardAll && s.cycle.hasExecute && !s.cycle.failed {
		// What it does not end must not be left to others: libraries, and
		// connections opened from inside.
		s.cycle.mustDiscardConn = s.cycle.mustDiscardConn || s.pins&(route.PinLibrary|route.PinBackend|route.PinUnread) != route.PinNone
		if !class.Multi { // else there is what came behind it: in a batch it can only be the first
			s.cycle.unresolved = nil
		}
		if s.setPins(s.pins & route.PinDefinition); s.unresolved != nil {
			s.unresolved.endedWithDiscardAll = true
		}
	}
	if class.Frees&route.PinSequence != route.PinNone && s.cycle.hasExecute && !failed && !class.Multi {
		s.serverConn.Writer = 0
		s.setPins(s.pins &^ route.PinSequence)
	}
}
