package held

import (
	"strings"

	"github.com/lsnproxy/lsnproxy/route"
)

// Server session state that cannot move to another connection (LISTEN, temporary tables, session
// locks, cursors WITH HOLD, PREPARE and so on) pins the session to its connection. The reasons are
// kept as a route.Pin bit set. After a statement that may have changed them, the proxy queries the
// server once the session is idle, and releases the connection if no reason remains. State that
// cannot be queried, such as a library from LOAD, pins the session until DISCARD ALL or the end of
// the session.

// SetPins replaces the set of reasons for which the session is pinned to its connection, and
// updates the statistics.
func (h *State) SetPins(pins route.Pin) {
	if pins == h.Pins {
		return
	}
	c := h.Counters
	for i := range c.Pins {
		if (pins&^h.Pins)&(1<<i) != 0 {
			c.Pins[i].Add(1)
		}
	}
	switch {
	case h.Pins == route.PinNone && pins != route.PinNone:
		c.Pinned.Add(1)
		if h.Conn != nil && h.Group != nil { // a pinned connection no longer counts toward the pool limit for reads that fall back to the leader
			h.Group.ReleasePermit(h.Conn)
		}
	case h.Pins != route.PinNone && pins == route.PinNone:
		c.Pinned.Add(-1)
	}
	h.Pins = pins
}

// AddPins adds pins of a statement of the given class. Those that come only from objects in private
// schemas wait until the server has confirmed that the session's role can use such a schema, so that
// one tenant's objects do not pin another's sessions.
func (h *State) AddPins(pins route.Pin, class *route.Class) {
	scoped := pins & class.ScopedPin &^ route.PinSequence
	h.AddScopedPins(scoped&^h.Pins, class.PinSchemas)
	h.SetPins(h.Pins | pins&^scoped)
}

// AddScopedPins records pins for confirmScopedPins. PinSequence stands for a call of currval.
func (h *State) AddScopedPins(pins route.Pin, schemas string) {
	if c := h.Conn; pins != route.PinNone && c != nil {
		c.ScopedPins, c.PinSchemas, h.RecheckPins = c.ScopedPins|uint16(pins), route.Union(c.PinSchemas, schemas), true
	}
}

// Lasting are the pins whose state outlasts a reset.
const Lasting = route.PinLibrary | route.PinBackend | route.PinUnread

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

// Checkable is the set of pins (reasons to keep a connection) that can be checked on the
// server. CheckQuery is the SQL that checks them: it returns one letter, y or n, for each entry
// of pinChecks.
var Checkable, CheckQuery = func() (all route.Pin, sql string) {
	sql = "SELECT ''"
	for _, e := range pinChecks {
		all |= e.pin
		sql += " OPERATOR(pg_catalog.||) CASE WHEN EXISTS (SELECT FROM " + e.exists + ") THEN 'y' ELSE 'n' END"
	}
	return all, sql
}()

// PinsAfterCheck returns the pins that the result of CheckQuery leaves or adds, and whether the result is valid.
func (h *State) PinsAfterCheck(found string) (pins route.Pin, ok bool) {
	if len(found) != len(pinChecks) {
		return h.Pins, false
	}
	pins = h.Pins &^ Checkable
	for i, e := range pinChecks {
		if found[i] == 'y' {
			pins |= e.pin
		}
	}
	return pins, true
}

// UsableSchemaQuery returns y or n: whether the session's login, or a role that it can switch to, can
// use one of the schemas whose OIDs are separated by spaces.
func UsableSchemaQuery(schemas string) string {
	return "SELECT CASE WHEN EXISTS (SELECT FROM pg_catalog.pg_roles r, pg_catalog.unnest('{" + strings.ReplaceAll(schemas, " ", ",") + "}'::pg_catalog.oid[]) s" +
		" WHERE (pg_catalog.pg_has_role(SESSION_USER, r.oid, 'MEMBER') OR pg_catalog.pg_has_role(CURRENT_USER, r.oid, 'MEMBER'))" +
		" AND pg_catalog.has_schema_privilege(r.oid, s, 'USAGE') IS NOT FALSE) THEN 'y' ELSE 'n' END"
}
