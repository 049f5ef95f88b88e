package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// This file limits the clients that have not authenticated yet.

const (
	courtesy         = time.Second // a client is not disconnected for others sooner than this
	defaultStrangers = 1000        // the default of Auth.Strangers without a limit on clients
)

// listen reads more of what a client that has not proved itself says. If too many are listened
// to, the one who has said nothing for longest is sent away: whoever comes and goes on in time is
// not kept out by those who do not.
func (s *session) listen() error {
	s.enterStrangers()
	defer s.leaveStrangers()
	if !s.in.Attached() { // who says nothing needs no buffer
		s.task.Wait(s.begun.Add(s.srv.options().LoginTimeout), reactor.Interest{Conn: s.client})
	}
	return s.fill()
}

func (s *session) enterStrangers() {
	h, srv := s.peers, s.srv
	s.stranger = h.strangers.PushBack(s)
	srv.strangers.Add(1)
	for range 4 { // so that they become fewer
		x := h.strangers.Front().Value.(*session)
		if srv.strangers.Load() <= srv.maxStrangers() || x == s || time.Since(x.begun) <= courtesy {
			return
		}
		if x.client.Unread() { // it is not the client that is late
			h.strangers.MoveToBack(x.stranger)
			continue
		}
		srv.counters.StrangersDropped.Add(1)
		_, _ = x.client.TryWrite((&wire.Error{Severity: "FATAL", Code: sqlstate.TooManyConnections, Message: "sorry, too many clients already"}).Append(nil))
		x.leaveStrangers()
		_ = x.client.Close()
	}
}

func (s *session) leaveStrangers() {
	if s.stranger != nil {
		s.peers.strangers.Remove(s.stranger)
		s.stranger = nil
		s.srv.strangers.Add(-1)
	}
}

func (s *Server) maxStrangers() int64 {
	switch {
	case s.options().Auth.Strangers > 0:
		return int64(s.options().Auth.Strangers)
	case s.options().Clients > 0:
		return int64(max(s.options().Clients/4, 1))
	}
	return defaultStrangers
}
