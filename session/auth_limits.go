package session

import (
	"errors"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// What clients may do that have not proved who they are.

const (
	impolite  = 10          // failed proofs from an address in a minute: from then on answers wait
	remorse   = time.Minute // for as long as the count goes back
	hesitance = time.Second // is how long they wait
	courtesy  = time.Second // a client is not sent away sooner than that for others
	maxBlamed = 10_000      // addresses that are counted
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

// failures counts failed proofs by where they come from.
type failures struct {
	mu sync.Mutex
	by map[netip.Addr]*blame
}

type blame struct {
	count int
	since time.Time
}

// whence is what is blamed: of IPv6 a host has a whole network.
func whence(a netip.Addr) netip.Addr {
	if a.Is6() {
		p, _ := a.WithZone("").Prefix(64)
		return p.Addr()
	}
	return a
}

// blame counts a failure.
func (f *failures) blame(a netip.Addr) {
	now := time.Now()
	f.mu.Lock()
	defer f.mu.Unlock()
	b := f.by[whence(a)]
	if b == nil || now.Sub(b.since) >= remorse {
		if len(f.by) >= maxBlamed {
			f.forgiveLocked(now)
		}
		b = &blame{since: now}
		f.by[whence(a)] = b
	}
	b.count++
}

// forgiveLocked makes room: those whose time is over go, or else anybody.
func (f *failures) forgiveLocked(now time.Time) {
	for a, b := range f.by {
		if now.Sub(b.since) >= remorse {
			delete(f.by, a)
		}
	}
	for a := range f.by {
		if len(f.by) < maxBlamed {
			return
		}
		delete(f.by, a)
	}
}

// many reports whether there were too many.
func (f *failures) many(a netip.Addr) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	b := f.by[whence(a)]
	return b != nil && b.count >= impolite && time.Since(b.since) < remorse
}

// verdict is what comes of a proof; why is for the log. Who guesses passwords is to wait for
// the answer, whatever it is, or no answer would be one.
func (s *session) verdict(c *claim, right bool, why string) error {
	f := &s.srv.gate.failures
	if !c.sameHost && f.many(c.from) {
		s.srv.counters.LoginsDelayed.Add(1)
		s.task.Sleep(hesitance)
	}
	if right {
		return nil
	}
	if !c.sameHost {
		f.blame(c.from)
	}
	return wrongPassword(c, why)
}

// wrongPassword is what PostgreSQL says whatever the reason is.
func wrongPassword(c *claim, why string) error {
	return refuse(sqlstate.InvalidPassword, `password authentication failed for user "`+c.key.user+`"`, why)
}

// report tells the operator why a client was refused. Clients are told no more than
// PostgreSQL tells them.
func (s *session) report(c *claim, err error) {
	var why string
	if r, ok := errors.AsType[*refusal](err); ok {
		why = r.why
	} else if told, ok := errors.AsType[*wire.Error](err); ok && strings.HasPrefix(told.Code, "28") {
		why = told.Message
	} else {
		return
	}
	s.srv.counters.LoginsRefused.Add(1)
	s.srv.log.Warn("login refused", "user", c.key.user, "database", c.database, "client", c.address(), "why", why)
}
