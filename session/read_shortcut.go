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

// shortcutRead is a read that is on it.
type shortcutRead struct {
	stage       shortcutStage
	request     simpleRead
	route       routeDecision
	speculation speculation
	acquireErr  error // why it has got no connection
}

// shortcutStage is how far a read has come on the shortcut.
type shortcutStage uint8

const (
	stageNone        shortcutStage = iota
	stagePlaced                    // its follower is chosen
	stageSpeculating               // it runs there, but it is not known yet whether it may (guess.go)
	stageSent                      // it runs there
	stageFlushing                  // it is over, but the client has not had room for all of the answer
)

// onShortcut reports whether a read is.
func (s *session) onShortcut() bool { return s.requestState != nil && s.shortcut.stage != stageNone }

// isBusy reports whether something is being done for the client.
func (s *session) isBusy() bool { return s.task != nil || s.onShortcut() }

// Try implements reactor.Prompt: the client has spoken, or the server of a read on the shortcut has.
func (s *session) Try() (done bool) {
	switch {
	case s.ended || s.task != nil:
		return true
	case s.requestState != nil:
		return s.shortcut.stage == stageSent && s.forwardShortcutResponse()
	case !s.shortcutEligible() || !s.notInterrupted():
		return false
	}
	s.acquireRequestState()
	return s.readShortcutRequest() && s.tryAcquireConn() && s.sendShortcutRequest()
}

// shortcutEligible reports whether there is nothing that the session has to see to with its next statement.
// It has no desk, so it holds no connection and is in no transaction.
func (s *session) shortcutEligible() bool {
	return s.db != nil && s.config == s.srv.options() && !s.config.IgnorePositions && !s.srv.noShortcut.Load() &&
		s.txnScope.policy == nil && s.syntax == defaultSyntax && s.dirtySettings == "" && !s.defaultSerializable && !s.unnamedTooLong &&
		s.pins == route.PinNone && !s.recheckPins && !s.sentinelPending && !s.ranDDLOrDrop && s.unresolvedOnLostConn == nil
}

// notInterrupted reports whether the session is to go on as it is.
func (s *session) notInterrupted() bool {
	return !s.checkingTermination && !s.terminated && !s.client.HungUp() && !s.srv.drainUrgent.Load() && s.srv.successor.Load() == nil &&
		!s.srv.barrier.blocks(s.connSpec.login.Database, true)
}

// cancelledOrHungUp reports whether the client may not want its answer any more.
func (s *session) cancelledOrHungUp() bool { return s.cancelled || s.client.HungUp() }

// readShortcutRequest reads from the client, and places what has come if it is a mere read.
func (s *session) readShortcutRequest() bool {
	s.clientIn.Attach(s.loop.Borrow())
	n, _ := s.client.TryRead(s.clientIn.Space()) // a task finds an error again
	s.clientIn.Filled(n)
	s.traffic.Received += uint64(n)
	s.policy, s.cancelled, s.readConflicted, s.briefUse = s.sessionPolicy, false, false, false
	if !s.matchSimpleRead(&s.shortcut.request) || !s.placeReadNoWait(&s.shortcut.route) {
		s.shortcut = shortcutRead{}
		return false
	}
	s.shortcut.stage, s.servingRequest = stagePlaced, true
	s.startRequestTimer()
	return true
}

// placeReadNoWait is place where there is nothing to wait for, and nothing to tell the client.
func (s *session) placeReadNoWait(r *routeDecision) bool {
	v, p := s.srv.board.View(), s.policy
	if s.leaderOnlyReason(false) != placement.WhyNotRouted || !s.tokenState.HasNothingToReport(v) {
		return false
	}
	levelPos, known, speculative := s.levelPositionNoWait()
	if !known {
		return false
	}
	if speculative {
		s.shortcut.speculation.arrivedAt = topology.Now()
	}
	req := s.placementRequest(v, 0, levelPos)
	d := placement.Pick(v, req)
	if s.shouldCheckTables(d) {
		req.Need, _ = s.positionForTables(req.Need, &s.shortcut.request.class.Footprint)
		d = placement.Pick(v, req)
	}
	if d.Wait || d.Why == placement.WhyNoFollower || req.Return || s.switchesFollower(d.Node) {
		return false
	}
	s.requiredPos = req.Need
	if p.Level == placement.LevelBounded {
		s.requiredPos = v.Nodes[d.Node].Position // what it was chosen for
	}
	*r = routeDecision{node: d.Node, why: d.Why, reason: route.ReasonRead, level: p.Level, soleProxy: !speculative, requiredPos: s.requiredPos, view: v}
	s.tracksReads = p.Remembers()
	return !s.tracksReads || !s.followerRead.IsNextReadLikelyLast() // else a question goes behind it (foresees)
}

