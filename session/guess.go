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

// guess is what is known of a read that does not wait for the leader's word.
type guess struct {
	came   topology.Instant // when the read did; 0: it is no guess
	had    lsn.Position     // what the follower is proved to have had when the read was sent
	waited time.Duration    // for the leader's word
}

// luck is how a loop's guesses have gone lately. They go on while two in three are right; else one
// is tried now and then.
type luck struct{ debt int }

const (
	wrongGuess = 32
	mostDebt   = 32 * wrongGuess // one commit makes all guesses wrong that are under way
)

func (l *luck) allows() bool {
	if l.debt < mostDebt {
		return true
	}
	l.debt--
	return false
}

func (l *luck) note(right bool) {
	if right {
		l.debt = max(0, l.debt-wrongGuess/2)
	} else {
		l.debt = min(l.debt, mostDebt) + wrongGuess
	}
}

// guessObligation is knownObligation at level strong.
func (s *session) guessObligation() (at lsn.Position, ok bool) {
	v := s.srv.board.View()
	if v.Leader == topology.NoLeader || !s.peers.luck.allows() {
		return at, false
	}
	acked, _ := s.srv.acked.Latest()
	return s.latestCommit(v, acked), true
}

// followerHas returns what the follower of the held connection is proved to have by now.
func (s *session) followerHas() lsn.Position {
	if n := &s.srv.board.View().Nodes[s.conn.Node]; n.Sampled >= s.conn.Opened {
		return n.Position
	}
	return s.need
}

// confirmGuess waits for the leader's word, and reports whether the guess was right.
func (s *session) confirmGuess() bool {
	g, begun := &s.short.guess, time.Now()
	deadline := s.sampleDeadline(begun.Add(s.policy.Budget()))
	at, told := s.commitsSince(g.came, deadline)
	if told && !s.srv.board.View().History.Covers(g.had, at) {
		at, _ = s.awaitAndLower(at, &s.short.request.class.Footprint, deadline)
	}
	v := s.srv.board.View()
	right := told && v.Epoch == s.routed.view.Epoch && s.memory.Sound(v) && v.History.Covers(g.had, at)
	g.waited = time.Since(begun)
	if right {
		s.peers.luck.note(true)
		s.routed.need = lsn.Later(s.routed.need, at)
	}
	return right
}

// readWithoutGuess begins a read anew whose guess was wrong, or which could not be sent on the
// connection that it holds.
func (s *session) readWithoutGuess(b *batch, short *shortcut) error {
	s.peers.luck.note(false)
	if short.stage == guessed {
		s.srv.counters.WrongGuesses.Add(1)
		s.dropGuess(short.request.stmt)
	} else {
		s.release()
	}
	if s.terminated {
		return errTerminated
	}
	s.guessed = short.guess
	defer func() { s.guessed = guess{} }()
	return s.readFrom(b, tries{count: 1})
}

// dropLimit is how long an answer is waited for that nobody wants.
const dropLimit = 50 * time.Millisecond

// dropGuess gives the connection of a wrong guess back, once that has answered. What takes long is cancelled.
func (s *session) dropGuess(st *statement) {
	if len(s.up) > 0 || !s.dropAnswer(time.Now().Add(dropLimit)) {
		s.stop(s.conn)
		s.dropUp()
		s.destroy()
		return
	}
	if st == nil || st.unnamed {
		s.conn.Statements.Unnamed = backend.Unknown
	}
	s.release()
}

// dropAnswer reads up to ReadyForQuery, and reports whether the server is idle then and as it was before.
func (s *session) dropAnswer(deadline time.Time) bool {
	in, server := &s.conn.In, s.conn.Net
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
