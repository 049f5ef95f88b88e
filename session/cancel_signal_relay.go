package session

import (
	"context"

	"github.com/lsnproxy/lsnproxy/internal/cancel"
	"github.com/lsnproxy/lsnproxy/internal/request"
)

// PeerClients gives access to the clients of other proxies. Its methods may block until ctx ends,
// and must be safe for concurrent use.
type PeerClients interface {
	// FindPID returns the results of Server.FindPID on the other proxies.
	FindPID(ctx context.Context, pid uint32) []PIDOwner
	// SignalPID calls Server.SignalPID on the other proxies.
	SignalPID(ctx context.Context, pid uint32, role string, terminate bool)
}

// SetPeerClients lets pg_cancel_backend and pg_terminate_backend reach the clients of other
// proxies. It must be called before Serve.
func (s *Server) SetPeerClients(peers PeerClients) { s.peerClients = peers }

// FindPID describes the client that was given this process ID at login, or returns false if there
// is none. It must not be called on an event loop.
func (s *Server) FindPID(pid uint32) (owner PIDOwner, found bool) {
	s.withSessionOfPID(pid, func(x *session) {
		owner.Role, found = x.source.Spec.Login.User, true
		if x.source.Home != nil {
			home := x.source.HomeOnLeader()
			owner.HasProcess = home != nil && home.PID() == pid
			owner.RunsElsewhere = x.isBusy() && x.held.Conn != home
		}
	})
	return owner, found
}

// SignalPID cancels the running statement of the client that has the given process ID and role. If
// terminate is true, it ends that client's session instead. It must not be called on an event loop.
func (s *Server) SignalPID(pid uint32, role string, terminate bool) {
	s.withSessionOfPID(pid, func(x *session) {
		if x.source.Spec.Login.User == role {
			x.cancelOrTerminate(terminate)
		}
	})
}

// withSessionOfPID finds the session that has the given process ID, if there is one, and calls f on
// that session's event loop. It skips console and replication sessions.
func (s *Server) withSessionOfPID(pid uint32, f func(*session)) {
	s.mu.Lock()
	x := s.mu.byPID[pid]
	s.mu.Unlock()
	if x == nil {
		return
	}
	x.loop.Call(func() {
		if !x.ended && !x.dedicatedTask {
			f(x)
		}
	})
}

// CancelClient cancels the running statement of the client with the given Client.ID, and reports
// whether that client exists. It must not be called on an event loop.
func (s *Server) CancelClient(id uint64) bool {
	return s.sumOverLoops(func(ls *loopState) int {
		for x := range ls.sessions {
			if x.id == id {
				if x.pid != 0 { // a client that is still logging in has no statement to cancel
					x.cancelOrTerminate(false)
				}
				return 1
			}
		}
		return 0
	}) > 0
}

// cancelOrTerminate terminates the session or cancels its statement. It runs on the session's loop.
func (s *session) cancelOrTerminate(terminate bool) {
	if terminate {
		s.terminate()
	} else {
		s.cancelQuery(0, func() {})
	}
}

// authorizeCancelOrTerminateCall checks whether the batch calls pg_cancel_backend or pg_terminate_backend for
// a client that the server cannot reach. If so, it stores the call in Cycle.Signal so that the
// proxy can deliver the signal. It returns an error for the client if the caller lacks the
// privilege.
func (s *session) authorizeCancelOrTerminateCall(b *request.Batch) error {
	s.req.Signal = nil
	call, ok := s.req.SignalCall(b)
	if !ok {
		return nil
	}
	signal := &cancel.Call{SignalCall: call}
	found := false
	if !s.waiter.ForGoroutine(&s.srv.background, func() { found = s.srv.findClientToSignal(signal) }) {
		return errProxyShuttingDown
	}
	if s.waiter.Cancelled {
		return errCancelled
	}
	owner := signal.Owner
	if !found || owner.HasProcess && (signal.IsLocal || call.Terminate || !owner.RunsElsewhere) {
		return nil
	}
	var verdict string
	err := s.relay.RunQueries(func() (err error) {
		verdict, err = s.relay.QueryValue(cancel.PrivilegeQuery(owner.Role))
		return err
	})
	switch {
	case err != nil:
		return err
	case verdict == "allowed":
		s.req.Signal = signal
	case verdict != "" && !owner.HasProcess: // if the target is a real server process, the server itself reports the missing privilege
		return cancel.DeniedError(call.Terminate, verdict == "superuser")
	}
	return nil
}

// findClientToSignal looks up the client that has the signal's process ID, stores it in signal.owner,
// and reports whether it was found. A client of this proxy takes precedence. If several other
// proxies have a client with that ID, none is chosen.
func (s *Server) findClientToSignal(signal *cancel.Call) bool {
	if signal.Owner, signal.IsLocal = s.FindPID(signal.PID); signal.IsLocal || s.peerClients == nil {
		return signal.IsLocal
	}
	owners := s.peerClients.FindPID(s.ctx, signal.PID)
	if len(owners) == 1 {
		signal.Owner = owners[0]
	}
	return len(owners) == 1
}

// cancelOrTerminateTargetClient carries out the batch's pg_cancel_backend or pg_terminate_backend call, if
// it succeeded and its target is a client that the server cannot reach.
func (s *session) cancelOrTerminateTargetClient() {
	signal, srv := s.req.Signal, s.srv
	switch {
	case signal == nil || !signal.Due:
	case signal.IsLocal && signal.PID == s.pid: // the caller's own statement has already ended
		s.terminated = s.terminated || signal.Terminate
	case signal.IsLocal:
		s.waiter.ForGoroutine(&s.srv.background, func() { srv.SignalPID(signal.PID, signal.Owner.Role, signal.Terminate) })
	default:
		s.waiter.ForGoroutine(&s.srv.background, func() { srv.peerClients.SignalPID(srv.ctx, signal.PID, signal.Owner.Role, signal.Terminate) })
	}
}

// PIDOwner describes the client that received a process ID at login.
type PIDOwner = cancel.PIDOwner
