package session

import "github.com/lsnproxy/lsnproxy/backend"

// User code can change the server session in ways that no analysis shows, and PostgreSQL cannot
// list custom settings. So a connection that has run user code is reset before a statement of
// another client runs on it. The reset is part of the prelude (align.go): it is sent with that
// statement, and the statement does not run if the reset fails.
//
// Whether a statement runs user code is decided with the catalog, which may have been outdated. So
// a connection is also reset if the catalog has changed since its last reset.

// needsReset reports whether c may hold state of another session.
func (s *session) needsReset(c *backend.Conn) bool {
	return c.Session != s.serial && c.Session != 0 && (c.RanUserCode || c.Generation != s.db.Generation())
}

// claimConnection makes the session the user of the held connection, and reports whether the
// caller must reset it.
func (s *session) claimConnection() (reset bool) {
	c := s.conn
	if reset = s.needsReset(c); reset || c.Session == 0 {
		c.RanUserCode, c.Generation = false, s.db.Generation()
	}
	c.Session = s.serial
	return reset
}

// noteUserCode marks the held connection if the current batch may run user code on it.
func (s *session) noteUserCode() {
	if s.cycle.class.RunsUserCode() || s.redefined || s.db.Catalog() == nil {
		s.conn.RanUserCode = true
	}
}

// mustReplace reports whether c may hold state that no reset removes. A reset would
// also remove the custom settings that a login trigger has made, which cannot be listed.
func (s *session) mustReplace(c *backend.Conn) bool {
	if s.db == nil { // logging in
		return false
	}
	return c.Unfit || c.Made != nil && s.findsOthersCustom(c) || c.Triggered != nil && s.needsReset(c)
}
