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

// maxConcurrentHandOvers is how many idle clients of a loop are on their way at once. Busy ones, for whom
// each moment counts, come right behind these.
const maxConcurrentHandOvers = 32

// takeOverState is another process that serves clients, too.
type takeOverState struct {
	successor          atomic.Pointer[Successor] // takes the clients over; nil: none does
	otherProcessActive atomic.Bool               // it, or the one before, serves clients until one of the two ends

	// successorRejectsInput is set when the successor has refused a session with unprocessed input. From then
	// on sessions are offered only when they have none.
	successorRejectsInput atomic.Bool
}

// HandOver accepts no more clients, and has another process take those that are there. It returns
// at once. Close has to follow, when nobody is left or when the others have had time enough.
func (s *Server) HandOver(to Successor) {
	s.stopAccepting()
	s.otherProcessActive.Store(true)
	s.successor.Store(&to)
	s.background.Go(func() { // ends with the server's context; Close waits for it
		for s.ctx.Err() == nil {
			s.sumOverLoops((*loopState).handOverIdle)
			s.sleep(clientPollInterval)
		}
	})
}

// Clients returns how many are there.
func (s *Server) Clients() int { return int(s.numClients.Load()) }

// Barred reports whether anybody waits, or would, for a pause to end: only this process can tell them.
func (s *Server) Barred() bool {
	b := s.barrier.state.Load()
	return b != nil && len(b.paused)+len(b.suspended) > 0
}

// handOverIdle wakes idle sessions that can be handed over, and returns how many.
func (ls *loopState) handOverIdle() (woken int) {
	for x := range ls.sessions {
		if ls.handOversInFlight+woken >= maxConcurrentHandOvers {
			break
		}
		if !x.isBusy() && x.db != nil && x.mayHandOver() {
			ls.loop.Start(x)
			woken++
		}
	}
	return woken
}

// mayHandOver reports whether there is another process to serve the client, and the session depends
// on nothing that only this one has.
func (s *session) mayHandOver() bool {
	return s.srv.successor.Load() != nil && s.txnStatus == wire.Idle && s.serverConn == nil && s.pins == route.PinNone && !s.noHandOver &&
		!s.dedicatedTask && !s.txnLost && !s.checkingTermination && !s.terminated && s.txnLostErr == nil && s.unresolvedOnLostConn == nil && !s.unnamedTooLong &&
		s.dirtySettings == "" && (s.requestState == nil || s.clientBytesToSkip == 0 && !s.deferred.hasAny() && len(s.cursors) == 0 && (s.clientIn.Len() == 0 || !s.srv.successorRejectsInput.Load()))
}

// handOver has another process serve the client, if it can. Then errSessionEnded ends the session here,
// without a word to the client.
func (s *session) handOver() error {
	if s.client.TLS() != nil { // whose keys cannot be had
		s.noHandOver = true
		return nil
	}
	s.loopState.handOversInFlight++
	defer func() { s.loopState.handOversInFlight-- }()
	state, ok := s.exportState()
	if !ok {
		return nil
	}
	s.client.Detach()
	if !s.client.Whole() { // he has just said something: it may do after that
		return s.reattachClient()
	}
	accepted := false
	s.task.Offload(func() { accepted = (*s.srv.successor.Load())(s.client.Descriptor(), state) })
	if accepted {
		s.loggedIn = false // the log need not say that the client has left
		return errSessionEnded
	}
	if s.clientIn.Len() > 0 {
		s.srv.successorRejectsInput.Store(true)
	} else {
		s.noHandOver = true
	}
	return s.reattachClient()
}

// reattachClient has the client served here again.
func (s *session) reattachClient() error {
	if s.loop.Attach(s.client) != nil {
		return errSessionEnded
	}
	return nil
}

// exportTokenTimeout is how long a client is kept waiting for what its session has seen to be told by
// positions. If it takes longer, the next pause between transactions may do.
const exportTokenTimeout = time.Second

// exportState returns the session's state. What it has seen is known to another process only by
// positions. So the servers are asked for them first, as for a client who takes a token along.
// false: it cannot be told now.
func (s *session) exportState() (state []byte, ok bool) {
	s.cancelled, s.policy = false, s.sessionPolicy
	if s.followerRead.Node() != noNode && s.ensureVisibilityForToken(&route.Class{Reason: route.ReasonDML}) != nil || !s.completeToken(time.Now().Add(exportTokenTimeout)) {
		return nil, false
	}
	v := s.srv.board.View()
	token := func(p lsn.Position) string {
		if p.IsZero() {
			return ""
		}
		return v.Token(p).String()
	}
	m, exported := s.tokenState.Export(), newSessionState(s)
	exported.Token, exported.Told, exported.Lost, exported.Owed = token(m.Token), token(m.Reported), token(m.Lost), m.ReportDue
	return exported.encode()
}
