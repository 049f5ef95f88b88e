package session

import (
	"net"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/sessionstate"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// During a take-over, clients move to the new process without noticing: the old process passes on
// their sockets and the state of their sessions. That state is small between transactions, when a
// session holds no server connection. So idle clients are handed over at once, and busy clients at
// the end of their transaction. The old process keeps serving clients that cannot be handed over.

// Successor offers a client's socket and session state to the new process, and reports whether that
// process accepted them. If it returns false, the client stays with this process. A Successor may
// block. It must not close the socket, and may pass on only duplicates of the descriptor.
type Successor func(socket int, state []byte) bool

// maxConcurrentHandOvers limits the idle clients per loop that are being handed over at once. The
// limit keeps the queue short for busy clients, whose requests wait during their hand-over.
const maxConcurrentHandOvers = 32

// quietHandOverInterval is how often a take-over looks for idle sessions to hand over while no
// hand-over is in progress. A busy session hands itself over at the end of its transaction.
const quietHandOverInterval = 200 * time.Millisecond

// takeOverState holds the server's state during a take-over.
type takeOverState struct {
	successor          atomic.Pointer[Successor]    // passes clients to the new process; nil until a take-over begins
	remainingChanged   chan struct{}                // signals that fewer clients may remain in this process; created before the successor field is set
	predecessorActive  atomic.Bool                  // the process that this one took over from is still serving clients
	predecessorClients atomic.Pointer[ClientCounts] // counts of the clients that remain in the old process; nil if it has reported none

	// successorRejectsInput is set when the new process has refused a session that had unprocessed
	// client input. From then on, a session is offered only when it has no such input.
	successorRejectsInput atomic.Bool
}

// HandOver stops accepting clients and starts to hand the connected ones over to another process.
// It returns immediately. The caller must call Close when no client is left or it has waited long
// enough.
func (s *Server) HandOver(to Successor) {
	s.stopAccepting()
	s.remainingChanged = make(chan struct{}, 1)
	s.successor.Store(&to)
	s.background.Go(func() { // ends with the server's context; Close waits for it
		for s.ctx.Err() == nil {
			if s.sumOverLoops((*loopState).handOverIdleSessions) > 0 {
				s.sleep(clientPollInterval)
			} else {
				s.sleep(quietHandOverInterval)
			}
		}
	})
}

// Clients returns the number of connected clients.
func (s *Server) Clients() int { return int(s.numClients.Load()) }

// Barred reports whether any pause, write pause or suspension is in effect.
func (s *Server) Barred() bool {
	b := s.barrier.state.Load()
	return b != nil && len(b.paused)+len(b.suspended) > 0 || s.WritesPaused()
}

// handOverIdleSessions wakes idle sessions that can be handed over, and returns the number of hand-overs
// that are now in progress.
func (ls *loopState) handOverIdleSessions() int {
	woken := 0
	for x := range ls.sessions {
		if ls.handOversInFlight+woken >= maxConcurrentHandOvers {
			break
		}
		if !x.isBusy() && x.db != nil && x.mayHandOver() {
			ls.loop.Start(x)
			woken++
		}
	}
	return ls.handOversInFlight + woken
}

// mayHandOver reports whether a take-over is in progress and the session has no state that must
// stay in this process.
func (s *session) mayHandOver() bool {
	return s.srv.successor.Load() != nil && !s.txn.IsOpen() && s.held.Conn == nil && s.held.Pins == route.PinNone && !s.noHandOver &&
		!s.dedicatedTask && !s.checkingTermination && !s.terminated && s.held.UnresolvedOnLostConn == nil && !s.statements.UnnamedTooLong &&
		s.settings.Dirty == "" && (s.requestState == nil || s.front.BytesToSkip == 0 && !s.settings.HasDeferred() && s.cursors.IsEmpty() && (s.front.In.Len() == 0 || !s.srv.successorRejectsInput.Load()))
}

// handOver offers the client to the new process. If the process accepts it, handOver returns
// errSessionEnded, which ends the local session without a message to the client.
func (s *session) handOver() error {
	if s.client.TLS() != nil { // the TLS session keys cannot be exported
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
	if !s.client.Whole() { // the loop holds unsent output; try again after it is sent
		return s.reattachClient()
	}
	accepted := false
	s.waiter.Task.Offload(func() { accepted = (*s.srv.successor.Load())(s.client.Descriptor(), state) })
	if accepted {
		s.loggedIn = false // do not log the hand-over as a disconnection
		return errSessionEnded
	}
	switch {
	case s.front.In.Len() > 0:
		s.srv.successorRejectsInput.Store(true)
	case s.proxied: // an older version may have refused the PROXY protocol address; retry without it, since it is now only for display
		s.proxied = false
	default:
		s.noHandOver = true
	}
	return s.reattachClient()
}

// reattachClient attaches the client's socket to the loop again after a hand-over that did not
// happen.
func (s *session) reattachClient() error {
	if s.loop.Attach(s.client) != nil {
		return errSessionEnded
	}
	return nil
}

// exportTokenTimeout is how long a hand-over waits to learn the LSNs of the session's latest reads
// and writes. After a timeout, the hand-over is tried again between later transactions.
const exportTokenTimeout = time.Second

// exportState returns the session's encoded state for the new process. That process learns of the
// session's reads and writes only through the token, so exportState first brings the token up to
// date. ok is false if that is not possible now, or if the state is too large.
func (s *session) exportState() (state []byte, ok bool) {
	s.waiter.Cancelled, s.policy.Current = false, s.policy.Session
	if s.token.FollowerRead.Node() != noNode && s.token.AwaitLeaderBeforeReport(&route.Class{Reason: route.ReasonDML}) != nil || !s.token.Resolve(wait.After(exportTokenTimeout)) {
		return nil, false
	}
	v := s.srv.board.View()
	if v.Reuses != 0 { // the new process cannot tell two timelines with one number apart, so this one records any loss
		s.token.Memory.ImportToken(v, lsn.Position{})
	}
	return newSessionState(s, v).Encode()
}

// newSessionState collects what the new process needs to continue the session.
func newSessionState(s *session, v *topology.View) *sessionstate.State {
	login := &s.source.Spec.Login
	state := &sessionstate.State{
		PID: s.pid, CancelKey: s.cancelKey, ConnectedAt: s.connectedAt,
		User: login.User, Database: login.Database, DBName: login.DBName, ClientUser: s.source.Spec.ClientUser,
		Params: login.Params, Triggers: login.Triggers, Secret: login.Secret.Carry(),
		ReadOnlyEndpoint: s.readOnlyEndpoint, Variables: s.policy.Startup,
		Tokens: sessionstate.NewTokens(v, s.token.Memory.Export()), DDLCount: s.db.ChangeCount(),
		Settings: s.settings.Current, ReportedParams: s.settings.Reported, Input: s.front.In.Bytes(),
	}
	if s.proxied {
		state.ProxiedAddr = s.client.RemoteAddr().(*net.TCPAddr).AddrPort()
	}
	state.Statements = s.statements.Export(state.DDLCount)
	return state
}
