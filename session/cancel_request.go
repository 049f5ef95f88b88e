package session

import (
	"crypto/subtle"
	"slices"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/cancel"
	"github.com/lsnproxy/lsnproxy/wire"
)

// handleCancelRequest executes a client's cancel request, or forwards it to the other proxies if it
// matches no local session. As with PostgreSQL, the client gets no response; its connection is just
// closed. done is called once the request can no longer cancel a statement that the client starts
// later. Clients wait for that moment (PQcancel in libpq).
func (s *Server) handleCancelRequest(packet []byte, done func()) {
	packet, forwarded := cancel.StripPeerMark(packet)
	if s.cancelLocalSession(packet, done) {
		return
	}
	if s.options().Elsewhere != nil {
		s.options().Elsewhere(slices.Clone(packet))
	}
	if forwarded {
		done()
		return
	}
	s.peerCancels.Forward(packet, s.options().CancelPeers, done)
}

// Cancel cancels the running statement of the session that a complete CancelRequest packet
// identifies. It returns false if no session of this server matches. Any goroutine may call it.
func (s *Server) Cancel(packet []byte) bool { return s.cancelLocalSession(packet, func() {}) }

// cancelLocalSession cancels the running statement of the session that a CancelRequest packet
// identifies, and reports whether such a session exists. If so, it calls done, on any goroutine,
// when the request has finished.
func (s *Server) cancelLocalSession(packet []byte, done func()) bool {
	pid, key, ok := wire.CancelRequest(packet)
	if !ok {
		return false
	}
	s.mu.Lock()
	x := s.mu.byPID[pid]
	s.mu.Unlock()
	if x == nil || subtle.ConstantTimeCompare([]byte(x.cancelKey), key) != 1 {
		return false
	}
	s.counters.Cancels.Add(1)
	if !x.postToLoop(func() { x.cancelQuery(cancelRetries, done) }) {
		done()
	}
	return true
}

// cancelRetries is how many more times the proxy checks an idle session for a running statement
// before it drops a cancel request. The statement may have reached the proxy's socket before the
// cancel request did. The event loop then notices the statement in its next iteration, and starts
// it one iteration later.
const cancelRetries = 2

// cancelQuery cancels the session's query on the server, or its wait for a connection or a WAL
// position. It runs on the session's event loop.
func (s *session) cancelQuery(retries int, done func()) {
	switch {
	case s.ended, !s.isBusy() && retries == 0, s.requestState != nil && s.req.IgnoresCancel:
		done()
		return
	case !s.isBusy():
		if !s.postToLoop(func() { s.cancelQuery(retries-1, done) }) {
			done()
		}
		return
	}
	s.waiter.Cancelled = true
	s.waiter.Wake()
	c := s.held.Conn
	if c == nil {
		done()
		return
	}
	c.Cancels++
	srv := s.srv
	srv.background.Add(1)
	go func() { // ends within the cancel timeout; Server.Close waits for it
		defer srv.background.Done()
		err := c.Cancel()
		done()
		if err != nil {
			srv.log.Warn("could not send cancel request", "error", err)
		}
		s.postToLoop(func() { s.recordCancelRequestResult(c, err) })
	}()
}

// recordCancelRequestResult records the outcome of a cancel request for the server connection c. If sending
// failed, the request may still arrive and cancel another session's statement on c, so c is marked
// as unsafe to reuse. recordCancelRequestResult also wakes the session, which may be waiting to release the
// connection.
func (s *session) recordCancelRequestResult(c *backend.Conn, err error) {
	c.Cancels--
	c.Hunted = c.Hunted || err != nil
	s.waiter.Wake()
}
