package session

import (
	"errors"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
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
		if !s.canEndWithoutLosingWrite() {
			return wait.Forever, nil
		}
		return wait.Forever, errSessionEnded
	// The proxy cannot send its test message to the client while a server message is only partly
	// forwarded. Forwarding the rest of the server message detects a dead client just as well.
	case s.hangUpProbed || s.cycle.ServerBytesLeft > 0:
		return wait.Forever, nil
	case remaining > 0:
		return wait.After(remaining), nil
	}
	s.hangUpProbed = true
	encoding, _ := s.settings.LastReported("server_encoding")
	_, err = s.client.Write(wire.AppendParameterStatus(nil, "server_encoding", encoding))
	if err != nil && s.canEndWithoutLosingWrite() {
		return wait.Forever, errSessionEnded
	}
	return wait.Forever, nil
}

// canEndWithoutLosingWrite reports whether the session can end now without losing a write that the server
// would have committed on a direct connection.
func (s *session) canEndWithoutLosingWrite() bool {
	c := &s.cycle
	if !slices.ContainsFunc(c.Steps, func(st step) bool { return st.Action != exchange.ActionConsume }) {
		return false // the proxy's own query is running, and the client's batch waits behind it
	}
	// If the commands that apply the settings fail, the batch is skipped and must be sent again.
	awaitsSettings := slices.ContainsFunc(c.Pending(), func(st step) bool { return st.SyncsSettings() })
	sent := c.SentToServer && len(s.cycle.Out) == 0 && !c.IsCopying() && !awaitsSettings
	return (sent || !s.txn.MayHaveCommitted(&c.class)) && !s.laterInputMayWrite()
}

// laterInputMayWrite reports whether a client that is gone has sent anything after the current batch
// that may write or commit. Input that does not fit in the buffer counts as a write.
func (s *session) laterInputMayWrite() bool {
	return s.cycle.ClientBytesLeft > 0 || s.front.BytesToSkip > 0 || !s.front.ReadRemaining() || s.front.HasMessage(s.cycle.BatchLen, s.messageMayWrite)
}

// messageMayWrite reports whether a client message that has not been added to a batch may be part of
// a write or a commit.
func (s *session) messageMayWrite(typ byte, body []byte) bool {
	switch typ {
	case wire.Query, wire.Parse, wire.Bind:
		class, ok := s.classifyUnreadMessage(typ, body)
		return ok && !sqltext.IsRead(class.Kind)
	case wire.Execute:
		return s.txn.UnexecutedClass() != nil
	case wire.Describe, wire.Close, wire.Flush, wire.Sync: // a Sync commits what the current batch has written
		return s.cycle.AwaitingSync && !sqltext.IsRead(s.cycle.class.Kind)
	}
	return true
}

// batchMayCommit reports whether the running batch may commit even if no client reads its response.
func (s *session) batchMayCommit() bool {
	return s.held.OnLeader && s.txn.MayHaveCommitted(&s.cycle.class)
}

// cancelAbandonedQuery cancels the running statement of a client that has disconnected, unless the
// statement may commit.
func (s *session) cancelAbandonedQuery(err error) {
	if errors.Is(err, errSessionEnded) && s.held.Conn != nil && s.cycle.SentToServer && s.cycle.HasPending() && !s.batchMayCommit() {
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
