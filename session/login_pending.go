package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// This file limits the clients that have not authenticated yet.

const (
	// for this long after connecting, a client is not dropped to make room for other clients
	pendingAuthGrace      = time.Second
	defaultMaxPendingAuth = 1000 // default limit on unauthenticated clients (Auth.Strangers) if Options.Clients is 0
)

// readFromUnauthenticatedClient reads more input from a client that has not authenticated. If the proxy is waiting
// for too many such clients, it disconnects those that have been silent longest, so that they
// cannot lock out clients that respond promptly.
func (s *session) readFromUnauthenticatedClient() error {
	s.trackUnauthenticatedClient()
	defer s.untrackUnauthenticatedClient()
	if !s.clientIn.Attached() { // wait for data first, so that a silent client occupies no input buffer
		s.waiter.Park(wait.At(s.connectedAt.Add(s.srv.options().LoginTimeout)), reactor.Interest{Conn: s.client})
	}
	return s.readClient()
}

func (s *session) trackUnauthenticatedClient() {
	ls, srv := s.loopState, s.srv
	s.pendingAuthElem = ls.pendingAuth.PushBack(s)
	srv.numPendingAuth.Add(1)
	for range 4 { // drop up to four waiting clients for each new client, so that their number falls to the limit
		x := ls.pendingAuth.Front().Value.(*session)
		if srv.numPendingAuth.Load() <= srv.maxUnauthenticatedClients() || x == s || time.Since(x.connectedAt) <= pendingAuthGrace {
			return
		}
		if x.client.Unread() { // the client has sent data that the proxy has not read yet
			ls.pendingAuth.MoveToBack(x.pendingAuthElem)
			continue
		}
		srv.counters.StrangersDropped.Add(1)
		_, _ = x.client.TryWrite((&wire.Error{Severity: "FATAL", Code: sqlstate.TooManyConnections, Message: "sorry, too many clients already"}).Append(nil))
		x.untrackUnauthenticatedClient()
		_ = x.client.Close()
	}
}

func (s *session) untrackUnauthenticatedClient() {
	if s.pendingAuthElem != nil {
		s.loopState.pendingAuth.Remove(s.pendingAuthElem)
		s.pendingAuthElem = nil
		s.srv.numPendingAuth.Add(-1)
	}
}

func (s *Server) maxUnauthenticatedClients() int64 {
	switch {
	case s.options().Auth.Strangers > 0:
		return int64(s.options().Auth.Strangers)
	case s.options().Clients > 0:
		return int64(max(s.options().Clients/4, 1))
	}
	return defaultMaxPendingAuth
}
