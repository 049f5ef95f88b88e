package session

import (
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/route"
)

// Server session state that cannot move to another connection (LISTEN, temporary tables, session
// locks, cursors WITH HOLD, PREPARE and so on) pins the session to its connection. The reasons are
// kept as a route.Pin bit set. After a statement that may have changed them, the proxy queries the
// server once the session is idle, and releases the connection if no reason remains. State that
// cannot be queried, such as a library from LOAD, pins the session until DISCARD ALL or the end of
// the session.

// pinChecks lists the kinds of session state that pin a connection and can be queried on the
// server. Each has a FROM clause that yields a row if the state exists. Temporary objects are found
// by their dependency on the temporary schema, as DISCARD TEMP finds them (RemoveTempRelations in
// catalog/namespace.c).
var pinChecks = [...]struct {
	pin    route.Pin
	exists string
}{
	{route.PinPrepared, "pg_catalog.pg_prepared_statements WHERE from_sql"},
	{route.PinListen, "pg_catalog.pg_listening_channels()"},
	{route.PinTemporary, "pg_catalog.pg_depend WHERE refclassid OPERATOR(pg_catalog.=) 2615" + // OID of pg_namespace
		" AND refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()"},
	{route.PinLock, "pg_catalog.pg_locks WHERE locktype OPERATOR(pg_catalog.=) 'advisory'" +
		" AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid()"},
	{route.PinCursor, "pg_catalog.pg_cursors WHERE is_holdable"},
}

// checkablePins is the set of pins (reasons to keep a connection) that can be checked on the
// server. pinCheckQuery is the SQL that checks them: it returns one letter, y or n, for each entry
// of pinChecks.
var checkablePins, pinCheckQuery = func() (all route.Pin, sql string) {
	sql = "SELECT ''"
	for _, e := range pinChecks {
		all |= e.pin
		sql += " OPERATOR(pg_catalog.||) CASE WHEN EXISTS (SELECT FROM " + e.exists + ") THEN 'y' ELSE 'n' END"
	}
	return all, sql
}()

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
		s.setPinReasons(s.pins | route.PinSetting)
	}
	if s.cycle.failedWithoutEffect() && !class.Multi && !s.txn.IsOnServer() {
		// An advisory lock survives a failed statement. So does a library, for which markConnIfStateLasts
		// has marked the connection unless the pin is scoped.
		pin &= checkablePins | class.ScopedPin&lastingPins
	}
	// A failure does not undo nextval.
	if s.isPinnedByNextval(class) && s.onLeader && (s.cycle.resolvedNextval || !s.batchHasUnclassifiedStatements()) {
		pin |= route.PinSequence
	}
	if (pin&^s.pins|class.Frees&s.pins)&checkablePins != route.PinNone || class.Unknown() && !s.batchHasUnclassifiedStatements() {
		s.recheckPins = true
	}
	s.addPins(pin, class)
}

// addPins adds pins of a statement of the given class. Those that come only from objects in private
// schemas wait until the server has confirmed that the session's role can use such a schema, so that
// one tenant's objects do not pin another's sessions.
func (s *session) addPins(pins route.Pin, class *route.Class) {
	scoped := pins & class.ScopedPin &^ route.PinSequence
	s.addScopedPins(scoped&^s.pins, class.PinSchemas)
	s.setPinReasons(s.pins | pins&^scoped)
}

// addScopedPins records pins for confirmScopedPins. PinSequence stands for a call of currval.
func (s *session) addScopedPins(pins route.Pin, schemas string) {
	if c := s.serverConn; pins != route.PinNone && c != nil {
		c.ScopedPins, c.PinSchemas, s.recheckPins = c.ScopedPins|uint16(pins), route.Union(c.PinSchemas, schemas), true
	}
}

