package session

import (
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Most reads are ordinary: an idle client sends one known statement, a follower has the required
// position, the connection has the session's settings, and the response arrives in one piece. On
// the general path, checking all this step by step costs more than the rest of the proxy's work. So
// such a read takes the shortcut: the event loop forwards the request and the response without
// starting a task.
//
// The shortcut handles no errors and never waits. The request stays in the client's buffer, and the
// response in the server's, until the read is complete. If anything unusual happens, the step
// returns false and a task continues the read from that point (read_shortcut_resume.go).
//
// A feature that adds work to reads must keep those reads off the shortcut, and add a case to
// TestShortcutChangesNothing.

var _ reactor.Prompt = (*session)(nil)

// shortcutRead is the state of a read on the shortcut, the fast path on which the event loop serves
// a read without starting a task.
type shortcutRead struct {
	stage       shortcutStage
	read        request.SimpleRead
	route       routeDecision
	speculative bool         // the leader has yet to report its latest commit
	followerPos lsn.Position // what the follower was known to have replayed when a speculative read was sent
	acquireErr  error        // why no connection could be acquired
}

// shortcutStage is the progress of a read on the shortcut (the fast path that needs no task).
type shortcutStage uint8

const (
	stageNone   shortcutStage = iota
	stagePlaced               // a follower has been chosen
	// stageSpeculating means that the read has been sent, but the leader has not yet confirmed that
	// the follower had replayed the latest commit.
	stageSpeculating
	stageSent     // sent to the follower
	stageFlushing // finished, but part of the response is not yet written to the client
)

// onShortcut reports whether the event loop is serving a read for this session on the shortcut,
// that is, without a task.
func (s *session) onShortcut() bool { return s.requestState != nil && s.shortcut.stage != stageNone }

// isBusy reports whether the session is serving a request, either in a task or directly on the
// event loop (the shortcut).
func (s *session) isBusy() bool { return s.waiter.Task != nil || s.onShortcut() }

// Try implements reactor.Prompt. It serves a simple read directly on the event loop (the shortcut).
// The loop calls it when the client has sent data, or when the server has responded to such a read.
// It returns false if a task must take over.
func (s *session) Try() (done bool) {
	switch {
	case s.ended || s.waiter.Task != nil:
		return true
	case s.requestState != nil:
		return s.shortcut.stage == stageSent && s.forwardShortcutResponse()
	case !s.shortcutEligible() || !s.canContinueNormally():
		return false
	}
	s.acquireRequestState()
	return s.readShortcutRequest() && s.tryAcquireConn() && s.sendShortcutRequest()
}

// shortcutEligible reports whether the session's state allows its next statement to be served
// directly on the event loop, without a task (the shortcut). Call it only for a session that is
// idle outside a transaction and holds no server connection.
func (s *session) shortcutEligible() bool {
	return s.db != nil && s.config == s.srv.options() && !s.config.IgnorePositions && !s.srv.noShortcut.Load() &&
		s.settings.Syntax == sqltext.DefaultSyntax && s.settings.Dirty == "" && !s.settings.DefaultSerializable && !s.statements.UnnamedTooLong &&
		s.held.Pins == route.PinNone && !s.held.RecheckPins && s.txn == (txn.Txn{}) && s.held.UnresolvedOnLostConn == nil
}

// canContinueNormally reports whether the session can continue normally: no termination, hang-up,
// shutdown, take-over or pause is pending.
func (s *session) canContinueNormally() bool {
	return !s.checkingTermination && !s.terminated && !s.client.HungUp() && !s.srv.drainUrgent.Load() && s.srv.successor.Load() == nil &&
		!s.srv.barrier.blocksRequest(s.source.Spec.Login.Database, true)
}

// cancelledOrHungUp reports whether the client has cancelled the statement or closed its side of
// the socket.
func (s *session) cancelledOrHungUp() bool { return s.waiter.Cancelled || s.client.HungUp() }

// readShortcutRequest reads the client's request, and reports whether it is a single read-only
// statement for which a follower could be chosen without waiting.
func (s *session) readShortcutRequest() bool {
	s.front.TryRead()
	s.policy.Current, s.waiter.Cancelled, s.req.Conflicted, s.source.Brief = s.policy.Session, false, false, false
	catalog := s.db.Catalog()
	s.reuse.CatalogID = catalog.ID()
	if !s.shortcut.read.Match(&s.front.In, &s.settings, &s.statements, catalog, s.db.ChangeCount()) || s.srv.blocked.Has(s.shortcut.read.Fingerprint) || !s.chooseFollowerNoWait() {
		s.shortcut = shortcutRead{}
		return false
	}
	s.shortcut.stage, s.servingRequest = stagePlaced, true
	s.startRequestTimer()
	return true
}

// chooseFollowerNoWait chooses a follower for a read. It returns false if the read would have to wait,
// or needs extra work such as a report to the client.
func (s *session) chooseFollowerNoWait() bool {
	v, now, sc := s.srv.board.View(), topology.Now(), &s.shortcut
	if !s.token.Memory.HasNothingToReport(v) {
		return false
	}
	read := s.describeRead()
	read.Tables, read.OneStatement, read.Speculation = sc.read.Class.Footprint, true, &s.loopState.speculationBudget
	s.plan.Start(&read, now)
	d := s.plan.Next(v, now)
	if d.Action != readplan.RunOnFollower || d.FellBack {
		return false
	}
	sc.route, _ = s.applyDecision(v, &d)
	sc.route.reason, sc.speculative = route.ReasonRead, d.Speculative
	s.token.TracksReads = readplan.IsMonotonic(s.policy.Current, false, d.Why)
	// If the session is likely to use the leader next, leave the fast path: the general path
	// fetches the follower's MVCC snapshot together with the read.
	return !s.token.TracksReads || !s.token.FollowerRead.IsNextReadLikelyLast()
}

// tryAcquireConn acquires a connection to the chosen follower. It returns false if none is
// available without waiting.
func (s *session) tryAcquireConn() bool {
	g, request := s.source.Group(s.shortcut.route.node), s.source.Request(s.settings.Current)
	c := g.TryAcquire(s.loop, &request)
	if c == nil {
		return false
	}
	if s.reuse.MustReplace(c) {
		g.Destroy(c)
		return false
	}
	s.traffic.RecordAcquire(0)
	s.setServerConn(c, g, false)
	return true
}

// sendShortcutRequest sends a fast-path read to the follower, if the session's connection needs no
// setup first. It returns false if the read must continue on the general path, in a task.
func (s *session) sendShortcutRequest() bool {
	c, read := s.held.Conn, &s.shortcut.read
	if s.cancelledOrHungUp() || c.Settings != s.settings.Current || s.reuse.NeedsReset(c) || s.reuse.MustDiscardPlans(c) || !read.IsPreparedOn(c) || s.followerMayHaveRestarted() || !s.isReplayConfirmed(&s.shortcut.route) {
		return false
	}
	s.reuse.RecordSimpleRead(read.Class)
	s.shortcut.stage, s.lastRoute = stageSent, s.shortcut.route
	if sc := &s.shortcut; sc.speculative {
		sc.stage, sc.followerPos = stageSpeculating, readplan.KnownReplayPosition(s.srv.board.View(), describeConn(c), sc.route.requiredPos)
	}
	data := read.BytesForServer(&s.front.In)
	if n, _ := c.Net.TryWrite(data); n < len(data) { // an error is ignored here, because the task's write will get it again
		s.connectRequestState()
		s.out.EnsureBuffer()
		s.req.Out = append(s.req.Out, data[n:]...)
	}
	return s.expectShortcutResponse()
}

// expectShortcutResponse makes the event loop wait for the response to a fast-path read. It returns
// false if the read must continue on the general path, in a task.
func (s *session) expectShortcutResponse() bool {
	if s.shortcut.stage != stageSent || len(s.req.Out) > 0 || s.cancelledOrHungUp() {
		return false
	}
	s.held.Conn.Net.Expect(s)
	return true
}

// forwardShortcutResponse reads the server's response to a fast-path read. If the whole response
// has arrived, it forwards the response and finishes the read. It returns false if the read must
// continue on the general path, in a task.
func (s *session) forwardShortcutResponse() bool {
	c := s.held.Conn
	if s.cancelledOrHungUp() {
		return false
	}
	n, err := c.Net.TryRead(c.In.Space())
	if err == reactor.ErrAgain {
		return s.expectShortcutResponse()
	}
	c.In.Filled(n)
	response := c.In.Bytes()
	if !s.shortcut.read.IsCompleteResponse(response) {
		return false
	}
	n, _ = s.client.TryWrite(response) // an error is ignored here, because the task's write will get it again
	s.traffic.Sent += uint64(n)
	s.front.Out.AppendUnsent(response[n:])
	c.In.Consume(len(response))
	s.finishShortcut()
	if n < len(response) {
		s.shortcut.stage = stageFlushing
		return false
	}
	s.servingRequest = false
	s.enterIdleState()
	s.releaseRequestState()
	return s.canContinueNormally()
}

// finishShortcut updates the session's state and the statistics after a fast-path read, and
// releases the server connection.
func (s *session) finishShortcut() {
	r := &s.shortcut.route
	switch st := s.shortcut.read.Stmt; {
	case st == nil: // a Query drops the unnamed statement (exec_simple_query in tcop/postgres.c)
		s.statements.Unnamed, s.held.Conn.Statements.Unnamed = nil, 0
	case st.Unnamed:
		s.statements.Unnamed, s.held.Conn.Statements.Unnamed = st, st.ID
	default:
		s.traffic.Bound++
	}
	if s.token.TracksReads {
		s.token.RecordFollowerRead(r.node, 0)
	}
	s.loopState.counts.Nodes[r.node].Reads[r.level][r.why]++
	s.loopState.counts.ShortcutReads++
	s.countQuery()
	s.recordShortcutQuery()
	s.releaseConn()
	s.front.In.Consume(s.front.In.Len())
	s.shortcut = shortcutRead{}
}
