package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A read at level strong, or auto beside other proxies, has to show all commits that the leader tells of after the read has come.
// As a rule those are the ones that it has told of last time. So a read on the shortcut goes at once
// to a follower that has these, and the leader is asked meanwhile. The answer lies in its socket
// until the guess is found right. If it was wrong the answer is dropped, and the read begins anew.

// speculation is what is known of a read that does not wait for the leader's word.
type speculation struct {
	arrivedAt   topology.Instant // when the read did; 0: it is no guess
	followerPos lsn.Position     // what the follower is proved to have had when the read was sent
	waited      time.Duration    // for the leader's word
}

// speculationBudget is how a loop's guesses have gone lately. They go on while two in three are right; else one
// is tried now and then.
type speculationBudget struct{ debt int }

const (
	speculationPenalty = 32
	maxSpeculationDebt = 32 * speculationPenalty // one commit makes all guesses wrong that are under way
)

func (l *speculationBudget) allow() bool {
	if l.debt < maxSpeculationDebt {
		return true
	}
	l.debt--
	return false
}

func (l *speculationBudget) recordResult(confirmed bool) {
	if confirmed {
		l.debt = max(0, l.debt-speculationPenalty/2)
	} else {
		l.debt = min(l.debt, maxSpeculationDebt) + speculationPenalty
	}
}

// speculativePosition is levelPositionNoWait at level strong.
func (s *session) speculativePosition() (at lsn.Position, ok bool) {
	v := s.srv.board.View()
	if v.Leader == topology.NoLeader || !s.loopState.speculationBudget.allow() {
		return at, false
	}
	acked, _ := s.srv.acked.Latest()
	return s.latestKnownCommit(v, acked), true
}

// knownFollowerPosition returns what the follower of the held connection is proved to have by now.
func (s *session) knownFollowerPosition() lsn.Position {
	if n := &s.srv.board.View().Nodes[s.serverConn.Node]; n.Sampled >= s.serverConn.Opened {
		return n.Position
	}
	return s.requiredPos
}

// confirmSpeculation waits for the leader's word, and reports whether the guess was right.
func (s *session) confirmSpeculation() bool {
	g, start := &s.shortcut.speculation, time.Now()
	deadline := s.sampleDeadline(start.Add(s.policy.Budget()))
	at, sampled := s.awaitLeaderCommits(g.arrivedAt, deadline)
	if sampled && !s.srv.board.View().History.Covers(g.followerPos, at) {
		at, _ = s.awaitPositionForTables(at, &s.shortcut.request.class.Footprint, deadline)
	}
	v := s.srv.board.View()
	confirmed := sampled && v.Epoch == s.lastRoute.view.Epoch && s.tokenState.HasNothingToReport(v) && v.History.Covers(g.followerPos, at)
	g.waited = time.Since(start)
	if confirmed {
		s.loopState.speculationBudget.recordResult(true)
		s.lastRoute.requiredPos = lsn.Later(s.lastRoute.requiredPos, at)
	}
	return confirmed
}

// retryWithoutSpeculation begins a read anew whose guess was wrong, or which could not be sent on the
// connection that it holds.
func (s *session) retryWithoutSpeculation(b *batch, sc *shortcutRead) error {
	s.loopState.speculationBudget.recordResult(false)
	if sc.stage == stageSpeculating {
		s.srv.counters.WrongGuesses.Add(1)
		s.abandonSpeculation(sc.request.stmt)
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

// discardResponseTimeout is how long an answer is waited for that nobody wants.
const discardResponseTimeout = 50 * time.Millisecond

// abandonSpeculation gives the connection of a wrong guess back, once that has answered. What takes long is cancelled.
func (s *session) abandonSpeculation(st *statement) {
	if len(s.serverOut) > 0 || !s.discardResponse(time.Now().Add(discardResponseTimeout)) {
		s.cancelInBackground(s.serverConn)
		s.releaseServerOut()
		s.discardConn()
		return
	}
	if st == nil || st.unnamed {
		s.serverConn.Statements.Unnamed = backend.Unknown
	}
	s.releaseConn()
}

// discardResponse reads up to ReadyForQuery, and reports whether the server is idle then and as it was before.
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
