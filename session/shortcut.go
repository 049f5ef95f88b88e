package session

import (
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Most reads have nothing special about them: one statement that is known, from an idle client,
// for a follower that has what it must, on a connection that is in line, with an answer that comes
// in one piece. To find that out step by step costs more than all else that a proxy does. So such a
// read takes a shortcut, on which the loop carries it there and back without a task.
//
// The shortcut handles no trouble and never waits. The request stays in the client's buffer and the
// answer in the server's until all is over. So at the first thing that is out of the ordinary a task
// can take the read up where it is (shortcut_exit.go). Each step here reports false for that.
//
// Who gives reads something new to do has to keep those off the shortcut, and to add a case to
// TestShortcutChangesNothing.

var _ reactor.Prompt = (*session)(nil)

// shortcut is a read that is on it.
type shortcut struct {
	stage   stage
	request mereRead
	routing routing
	guess   guess
	unlent  error // why it has got no connection
}

// stage is how far a read has come on the shortcut.
type stage uint8

const (
	offShortcut stage = iota
	placed            // its follower is chosen
	guessed           // it runs there, but it is not known yet whether it may (guess.go)
	sent              // it runs there
	answered          // it is over, but the client has not had room for all of the answer
)

// onShortcut reports whether a read is.
func (s *session) onShortcut() bool { return s.desk != nil && s.short.stage != offShortcut }

// busy reports whether something is being done for the client.
func (s *session) busy() bool { return s.task != nil || s.onShortcut() }

// Try implements reactor.Prompt: the client has spoken, or the server of a read on the shortcut has.
func (s *session) Try() (done bool) {
	switch {
	case s.ended || s.task != nil:
		return true
	case s.desk != nil:
		return s.short.stage == sent && s.passAnswer()
	case !s.carefree() || !s.undisturbed():
		return false
	}
	s.lendDesk()
	return s.takeRequest() && s.borrowIdle() && s.passRequest()
}

// carefree reports whether there is nothing that the session has to see to with its next statement.
// It has no desk, so it holds no connection and is in no transaction.
func (s *session) carefree() bool {
	return s.db != nil && s.taken == s.srv.options() && !s.taken.IgnorePositions && !s.srv.noShortcut.Load() &&
		s.scope.policy == nil && s.dialect == usualDialect && s.touched == "" && !s.serializable && !s.longName &&
		s.pinned == route.PinNone && !s.recheckPins && !s.witnessed && !s.dropped && s.unresolvedLost == nil
}

// undisturbed reports whether the session is to go on as it is.
func (s *session) undisturbed() bool {
	return !s.accused && !s.terminated && !s.client.HungUp() && !s.srv.urgent.Load() && s.srv.successor.Load() == nil &&
		!s.srv.barrier.holds(s.access.login.Database, true)
}

// troubled reports whether the client may not want its answer any more.
func (s *session) troubled() bool { return s.cancelled || s.client.HungUp() }

// takeRequest reads from the client, and places what has come if it is a mere read.
func (s *session) takeRequest() bool {
	s.in.Attach(s.loop.Borrow())
	n, _ := s.client.TryRead(s.in.Space()) // a task finds an error again
	s.in.Filled(n)
	s.traffic.Received += uint64(n)
	s.policy, s.cancelled, s.conflicted, s.briefly = s.standing, false, false, false
	if !s.recognize(&s.short.request) || !s.placeAtOnce(&s.short.routing) {
		s.short = shortcut{}
		return false
	}
	s.short.stage, s.serving = placed, true
	s.beginTraffic()
	return true
}

// placeAtOnce is place where there is nothing to wait for, and nothing to tell the client.
func (s *session) placeAtOnce(r *routing) bool {
	v, p := s.srv.board.View(), s.policy
	if s.toLeader(false) != placement.WhyNothing || !s.memory.Sound(v) {
		return false
	}
	beside, known, guess := s.knownObligation()
	if !known {
		return false
	}
	if guess {
		s.short.guess.came = topology.Now()
	}
	ask := s.wish(v, 0, beside)
	d := placement.Pick(v, ask)
	if s.gainsByTables(d) {
		ask.Need, _ = s.lowerToTables(ask.Need, &s.short.request.class.Footprint)
		d = placement.Pick(v, ask)
	}
	if d.Wait || d.Why == placement.WhyNoFollower || ask.Return || s.moves(d.Node) {
		return false
	}
	s.need = ask.Need
	if p.Level == placement.LevelBounded {
		s.need = v.Nodes[d.Node].Position // what it was chosen for
	}
	*r = routing{node: d.Node, why: d.Why, reason: route.ReasonRead, level: p.Level, alone: !guess, need: s.need, view: v}
	s.remembersReads = p.Remembers()
	return !s.remembersReads || !s.sight.Ripe() // else a question goes behind it (foresees)
}

// borrowIdle is borrow where nobody has to stand in line.
func (s *session) borrowIdle() bool {
	g, request := s.groupOf(s.short.routing.node), s.request()
	c := g.TryAcquire(s.loop, &request)
	if c == nil {
		return false
	}
	if s.mustReplace(c) {
		g.Destroy(c)
		return false
	}
	s.traffic.lent(0)
	s.hold(c, g, false)
	return true
}

// passRequest sends the read, if the held connection will do as it is.
func (s *session) passRequest() bool {
	c, request := s.conn, &s.short.request
	if s.troubled() || c.Settings != s.settings || s.needsReset(c) || !request.runsOn(c) || s.mayHaveRestarted() || !s.proven() {
		return false
	}
	s.claimConnection()
	c.RanUserCode = c.RanUserCode || request.class.UserCode
	s.short.stage, s.routed = sent, s.short.routing
	if s.short.guess.came != 0 {
		s.short.stage, s.short.guess.had = guessed, s.followerHas()
	}
	data := request.forServer(&s.in)
	if n, _ := c.Net.TryWrite(data); n < len(data) { // a task finds an error again
		s.startUp()
		s.up = append(s.up, data[n:]...)
	}
	return s.expectAnswer()
}

// expectAnswer leaves it to the loop to wait for the answer, if that is all there is to do.
func (s *session) expectAnswer() bool {
	if s.short.stage != sent || len(s.up) > 0 || s.troubled() {
		return false
	}
	s.conn.Net.Expect(s)
	return true
}

// passAnswer reads from the server, and ends the read if the whole answer has come.
func (s *session) passAnswer() bool {
	c := s.conn
	if s.troubled() {
		return false
	}
	n, err := c.Net.TryRead(c.In.Space())
	if err == reactor.ErrAgain {
		return s.expectAnswer()
	}
	c.In.Filled(n)
	answer := c.In.Bytes()
	if !s.short.request.answeredBy(answer) {
		return false
	}
	n, _ = s.client.TryWrite(answer) // a task finds an error again
	s.traffic.Sent += uint64(n)
	s.out.extra = append(s.out.extra, answer[n:]...)
	c.In.Consume(len(answer))
	s.endShortcut()
	if n < len(answer) {
		s.short.stage = answered
		return false
	}
	s.serving = false
	s.rest()
	s.returnDesk()
	return s.undisturbed()
}

// endShortcut takes note of what the read has done, and gives its connection back.
func (s *session) endShortcut() {
	r := &s.short.routing
	switch st := s.short.request.stmt; {
	case st == nil: // a Query ends the unnamed statement (exec_simple_query in tcop/postgres.c)
		s.unnamed, s.conn.Statements.Unnamed = nil, 0
	case st.unnamed:
		s.unnamed, s.conn.Statements.Unnamed = st, st.id
	default:
		s.traffic.Bound++
	}
	if s.remembersReads {
		s.sawOnFollower(r.node, topology.Now(), 0)
	}
	s.peers.counts.nodes[r.node].reads[r.level][r.why]++
	s.peers.counts.shortcuts++
	s.countQuery()
	s.release()
	s.in.Consume(s.in.Len())
	s.short, s.need = shortcut{}, lsn.Position{}
}
