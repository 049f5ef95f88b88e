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

// leaving is what says that the client has gone, or that the session is to end.
type leaving struct {
	hungUp     topology.Instant // when the client has ended its side
	probed     bool             // something was sent since, to see whether it is there
	accused    bool             // its process was terminated: it is being found out whether that was meant for it
	terminated bool             // by an administrator: to end soon
	ended      bool
}

// listening is how long a client that has ended its side is taken to be there without being
// asked: most answers come sooner.
const listening = 100 * time.Millisecond

// clientHungUp hears that the client has ended its side, or that the connection is dead. It runs
// on the session's loop, outside its task.
func (s *session) clientHungUp() {
	if s.hungUp == 0 {
		s.hungUp = topology.Now()
	}
	if s.task == nil && s.onShortcut() {
		s.loop.Start(s)
	}
	s.waker().WakeOn(s.loop)
}

// checkHangUp finds out whether a client that has hung up is gone, which ends the session, and
// returns when to look again if that is not known yet.
func (s *session) checkHangUp() (again time.Time, err error) {
	switch left := listening - topology.Now().Since(s.hungUp); {
	case s.client.Dead():
		if !s.losesNothing() {
			return noDeadline, nil
		}
		return noDeadline, errEnd
	case s.probed || s.cycle.skip > 0: // in the middle of a message, whose rest will tell
		return noDeadline, nil
	case left > 0:
		return time.Now().Add(left), nil
	}
	s.probed = true
	_, err = s.client.Write(wire.AppendParameterStatus(nil, "server_encoding", s.params["server_encoding"]))
	if err != nil && s.losesNothing() {
		return noDeadline, errEnd
	}
	return noDeadline, nil
}

// losesNothing reports whether the session can end now without anything being lost that the
// server would have done for the client without a proxy.
func (s *session) losesNothing() bool {
	return !s.mayLast() || len(s.up) == 0 && s.cycle.input != inputCopy
}

// mayLast reports whether what is under way may last though nobody hears its answer.
func (s *session) mayLast() bool { return s.onLeader && s.mayHaveCommitted(&s.cycle.class) }

// recall has the server stop what it is doing for a client that is gone, unless it may last.
func (s *session) recall(err error) {
	if errors.Is(err, errEnd) && s.conn != nil && s.cycle.written && s.cycle.head < len(s.cycle.steps) && !s.mayLast() {
		s.stop(s.conn)
	}
}

// stop cancels what runs on a connection that is given up.
func (s *session) stop(c *backend.Conn) {
	s.srv.loads.Add(1)
	go func() { // ends by itself within the cancel's time limit; Server.Close waits for it
		defer s.srv.loads.Done()
		_ = c.Cancel()
	}()
}
