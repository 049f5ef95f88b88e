package relay

import "github.com/lsnproxy/lsnproxy/route"

// A Query longer than sqltext.MaxLen is streamed to the server without being classified first. The
// session stays pinned to the connection only if the query has created session state. The proxy
// asks the server about the kinds of state that the server can list, and detects the other kinds by
// scanning the text for keywords as it is streamed (route.LongText). No other client gets that
// connection.

// beginScanningLongQuery starts scanning a long Query, given the first bytes of its text, and marks the
// connection as not reusable.
func (r *Relay) beginScanningLongQuery(text []byte) {
	r.Held.Conn.Unfit = true
	r.Request.LongQuery = route.NewLongText(r.Request.DB.LastLoad().Catalog)
	r.scanLongQueryChunk(text)
}

// scanLongQueryChunk scans the next piece of a Query that is too long to buffer. After the last
// piece, it merges the Query's classification into that of the batch. The caller must update
// cycle.ClientBytesLeft first.
func (r *Relay) scanLongQueryChunk(piece []byte) {
	c := &r.Request.Cycle
	if c.LongQuery == nil {
		return
	}
	if c.LongQuery.Add(piece); c.ClientBytesLeft == 0 {
		r.mergeClassIntoRunningBatch(c.LongQuery.Class(), 1)
		c.LongQuery = nil
	}
}
