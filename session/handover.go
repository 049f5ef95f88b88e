package session

import (
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// When another process of the proxy takes this one's place, clients go over to it without
// noticing: their sockets do, and with them the state of their sessions. That is little between
// two transactions, when a session holds no server connection. So idle clients go at once, and
// busy ones at the end of their transaction. Who cannot go is served here until he leaves.

// Successor has another process serve a client: it gets the socket, of which it may give away
// copies only, and the session's state. false: the client stays. It may take its time.
type Successor func(socket int, state []byte) bool

// movingAtOnce is how many idle clients of a loop are on their way at once. Busy ones, for whom
// each moment counts, come right behind these.
const movingAtOnce = 32

// succession is another process that serves clients, too.
type succession struct {
	successor atomic.Pointer[Successor] // takes the clients over; nil: none does
	overlaps  atomic.Bool               // it, or the one before, serves clients until one of the two ends

	// refusesInput is set when the successor has refused a session with unprocessed input. From then
	// on sessions are offered only when they have none.
	refusesInput atomic.Bool
}

// HandOver accepts no more clients, and has another process take those that are there. It returns
// at once. Close has to follow, when nobody is left or when the others have had time enough.
func (s *Server) HandOver(to Successor) {
	s.stopAccepting()
	s.overlaps.Store(true)
	s.successor.Store(&to)
	s.loads.Go(func() { // ends with the server's context; Close waits for it
		for s.ctx.Err() == nil {
			s.sumLoops((*loopSessions).handOverIdle)
			s.pause(clientsLook)
		}
	})
}

// Clients returns how many are there.
func (s *Server) Clients() int { return int(s.count.Load()) }

// Barred reports whether anybody waits, or would, for a pause to end: only this process can tell them.
func (s *Server) Barred() bool {
	b := s.barrier.bars.Load()
	return b != nil && len(b.paused)+len(b.suspended) > 0
}

// handOverIdle wakes idle sessions that can be handed over, and returns how many.
func (h *loopSessions) handOverIdle() (woken int) {
	for x := range h.sessions {
		if h.moving+woken >= movingAtOnce {
			break
		}
		if !x.busy() && x.db != nil && x.mayHandOver() {
			h.loop.Start(x)
			woken++
		}
	}
	return woken
}

// mayHandOver reports whether there is another process to serve the client, and the session depends
// on nothing that only this one has.
func (s *session) mayHandOver() bool {
	return s.srv.successor.Load() != nil && s.status == wire.Idle && s.conn == nil && s.pinned == route.PinNone && !s.stays &&
		!s.relaying && !s.aborted && !s.accused && !s.terminated && s.severed == nil && s.unresolvedLost == nil && !s.longName &&
		s.touched == "" && (s.desk == nil || s.skip == 0 && !s.late.any() && len(s.cursors) == 0 && (s.in.Len() == 0 || !s.srv.refusesInput.Load()))
}

// handOver has another process serve the client, if it can. Then errEnd ends the session here,
// without a word to the client.
func (s *session) handOver() error {
	if s.client.TLS() != nil { // whose keys cannot be had
		s.stays = true
		return nil
	}
	s.peers.moving++
	defer func() { s.peers.moving-- }()
	state, ok := s.pack()
	if !ok {
		return nil
	}
	s.client.Detach()
	if !s.client.Whole() { // he has just said something: it may do after that
		return s.rejoin()
	}
	taken := false
	s.task.Offload(func() { taken = (*s.srv.successor.Load())(s.client.Descriptor(), state) })
	if taken {
		s.greeted = false // the log need not say that the client has left
		return errEnd
	}
	if s.in.Len() > 0 {
		s.srv.refusesInput.Store(true)
	} else {
		s.stays = true
	}
	return s.rejoin()
}

// rejoin has the client served here again.
func (s *session) rejoin() error {
	if s.loop.Attach(s.client) != nil {
		return errEnd
	}
	return nil
}

// packWait is how long a client is kept waiting for what its session has seen to be told by
// positions. If it takes longer, the next pause between transactions may do.
const packWait = time.Second

// pack returns the session's state. What it has seen is known to another process only by
// positions. So the servers are asked for them first, as for a client who takes a token along.
// false: it cannot be told now.
func (s *session) pack() (state []byte, ok bool) {
	s.cancelled, s.policy = false, s.standing
	if s.sight.Node() != noNode && s.overtakeBeforeToken(&route.Class{Reason: route.ReasonDML}) != nil || !s.settle(time.Now().Add(packWait)) {
		return nil, false
	}
	v := s.srv.board.View()
	token := func(p lsn.Position) string {
		if p.IsZero() {
			return ""
		}
		return v.Token(p).String()
	}
	m, packed := s.memory.Carry(), stateOf(s)
	packed.Token, packed.Told, packed.Lost, packed.Owed = token(m.Token), token(m.Told), token(m.Lost), m.Owed
	return packed.encode()
}