// tryAcquireConn is borrow where nobody has to stand in line.
func (s *session) tryAcquireConn() bool {
	g, request := s.poolGroup(s.shortcut.route.node), s.poolRequest()
	c := g.TryAcquire(s.loop, &request)
	if c == nil {
		return false
	}
	if s.mustReplaceConn(c) {
		g.Destroy(c)
		return false
	}
	s.traffic.recordAcquire(0)
	s.holdConn(c, g, false)
	return true
}

// sendShortcutRequest sends the read, if the held connection will do as it is.
func (s *session) sendShortcutRequest() bool {
	c, request := s.serverConn, &s.shortcut.request
	if s.cancelledOrHungUp() || c.Settings != s.settings || s.connNeedsReset(c) || !request.isPreparedOn(c) || s.followerMayHaveRestarted() || !s.isReplayConfirmed() {
		return false
	}
	s.claimConn()
	c.RanUserCode = c.RanUserCode || request.class.UserCode
	s.shortcut.stage, s.lastRoute = stageSent, s.shortcut.route
	if s.shortcut.speculation.arrivedAt != 0 {
		s.shortcut.stage, s.shortcut.speculation.followerPos = stageSpeculating, s.knownFollowerPosition()
	}
	data := request.serverRequest(&s.clientIn)
	if n, _ := c.Net.TryWrite(data); n < len(data) { // a task finds an error again
		s.ensureServerOut()
		s.serverOut = append(s.serverOut, data[n:]...)
	}
	return s.expectShortcutResponse()
}

// expectShortcutResponse leaves it to the loop to wait for the answer, if that is all there is to do.
func (s *session) expectShortcutResponse() bool {
	if s.shortcut.stage != stageSent || len(s.serverOut) > 0 || s.cancelledOrHungUp() {
		return false
	}
	s.serverConn.Net.Expect(s)
	return true
}

// forwardShortcutResponse reads from the server, and ends the read if the whole answer has come.
func (s *session) forwardShortcutResponse() bool {
	c := s.serverConn
	if s.cancelledOrHungUp() {
		return false
	}
	n, err := c.Net.TryRead(c.In.Space())
	if err == reactor.ErrAgain {
		return s.expectShortcutResponse()
	}
	c.In.Filled(n)
	response := c.In.Bytes()
	if !s.shortcut.request.isCompleteResponse(response) {
		return false
	}
	n, _ = s.client.TryWrite(response) // a task finds an error again
	s.traffic.Sent += uint64(n)
	s.clientOut.copied = append(s.clientOut.copied, response[n:]...)
	c.In.Consume(len(response))
	s.finishShortcut()
	if n < len(response) {
		s.shortcut.stage = stageFlushing
		return false
	}
	s.servingRequest = false
	s.goIdle()
	s.releaseRequestState()
	return s.notInterrupted()
}

// finishShortcut takes note of what the read has done, and gives its connection back.
func (s *session) finishShortcut() {
	r := &s.shortcut.route
	switch st := s.shortcut.request.stmt; {
	case st == nil: // a Query ends the unnamed statement (exec_simple_query in tcop/postgres.c)
		s.unnamed, s.serverConn.Statements.Unnamed = nil, 0
	case st.unnamed:
		s.unnamed, s.serverConn.Statements.Unnamed = st, st.id
	default:
		s.traffic.Bound++
	}
	if s.tracksReads {
		s.recordFollowerRead(r.node, topology.Now(), 0)
	}
	s.loopState.counts.nodes[r.node].reads[r.level][r.why]++
	s.loopState.counts.shortcutReads++
	s.countQuery()
	s.releaseConn()
	s.clientIn.Consume(s.clientIn.Len())
	s.shortcut, s.requiredPos = shortcutRead{}, lsn.Position{}
}
