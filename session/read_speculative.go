package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A speculative read is sent on the shortcut before the leader has reported its latest commit (package readplan). Its
// response stays in the socket until the plan confirms it.

// validateSpeculativeRead waits until the plan of a speculative read has decided, and reports whether the response may be
// forwarded.
func (s *session) validateSpeculativeRead() bool {
	for !s.waiter.Cancelled {
		switch d := s.plan.Confirm(s.srv.board.View(), topology.Now(), s.shortcut.followerPos, s.lastRoute.view.Epoch); d.Action {
		case readplan.Await:
			s.awaitPlan()
		case readplan.RunOnFollower:
			s.lastRoute.requiredPos = d.Required
			return true
		default:
			return false
		}
	}
	return false
}

// retryWithoutSpeculation restarts a read that was routed before the leader had reported its latest
// commit. It is called if the follower could not be shown to have that commit, or if the read could
// not be sent on the connection.
func (s *session) retryWithoutSpeculation(b *request.Batch, sc *shortcutRead) error {
	attempts := readAttempts{count: 1, discarded: s.plan.Abandon(topology.Now())}
	if sc.stage == stageSpeculating {
		s.srv.counters.WrongGuesses.Add(1)
		s.discardSpeculativeResponse(sc.read.Stmt)
	} else {
		s.releaseConn()
	}
	if s.terminated {
		return errTerminated
	}
	return s.runReadAttempts(b, attempts)
}

// discardResponseTimeout is how long the proxy waits for a response that it will discard because
// the follower may have lacked a required commit.
const discardResponseTimeout = 50 * time.Millisecond

// discardSpeculativeResponse discards the response to a read whose follower may have lacked a required
// commit, and releases the connection. If the response is slow or unusual, it cancels the query and
// discards the connection.
func (s *session) discardSpeculativeResponse(st *prepared.Statement) {
	if len(s.req.Out) > 0 || !s.discardResponse(wait.After(discardResponseTimeout)) {
		s.cancelInBackground(s.held.Conn)
		s.out.ReleaseBuffer()
		s.discardConn()
		return
	}
	if st == nil || st.Unnamed {
		s.held.Conn.Statements.Unnamed = backend.Unknown
	}
	s.releaseConn()
}

// discardResponse skips messages up to ReadyForQuery, and reports whether the server is then idle
// and has reported no parameter change.
func (s *session) discardResponse(deadline topology.Instant) bool {
	in, server := &s.held.Conn.In, s.held.Conn.Net
	for skip := 0; ; {
		n := min(skip, in.Len())
		in.Consume(n)
		skip -= n
		typ, size, ok, err := wire.Header(in.Bytes())
		switch {
		case err != nil, ok && typ == wire.ParameterStatus:
			return false
		case ok && typ != wire.ReadyForQuery:
			skip = size
			continue
		case ok && in.Len() > wire.HeaderLen:
			idle := size == wire.HeaderLen+1 && in.Bytes()[wire.HeaderLen] == wire.Idle
			in.Consume(wire.HeaderLen + 1)
			return idle
		}
		if s.waiter.Park(deadline, reactor.Interest{Conn: server})&reactor.Closed != 0 || wait.HasPassed(deadline) {
			return false
		}
		if n, err = server.TryRead(in.Space()); err != nil && err != reactor.ErrAgain {
			return false
		}
		in.Filled(n)
	}
}
