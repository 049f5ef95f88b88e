package session

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/hex"
	"strconv"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The server cannot deliver pg_cancel_backend or pg_terminate_backend to a client whose process ID
// belongs to no server process. A cancel also cannot reach a client of another proxy whose
// statement is running in a different process. The proxy delivers the signal to such a client
// itself, if the calling statement is a simple call whose target is known before it runs (a
// route.SignalCall).
//
// The proxy first queries the caller's connection for the privileges that pg_signal_backend checks
// (storage/ipc/signalfuncs.c). The statement then runs unchanged, so the server checks EXECUTE on
// the function and chooses the result's format. For a process ID that does not exist, the server
// sends a warning and the value false. The proxy drops the warning and changes the value to true.

// PIDOwner describes the client that received a process ID at login.
type PIDOwner struct {
	Role          string // the role of the client's server connections
	HasProcess    bool   // the ID belongs to a real server process that is assigned to the client
	RunsElsewhere bool   // the client has a request in progress, but not in its assigned server process
}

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
		owner.Role, found = x.connSpec.login.User, true
		if x.home.conn != nil {
			home := x.homeConnOnLeader()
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
		if x.connSpec.login.User == role {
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

// cancelOrTerminateCall is a pg_cancel_backend or pg_terminate_backend call whose target client the server
// cannot reach. The proxy signals that client itself after the call has run.
type cancelOrTerminateCall struct {
	route.SignalCall
	owner   PIDOwner
	isLocal bool // the target is a client of this process
	due     bool // the call's result shows that the proxy must now signal the target client
}

// authorizeCancelOrTerminateCall checks whether the batch calls pg_cancel_backend or pg_terminate_backend for
// a client that the server cannot reach. If so, it stores the call in s.cycle.signal so that the
// proxy can deliver the signal. It returns an error for the client if the caller lacks the
// privilege.
func (s *session) authorizeCancelOrTerminateCall(b *batch) error {
	s.cycle.signal = nil
	call, ok := s.parseCancelOrTerminateCall(b)
	if !ok {
		return nil
	}
	signal := &cancelOrTerminateCall{SignalCall: call}
	found := false
	if !s.waiter.ForGoroutine(&s.srv.background, func() { found = s.srv.findClientToSignal(signal) }) {
		return errProxyShuttingDown
	}
	if s.waiter.Cancelled {
		return errCancelled
	}
	owner := signal.owner
	if !found || owner.HasProcess && (signal.isLocal || call.Terminate || !owner.RunsElsewhere) {
		return nil
	}
	var verdict string
	err := s.queryBeforeBatch(func() (err error) {
		verdict, err = s.queryValue(buildSignalPrivilegeQuery(owner.Role))
		return err
	})
	switch {
	case err != nil:
		return err
	case verdict == "allowed":
		s.cycle.signal = signal
	case verdict != "" && !owner.HasProcess: // if the target is a real server process, the server itself reports the missing privilege
		return newSignalDeniedError(call.Terminate, verdict == "superuser")
	}
	return nil
}

// findClientToSignal looks up the client that has the signal's process ID, stores it in signal.owner,
// and reports whether it was found. A client of this proxy takes precedence. If several other
// proxies have a client with that ID, none is chosen.
func (s *Server) findClientToSignal(signal *cancelOrTerminateCall) bool {
	if signal.owner, signal.isLocal = s.FindPID(signal.PID); signal.isLocal || s.peerClients == nil {
		return signal.isLocal
	}
	owners := s.peerClients.FindPID(s.ctx, signal.PID)
	if len(owners) == 1 {
		signal.owner = owners[0]
	}
	return len(owners) == 1
}

// buildSignalPrivilegeQuery returns SQL that checks whether the current user may signal a backend of the
// given role. The query returns "allowed", "denied", or "superuser" if only a superuser may do so.
func buildSignalPrivilegeQuery(role string) string {
	return `SELECT CASE WHEN target.rolsuper AND NOT caller.rolsuper THEN 'superuser'
 WHEN pg_catalog.pg_has_role(target.oid, 'USAGE') OR pg_catalog.pg_has_role('pg_signal_backend', 'USAGE') THEN 'allowed' ELSE 'denied' END
 FROM pg_catalog.pg_roles target, pg_catalog.pg_roles caller WHERE caller.rolname OPERATOR(pg_catalog.=) CURRENT_USER
 AND target.rolname OPERATOR(pg_catalog.=) pg_catalog.convert_from(pg_catalog.decode('` + hex.EncodeToString([]byte(role)) + `', 'hex'), pg_catalog.getdatabaseencoding())`
}

func newSignalDeniedError(terminate, needsSuperuser bool) *wire.Error {
	e := &wire.Error{
		Code: sqlstate.InsufficientPrivilege, Message: "permission denied to cancel query",
		Detail: `The caller needs the privileges of the client's role or of the role "pg_signal_backend".`,
	}
	if terminate {
		e.Message = "permission denied to terminate process"
	}
	if needsSuperuser {
		e.Detail = "The client is a superuser, so the caller must be one too."
	}
	return e
}

// parseCancelOrTerminateCall returns the parsed call if the batch executes a single call of pg_cancel_backend
// or pg_terminate_backend and nothing else.
func (s *session) parseCancelOrTerminateCall(b *batch) (call route.SignalCall, ok bool) {
	if !b.complete || !s.held.OnLeader || s.txn.ServerStatus() == wire.Failed || s.settings.Syntax != sqltext.DefaultSyntax {
		return call, false
	}
	var steps []*step
	for i := range s.cycle.Steps {
		switch st := &s.cycle.Steps[i]; st.Type {
		case wire.Query, wire.Bind, wire.Execute, wire.FunctionCall:
			if st.Size == 0 || st.Off+st.Size > s.cycle.BatchLen {
				return call, false
			}
			steps = append(steps, st)
		}
	}
	if len(steps) == 1 && steps[0].Type == wire.Query {
		text, _, _ := wire.CString(s.stepBody(steps[0]))
		call, ok = route.ParseSignalCall(text)
		return call, ok && call.PID != 0
	}
	if len(steps) != 2 || steps[0].Type != wire.Bind || steps[0].Stmt == nil || steps[1].Type != wire.Execute {
		return call, false
	}
	bind := s.stepBody(steps[0])
	bound, _, _ := wire.CString(bind)
	executed, _, _ := wire.CString(s.stepBody(steps[1]))
	text, _, _ := wire.CString(steps[0].Stmt.Body)
	if call, ok = route.ParseSignalCall(text); ok && call.PID == 0 {
		call.PID = parsePIDFromBind(bind)
	}
	return call, ok && call.PID != 0 && bytes.Equal(bound, executed)
}

// parsePIDFromBind parses the only parameter of a Bind message as a process ID. It returns 0 if the message
// does not have exactly one parameter that is a valid ID.
func parsePIDFromBind(bind []byte) uint32 {
	_, rest, _ := wire.CString(bind)
	_, rest, _ = wire.CString(rest)
	rest, isBinary := bytes.CutPrefix(rest, []byte{0, 1, 0, 1})
	if !isBinary {
		var ok bool
		if rest, ok = bytes.CutPrefix(rest, []byte{0, 1, 0, 0}); !ok {
			if rest, ok = bytes.CutPrefix(rest, []byte{0, 0}); !ok {
				return 0
			}
		}
	}
	rest, isSingle := bytes.CutPrefix(rest, []byte{0, 1})
	if !isSingle || len(rest) < 4 || int64(binary.BigEndian.Uint32(rest)) > int64(len(rest)-4) {
		return 0
	}
	switch value := rest[4 : 4+binary.BigEndian.Uint32(rest)]; {
	case !isBinary:
		if pid, err := strconv.ParseUint(string(value), 10, 31); err == nil {
			return uint32(pid)
		}
	case len(value) == 4 && value[0] < 0x80:
		return binary.BigEndian.Uint32(value)
	case len(value) == 2 && value[0] < 0x80:
		return uint32(binary.BigEndian.Uint16(value))
	}
	return 0
}

// processResultRow reads the boolean result of pg_cancel_backend or pg_terminate_backend from a DataRow,
// and decides whether the proxy must signal the target client. If that client has no server
// process, the expected result is false, which processResultRow changes to true. A result of true then
// means that an unrelated process has the same ID, so the client is not signalled.
func (r *cancelOrTerminateCall) processResultRow(msg []byte) {
	body := wire.Body(msg)
	if len(body) != 7 { // one column with one byte
		return
	}
	switch value := &body[6]; {
	case r.owner.HasProcess:
		r.due = *value == 't' || *value == 1
	case *value == 'f':
		*value, r.due = 't', true
	case *value == 0:
		*value, r.due = 1, true
	}
}

// isMissingProcessWarning reports whether a notice is the server's warning that the process does not exist.
func (r *cancelOrTerminateCall) isMissingProcessWarning(msg []byte) bool {
	return !r.owner.HasProcess && string(wire.Field(msg, 'R')) == "pg_signal_backend"
}

// cancelOrTerminateTargetClient carries out the batch's pg_cancel_backend or pg_terminate_backend call, if
// it succeeded and its target is a client that the server cannot reach.
func (s *session) cancelOrTerminateTargetClient() {
	signal, srv := s.cycle.signal, s.srv
	switch {
	case signal == nil || !signal.due:
	case signal.isLocal && signal.PID == s.pid: // the caller's own statement has already ended
		s.terminated = s.terminated || signal.Terminate
	case signal.isLocal:
		s.waiter.ForGoroutine(&s.srv.background, func() { srv.SignalPID(signal.PID, signal.owner.Role, signal.Terminate) })
	default:
		s.waiter.ForGoroutine(&s.srv.background, func() { srv.peerClients.SignalPID(srv.ctx, signal.PID, signal.owner.Role, signal.Terminate) })
	}
}
