package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A client that is gone would leave its statement behind: while that runs there is nothing to
// read from it and nothing to write to it. PostgreSQL can look for that itself
// (client_connection_check_interval), but what it sees is the proxy. So the loop wakes a session
// whose client hangs up, and the session ends: its place in the pool is free, and what its server
// was doing is cancelled, unless that may last, as a COMMIT or a write outside a transaction does.
// Such a statement goes on as without a proxy: the server is left to find that nobody listens.
//
// A client that has only ended its side may be waiting for the answer nevertheless. Whether
// somebody is there is seen when something is sent to him: the host of one who is gone
// answers with a reset.

// endState is what says that the client has gone, or that the session is to end.
type endState struct {
	hungUpAt            topology.Instant // when the client has ended its side
	hangUpProbed        bool             // something was sent since, to see whether it is there
	checkingTermination bool             // its process was terminated: it is being found out whether that was meant for it
	terminated          bool             // by an administrator: to end soon
	ended               bool
}

// halfCloseProbeDelay is how long a client that has ended its side is taken to be there without being
// asked: most answers come sooner.
const halfCloseProbeDelay = 100 * time.Millisecond

// handleClientHangUp hears that the client has ended its side, or that the connection is dead. It runs
// on the session's loop, outside its task.
func (s *session) handleClientHangUp() {
	if s.hungUpAt == 0 {
		s.hungUpAt = topology.Now()
	}
	if s.task == nil && s.onShortcut() {
		s.loop.Start(s)
	}
	s.waker().WakeOn(s.loop)
}

// checkHangUp finds out whether a client that has hung up is gone, which ends the session, and
// returns when to look again if that is not known yet.
func (s *session) checkHangUp() (recheckAt time.Time, err error) {
	switch remaining := halfCloseProbeDelay - topology.Now().Since(s.hungUpAt); {
	case s.client.Dead():
		if !s.canEndWithoutLoss() {
			return noDeadline, nil
		}
		return noDeadline, errSessionEnded
	case s.hangUpProbed || s.cycle.serverBytesLeft > 0: // in the middle of a message, whose rest will tell
		return noDeadline, nil
	case remaining > 0:
		return time.Now().Add(remaining), nil
	}
	s.hangUpProbed = true
	_, err = s.client.Write(wire.AppendParameterStatus(nil, "server_encoding", s.reportedParams["server_encoding"]))
	if err != nil && s.canEndWithoutLoss() {
		return noDeadline, errSessionEnded
	}
	return noDeadline, nil
}

// canEndWithoutLoss reports whether the session can end now without anything being lost that the
// server would have done for the client without a proxy.
func (s *session) canEndWithoutLoss() bool {
	return !s.batchMayCommit() || len(s.serverOut) == 0 && s.cycle.input != inputCopy
}

// batchMayCommit reports whether what is under way may last though nobody hears its answer.
func (s *session) batchMayCommit() bool { return s.onLeader && s.mayHaveCommitted(&s.cycle.class) }

// cancelAbandonedQuery has the server stop what it is doing for a client that is gone, unless it may last.
func (s *session) cancelAbandonedQuery(err error) {
	if errors.Is(err, errSessionEnded) && s.serverConn != nil && s.cycle.sentToServer && s.cycle.nextPending < len(s.cycle.steps) && !s.batchMayCommit() {
		s.cancelInBackground(s.serverConn)
	}
}

// cancelInBackground cancels what runs on a connection that is given up.
func (s *session) cancelInBackground(c *backend.Conn) {
	s.srv.background.Add(1)
	go func() { // ends by itself within the cancel's time limit; Server.Close waits for it
		defer s.srv.background.Done()
		_ = c.Cancel()
	}()
}
