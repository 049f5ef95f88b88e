package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A read at consistency level strong, or at level auto with several proxies, must see all commits
// that the leader reports after the read arrived. Usually there are none beyond those already
// known. So the fast path sends the read at once to a follower that has the known commits, while
// the leader is queried for newer ones. The response stays in the socket until the leader confirms
// that the follower lacked no commit. Otherwise the response is discarded and the read starts
// again.

// speculation is the state of a read that is sent before the leader has reported its latest commit.
type speculation struct {
	arrivedAt   topology.Instant // when the read arrived; 0 if it is not speculative
	followerPos lsn.Position     // the WAL position that the follower was known to have replayed when the read was sent
	waited      time.Duration    // time spent waiting for the leader to report its latest commit
}

// speculationBudget tracks the recent success of an event loop's speculative reads, which are sent
// to a follower before the leader has reported its latest commit. Speculation continues while two
// in three succeed, and is otherwise tried only occasionally.
type speculationBudget struct{ debt int }

const (
	speculationPenalty = 32
	// Speculative reads stop when the penalties for failed ones add up to this limit. The limit is
	// large, because a single commit makes all speculative reads in flight fail.
	maxSpeculationDebt = 32 * speculationPenalty
)

func (budget *speculationBudget) allowSpeculativeRead() bool {
	if budget.debt < maxSpeculationDebt {
		return true
	}
	budget.debt--
	return false
}

func (budget *speculationBudget) recordResult(confirmed bool) {
	if confirmed {
		budget.debt = max(0, budget.debt-speculationPenalty/2)
	} else {
		budget.debt = min(budget.debt, maxSpeculationDebt) + speculationPenalty
	}
}

// positionForSpeculativeRead returns the WAL position of the latest known commit, for a read that is sent
// without waiting for the leader to report newer ones. ok is false if there is no leader, or if too
// many such reads have failed recently.
func (s *session) positionForSpeculativeRead() (at lsn.Position, ok bool) {
	v := s.srv.board.View()
	if v.Leader == topology.NoLeader || !s.loopState.speculationBudget.allowSpeculativeRead() {
		return at, false
	}
	acked, _ := s.srv.acked.Latest()
	return s.latestKnownCommit(v, acked), true
}

// knownFollowerPosition returns the WAL position that the follower on the session's server
// connection is known to have replayed.
func (s *session) knownFollowerPosition() lsn.Position {
	if n := &s.srv.board.View().Nodes[s.serverConn.Node]; n.Sampled >= s.serverConn.Opened {
		return n.Position
	}
	return s.requiredPos
}

// validateSpeculativeRead validates a read that was sent before the leader had reported its latest
// commit. It waits for a health check of the leader, and reports whether the follower had every
// commit that the read needed.
func (s *session) validateSpeculativeRead() bool {
	spec, start := &s.shortcut.speculation, time.Now()
	deadline := s.leaderCheckDeadline(start.Add(s.policy.Budget()))
	at, sampled := s.awaitLeaderCommitPosition(spec.arrivedAt, deadline)
	if sampled && !s.srv.board.View().History.Covers(spec.followerPos, at) {
		at, _ = s.awaitPositionForTables(at, &s.shortcut.request.class.Footprint, deadline)
	}
	v := s.srv.board.View()
	confirmed := sampled && v.Epoch == s.lastRoute.view.Epoch && s.tokenState.HasNothingToReport(v) && v.History.Covers(spec.followerPos, at)
	spec.waited = time.Since(start)
	if confirmed {
		s.loopState.speculationBudget.recordResult(true)
		s.lastRoute.requiredPos = lsn.Later(s.lastRoute.requiredPos, at)
	}
	return confirmed
}

// retryWithoutSpeculation restarts a read that was routed before the leader had reported its latest
// commit. It is called if the follower could not be shown to have that commit, or if the read could
// not be sent on the connection.
func (s *session) retryWithoutSpeculation(b *batch, sc *shortcutRead) error {
	s.loopState.speculationBudget.recordResult(false)
	if sc.stage == stageSpeculating {
		s.srv.counters.WrongGuesses.Add(1)
		s.discardSpeculativeResponse(sc.request.stmt)
	} else {
		s.releaseConn()
	}
	if s.terminated {
		return errTerminated
	}
	s.failedSpeculation = sc.speculation
	defer func() { s.failedSpeculation = speculation{} }()
	return s.runReadAttempts(b, readAttempts{count: 1})
}

// discardResponseTimeout is how long the proxy waits for a response that it will discard because
// the follower may have lacked a required commit.
const discardResponseTimeout = 50 * time.Millisecond

// discardSpeculativeResponse discards the response to a read whose follower may have lacked a required
// commit, and releases the connection. If the response is slow or unusual, it cancels the query and
// discards the connection.
func (s *session) discardSpeculativeResponse(st *statement) {
	if len(s.serverOut) > 0 || !s.discardResponse(time.Now().Add(discardResponseTimeout)) {
		s.cancelInBackground(s.serverConn)
		s.releaseServerWriteBuffer()
		s.discardConn()
		return
	}
	if st == nil || st.unnamed {
		s.serverConn.Statements.Unnamed = backend.Unknown
	}
	s.releaseConn()
}

// discardResponse skips messages up to ReadyForQuery, and reports whether the server is then idle
// and has reported no parameter change.
func (s *session) discardResponse(deadline time.Time) bool {
	in, server := &s.serverConn.In, s.serverConn.Net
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
		if s.task.Wait(deadline, reactor.Interest{Conn: server})&reactor.Closed != 0 || time.Now().After(deadline) {
			return false
		}
		if n, err = server.TryRead(in.Space()); err != nil && err != reactor.ErrAgain {
			return false
		}
		in.Filled(n)
	}
}
