package session

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
)

// User-defined code can change the server session in ways that the proxy cannot detect, and
// PostgreSQL cannot list custom settings. So a connection that has run such code is reset before a
// statement of another client runs on it. The reset is sent together with that client's settings
// and statement (settings_sync.go), and the statement does not run if the reset fails.
//
// The proxy uses its catalog to decide whether a statement runs user-defined code, and the catalog
// may have been outdated. So a connection is also reset if the catalog has changed since its last
// reset.
//
// No reset closes a dblink connection, unloads a library or clears the global variables of PL/Perl.
// A connection that may have such state serves only the session that made it, and is closed when
// another session would get it.

// connNeedsReset reports whether c may hold state of another session.
func (s *session) connNeedsReset(c *backend.Conn) bool {
	return c.Session != s.id && c.Session != 0 && (c.RanUserCode || c.Generation != s.db.Generation())
}

// recordSessionAsConnUser records this session as the current user of its server connection, and reports whether
// the caller must reset the connection first.
func (s *session) recordSessionAsConnUser() (reset bool) {
	c := s.serverConn
	if reset = s.connNeedsReset(c); reset || c.Session == 0 {
		c.RanUserCode, c.Generation = false, s.db.Generation()
	}
	c.Session = s.id
	return reset
}

// markConnRanUserCode records on the session's server connection that the current batch may run
// user-defined code, if that is the case.
func (s *session) markConnRanUserCode() {
	if s.cycle.class.RunsUserCode() || s.txn.MayHave(txn.DDL) || s.db.Catalog() == nil {
		s.serverConn.RanUserCode = true
		s.recordPlans(s.mayHaveUnrecordedSettings())
	} else if s.txn.IsOnServer() && s.serverConn.RanUserCode && s.mayHaveUnrecordedSettings() {
		s.recordPlans(true) // a deferred trigger or a cursor may still run
	}
	s.markConnIfStateLasts(&s.cycle.class)
}

// markConnIfStateLasts makes this session the owner of its server connection if statements of the
// given class may leave state that no reset removes. Without a current catalog, any expression may.
func (s *session) markConnIfStateLasts(class *route.Class) {
	if class.Lasting || class.Pin&^class.ScopedPin&lastingPins != route.PinNone || s.db.HasNativeFunctions() && s.mayRunUnknownCode(class) {
		s.serverConn.Owner = s.id
	}
	if class.Pin&route.PinSetting != route.PinNone { // the seed, which a failed statement may have set too
		s.serverConn.RanUserCode = true
	}
}

// mayRunUnknownCode reports whether statements of this class may run code that the catalog does not describe.
func (s *session) mayRunUnknownCode(class *route.Class) bool {
	return class.Unknown() || txn.MayEvaluateExpressions(class) && (s.db.Catalog() == nil || s.db.Catalog().ID() != s.catalogID)
}

// lastingPins are the pins whose state outlasts a reset.
const lastingPins = route.PinLibrary | route.PinBackend | route.PinUnread

// mayHaveOtherSessionsLastingState reports whether another session may have left state on c that no
// reset removes. If the catalog has changed, it may have been outdated when user code ran.
func (s *session) mayHaveOtherSessionsLastingState(c *backend.Conn) bool {
	return c.Owner != 0 && c.Owner != s.id ||
		c.RanUserCode && c.Session != s.id && c.Generation != s.db.Generation() && s.db.HasNativeFunctions()
}

// mustReplaceConn reports whether the session needs another connection because c may hold state
// that a reset cannot remove. It also returns true if c needs a reset but has run a login trigger:
// the reset would remove the trigger's custom settings, which cannot be listed and restored.
func (s *session) mustReplaceConn(c *backend.Conn) bool {
	if s.db == nil { // the client is still logging in
		return false
	}
	return c.Unfit || s.mayHaveOtherSessionsLastingState(c) ||
		c.Made != nil && s.settings.MustNotSee(c, &s.db.customReads) || c.Triggered != nil && s.connNeedsReset(c)
}
