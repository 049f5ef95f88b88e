package session

import (
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// errTerminated ends a session as pg_terminate_backend does.
var errTerminated = &wire.Error{Severity: "FATAL", Code: sqlstate.AdminShutdown, Message: "terminating connection due to administrator command"}

// terminate ends the session with errTerminated and aborts its current request. It runs on the
// session's loop.
func (s *session) terminate() {
	switch c := s.held.Conn; {
	case s.ended:
	case !s.isBusy():
		s.close(errTerminated)
	case c == nil:
		s.terminated, s.waiter.Cancelled = true, true
		s.waiter.Wake()
	case s.relay.CloseCause == nil:
		s.terminated = true
		s.cancelInBackground(c)
		s.interruptConn(errTerminated)
	}
}