// usableSchemaQuery returns y or n: whether the session's login, or a role that it can switch to, can
// use one of the schemas whose OIDs are separated by spaces.
func usableSchemaQuery(schemas string) string {
	return "SELECT CASE WHEN EXISTS (SELECT FROM pg_catalog.pg_roles r, pg_catalog.unnest('{" + strings.ReplaceAll(schemas, " ", ",") + "}'::pg_catalog.oid[]) s" +
		" WHERE (pg_catalog.pg_has_role(SESSION_USER, r.oid, 'MEMBER') OR pg_catalog.pg_has_role(CURRENT_USER, r.oid, 'MEMBER'))" +
		" AND pg_catalog.has_schema_privilege(r.oid, s, 'USAGE') IS NOT FALSE) THEN 'y' ELSE 'n' END"
}

// confirmScopedPins applies the pins that addScopedPins has recorded, unless the server says that the
// session cannot use the schemas of the objects that cause them.
func (s *session) confirmScopedPins() error {
	c := s.serverConn
	pins, schemas := route.Pin(c.ScopedPins), c.PinSchemas
	c.ScopedPins, c.PinSchemas = 0, ""
	usable := ""
	var err error
	if !s.statements.UnnamedTooLong {
		err = s.queryAfterBatch(func() (err error) {
			if usable, err = s.queryValue(usableSchemaQuery(schemas)); err != nil {
				s.setPinReasons(s.pins | pins&^route.PinSequence) // the state may have been lost with the connection
			}
			return err
		})
	}
	if usable == "n" || s.serverConn == nil {
		return err
	}
	if pins&route.PinSequence != route.PinNone {
		s.user.usesCurrval.Store(true)
	}
	s.markConnIfStateLasts(&route.Class{Pin: pins})
	s.setPinReasons(s.pins | pins&^route.PinSequence)
	return err
}

// setPinReasons replaces the set of reasons for which the session is pinned to its connection, and
// updates the statistics.
func (s *session) setPinReasons(pins route.Pin) {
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
		if s.serverConn != nil && s.group != nil { // a pinned connection no longer counts toward the pool limit for reads that fall back to the leader
			s.group.ReleasePermit(s.serverConn)
		}
	case s.pins != route.PinNone && pins == route.PinNone:
		c.Pinned.Add(-1)
	}
	s.pins = pins
}

// refreshPinReasonsFromServer asks the server which session state still exists, such as LISTEN or temporary tables,
// and updates the session's pins to match. Pins that cannot be checked stay. If the query fails,
// all pins stay.
func (s *session) refreshPinReasonsFromServer() error {
	if s.serverConn != nil && s.serverConn.ScopedPins != 0 {
		if err := s.confirmScopedPins(); err != nil || s.serverConn == nil {
			s.recheckPins = false
			return err
		}
	}
	if s.statements.UnnamedTooLong { // the query would drop the unnamed statement, which was too long to store and so cannot be prepared again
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
		s.statements.ExpireCopies()
	}
	s.setPinReasons(pins)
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
		if stmts := &s.serverConn.Statements; stmts.Placeholder == class.Name {
			stmts.Placeholder = ""
		}
	default:
		s.serverConn.Statements.Clear()
		s.statements.ForgetNamed()
	}
	if class.Reset == route.ResetDiscardAll && s.cycle.hasExecute && !s.cycle.failed {
		// DISCARD ALL does not unload libraries, close connections that the backend itself has
		// opened, or change the random seed. Other sessions must not get a connection that has them.
		s.serverConn.Unfit = s.serverConn.Unfit || s.pins&(lastingPins|route.PinSetting) != route.PinNone
		// In a multi-statement batch, statements that await a catalog reload may follow the DISCARD
		// ALL, so they are kept.
		if !class.Multi {
			s.cycle.unresolved = nil
		}
		if s.setPinReasons(s.pins & route.PinDefinition); s.unresolved != nil {
			s.unresolved.endedWithDiscardAll = true
		}
	}
	if class.Frees&route.PinSequence != route.PinNone && s.cycle.hasExecute && !failed && !class.Multi {
		s.serverConn.Writer = 0
		if s.setPinReasons(s.pins &^ route.PinSequence); s.unresolved != nil {
			s.unresolved.discardedSequences = true
		}
	}
}
