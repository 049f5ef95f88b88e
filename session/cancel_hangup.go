package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// While a statement runs, the proxy neither reads from the client nor writes to it, so it would not
// notice a disconnect. PostgreSQL's client_connection_check_interval does not help, because the
// server's client is the proxy. The event loop therefore wakes a session whose client hangs up. The
// session ends and cancels its statement. A statement that may commit, such as COMMIT or a write
// outside a transaction, is not cancelled: it continues as it would without a proxy. Either way, the
// backend keeps its slot in the pool until it has exited (conn_abandon.go).
//
// A request that the proxy has received in full is not lost either. If it may write, the session
// continues without its client until it has sent that request.
//
// A client that has only half-closed its socket may still be waiting for the response. To find out,
// the proxy sends it a message: if the client is gone, its host replies with a TCP reset.

// endState records whether the client has disconnected and whether the session must end.
type endState struct {
	hungUpAt     topology.Instant // when the client closed its side of the socket
	hangUpProbed bool             // a message was sent to the client after its hang-up, to detect whether it is gone
	// checkingTermination is set while the proxy checks whether a pg_terminate_backend call
	// targeted this client.
	checkingTermination bool
	terminated          bool // an administrator terminated the session; it must end soon
	ended               bool

	// The following fields record how far the login got, and so what to clean up or log when the
	// session ends.
	authenticated bool // the client has authenticated and counts toward Options.Clients
	loggedIn      bool // the login is complete, so the disconnection is logged
}

// halfCloseProbeDelay is how long the proxy waits before it probes a client that has half-closed
// its socket. Most responses arrive sooner.
const halfCloseProbeDelay = 100 * time.Millisecond

// handleClientHangUp records that the client has closed its side of the socket or that the
// connection is dead, and wakes the session. It runs on the session's event loop, outside the
// session's task.
func (s *session) handleClientHangUp() {
	if s.hungUpAt == 0 {
		s.hungUpAt = topology.Now()
	}
	if s.waiter.Task == nil && s.onShortcut() {
		s.loop.Start(s)
	}
	s.waiter.Waker().WakeOn(s.loop)
}

// checkClientDisconnect checks whether a client that has hung up is gone. It returns errSessionEnded if the
// session must end, and otherwise the time of the next check, if one is needed.
func (s *session) checkClientDisconnect() (recheckAt topology.Instant, err error) {
	switch remaining := halfCloseProbeDelay - topology.Now().Since(s.hungUpAt); {
	case s.client.Dead():
		if !s.req.CanEndWithoutLosingWrite() {
			return wait.Forever, nil
		}
		return wait.Forever, errSessionEnded
	// The proxy cannot send its test message to the client while a server message is only partly
	// forwarded. Forwarding the rest of the server message detects a dead client just as well.
	case s.hangUpProbed || s.req.ServerBytesLeft > 0:
		return wait.Forever, nil
	case remaining > 0:
		return wait.After(remaining), nil
	}
	s.hangUpProbed = true
	encoding, _ := s.settings.LastReported("server_encoding")
	_, err = s.client.Write(wire.AppendParameterStatus(nil, "server_encoding", encoding))
	if err != nil && s.req.CanEndWithoutLosingWrite() {
		return wait.Forever, errSessionEnded
	}
	return wait.Forever, nil
}

// batchMayCommit reports whether the running batch may commit even if no client reads its response.
func (s *session) batchMayCommit() bool {
	return s.held.OnLeader && s.txn.MayHaveCommitted(&s.req.Class)
}

// cancelAbandonedQuery cancels the running statement of a client that has disconnected, unless the
// statement may commit.
func (s *session) cancelAbandonedQuery(err error) {
	if errors.Is(err, errSessionEnded) && s.held.Conn != nil && s.req.SentToServer && s.req.HasPending() && !s.batchMayCommit() {
		s.cancelInBackground(s.held.Conn)
	}
}

// cancelInBackground sends a cancel request for a connection that is being discarded, and does not
// wait for the result. The pool repeats the request until the backend is gone.
func (s *session) cancelInBackground(c *backend.Conn) {
	c.Hunted = true
	s.srv.background.Add(1)
	go func() { // ends within the cancel timeout; Server.Close waits for it
		defer s.srv.background.Done()
		_ = c.Cancel()
	}()
}
