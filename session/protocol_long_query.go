package session

import "github.com/lsnproxy/lsnproxy/route"

// A Query longer than maxQueryLen is passed on without being classified. The session keeps its
// connection only for the state that the query has left: the server is asked for what it can list,
// and route.LongText finds the rest in the text as it passes. No other client gets that connection.

// beginLongQuery is called with the first bytes of the query's text.
func (s *session) beginLongQuery(text []byte) {
	s.serverConn.Unfit = true
	s.cycle.longQuery = route.NewLongText(s.db.LastLoad().Catalog)
	s.continueLongQuery(text)
}

// continueLongQuery is called with each further piece of a long message, after cycle.carry is updated.
func (s *session) continueLongQuery(piece []byte) {
	c := &s.cycle
	if c.longQuery == nil {
		return
	}
	if c.longQuery.Add(piece); c.clientBytesLeft == 0 {
		s.mergeCycleClass(c.longQuery.Class(), 1)
		c.longQuery = nil
	}
}
