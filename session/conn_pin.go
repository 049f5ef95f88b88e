package session

import (
	"github.com/lsnproxy/lsnproxy/internal/held"
	"github.com/lsnproxy/lsnproxy/route"
)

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
			if usable, err = s.relay.QueryValue(held.UsableSchemaQuery(schemas)); err != nil {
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
		found, err = s.relay.QueryValue(held.CheckQuery)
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
