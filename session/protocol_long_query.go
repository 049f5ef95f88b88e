package session

import "github.com/lsnproxy/lsnproxy/route"

// A Query longer than maxQueryLen is forwarded without being classified. The session stays pinned
// only if the query has created session state. The proxy queries the server for the state that it
// can list, and route.LongText detects the rest while the text is streamed. No other client gets
// that connection.

// beginLongQuery starts scanning a long Query, given the first bytes of its text, and marks the
// connection as not reusable.
func (s *session) beginLongQuery(text []byte) {
	s.serverConn.Unfit = true
	s.cycle.longQuery = route.NewLongText(s.db.LastLoad().Catalog)
	s.continueLongQuery(text)
}

// continueLongQuery scans the next piece of a long Query, and merges its class after the last
// piece. The caller must update cycle.clientBytesLeft first.
func (s *session) continueLongQuery(piece []byte) {
	c := &s.cycle
	if c.longQuery == nil {
		return
	}
	if c.longQuery.Add(piece); c.clientBytesLeft == 0 {
		s.mergeLateStatementClass(c.longQuery.Class(), 1)
		c.longQuery = nil
	}
}
