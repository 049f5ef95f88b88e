package session

import (
	"strconv"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// What is no read goes to the leader only, and in a cluster of proxies only under a write lease
// (Mandate). Without either it is held for a while, and then refused with SQLSTATE 57P03. The
// connection stays with the session until the transaction ends.

func itoa(n int) string { return strconv.Itoa(n) }

// serveOne reads one batch and sees it answered.
func (s *session) serveOne() error {
	if s.cycle.steps == nil {
		s.cycle.steps = s.peers.lendSteps()
	}
	s.cycle.begin()
	defer s.closeCycle()
	if !s.onShortcut() {
		s.catalogID = s.db.Catalog().ID()
	}
	b, err := s.gather()
	if err != nil {
		s.cleanAndRelease()
		return err
	}
	if len(s.cycle.steps) == 0 && !b.complete && b.size > 0 { // only what belongs to no request
		s.in.Consume(b.size)
		return nil
	}
	s.cycle.class, s.cycle.batch, s.cycle.open = b.class, b.size, !b.complete
	served := s.onShortcut()
	if served {
		err = s.resumeRead(&b)
	} else if s.mayUseBufferedCursor(&b) {
		served, err = s.serveBufferedCursor(&b)
	}
	if !served && err == nil {
		if err = s.beginServing(); err == nil {
			err = s.serve(&b)
		}
	}
	if err == nil && (b.setsPolicy || s.scope.policy != nil) {
		s.keepPolicy(&b)
	}
	if e, ok := asError(err); ok {
		err = s.fail(e)
	} else {
		s.recall(err)
	}
	s.endTraffic()
	s.serving = false
	return err
}

// beginServing waits until the client may be served, and has it go by the present configuration.
func (s *session) beginServing() error {
	s.beginTraffic()
	err := s.passBarrier(s.access.login.Database, s.conn == nil && (s.status == wire.Idle || s.optimistic))
	if o := s.srv.options(); o != s.taken && s.status == wire.Idle {
		s.takeUp(o)
	}
	return err
}

// fail answers the batch with an error of ours and puts the transaction, if one
// is open, into the state that an error leaves it in.
func (s *session) fail(e *wire.Error) error {
	s.complain(e)
	if s.status == wire.InTx && !s.aborted {
		s.breakTransaction()
	}
	status := s.status
	if s.aborted {
		status = wire.Failed
	}
	if err := s.refuse(e, status); err != nil {
		return err
	}
	if s.conn != nil && s.status == wire.Idle && s.pinned == route.PinNone {
		s.release()
	}
	return nil
}

// breakTransaction makes the transaction on the held connection a failed one.
func (s *session) breakTransaction() {
	if s.conn == nil {
		s.aborted, s.status = !s.optimistic, wire.Failed
		return
	}
	err := s.askQuietly(func() error {
		s.startUp()
		s.up = wire.AppendTarget(s.up, wire.Describe, noStatement) // which leaves nothing behind
		s.cycle.insert(step{typ: wire.Describe, wants: 'S'})
		err := s.finishAsking()
		s.status = s.cycle.askedReady
		return err
	})
	if err != nil || s.status != wire.Failed {
		s.destroy()
		s.aborted, s.status = true, wire.Failed
	}
}

// serve sends a batch where it belongs.
func (s *session) serve(b *batch) error {
	if s.severed != nil && b.class.Kind != route.Rollback {
		return s.tellSevered(b)
	}
	if err := s.choosePolicy(b); err != nil {
		return err
	}
	if s.beginsBlock(b) {
		return errTransactionBlock
	}
	ends := b.class.Kind == route.Commit || b.class.Kind == route.Rollback
	if s.conn == nil && !s.aborted && !(s.optimistic && ends) {
		if err := s.checkToken(); err != nil {
			return err
		}
	}
	if b.shows != nil {
		if err := s.settleBeforeShow(b); err != nil {
			return err
		}
	}
	s.briefly = s.brief(b)
	s.noteDefaultsUse()
	if b.class.Reads != "" {
		s.noteCustomAsked(b.class.Reads)
	}
	if s.optimistic {
		if served, err := s.serveOptimistic(b); served || err != nil {
			return err
		}
	} else if deferred, err := s.deferBegin(b); deferred {
		return err
	}
	if (b.class.Chain || b.class.Multi) && s.cycle.binds && s.conn != nil && !s.onLeader && !s.readOnly && s.status == wire.Failed && s.pinned == route.PinNone {
		if err := s.leaveFailed(b); err != nil {
			return s.finishOn(b, err)
		}
	}
	if s.policy.Advise && s.cycle.runs && b.shows == nil {
		s.advise(b)
	}
	switch {
	case s.conn != nil:
		return s.onHeld(b)
	case s.needsNoServer(b):
		return s.serveLocally()
	case s.aborted:
		return s.resumeAborted(b)
	case b.complete && s.mayFollow(b):
		return s.read(b)
	default:
		return s.write(b)
	}
}

// needsNoServer reports whether serveLocally can answer a batch.
func (s *session) needsNoServer(b *batch) bool {
	return !b.needed && b.size > 0 && (b.complete || b.texts == 0) // what follows a Parse is in one transaction with it
}

// brief reports whether the batch leaves nothing that the session would keep its
// connection for, whatever comes of it: it prepares or describes statements.
func (s *session) brief(b *batch) bool {
	return b.complete && !s.cycle.binds && b.class.Prepared == route.PreparedNone && s.mode != ModeSession
}

// mayFollow reports whether a follower may serve the batch.
func (s *session) mayFollow(b *batch) bool {
	return !b.mixed && !s.serializable && (reads(b.class.Kind) && (b.class.Reads == "" || s.carries(b.class.Reads)) ||
		b.class.Kind == route.BeginReadOnly || b.class.SetsOnAnyServer())
}

// serveLocally answers a batch that no server has to see: a Sync, or the closing of
// statements.
func (s *session) serveLocally() error {
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		st.act = answer
		if st.typ == wire.Sync {
			s.cycle.ready = s.status
		}
	}
	if s.cycle.ready != 0 {
		s.cycle.steps = s.cycle.steps[:len(s.cycle.steps)-1]
	}
	s.in.Consume(s.cycle.batch)
	s.answerLocally()
	if s.cycle.ready != 0 {
		return s.sayReady(s.cycle.ready)
	}
	return s.flush()
}

// tellSevered tells of the connection that was lost while a transaction was
// idle on it. The transaction is over; a client that does not ask to end it is
// held in the failed state until it does, so that the rest of it does not run
// outside.
func (s *session) tellSevered(b *batch) error {
	e := s.severed
	s.severed = nil
	status := byte(wire.Failed)
	if b.class.Kind == route.Commit {
		s.aborted = false
		status = wire.Idle
	}
	return s.refuse(e, status)
}

// resumeAborted carries on a transaction whose connection was lost: a failed
// one on another connection, so that PostgreSQL itself answers what may be said
// in it. That one may be lost, too: a server that goes takes all with it.
func (s *session) resumeAborted(b *batch) error {
	s.severed = nil
	for end := time.Now().Add(s.srv.options().LeaderWait); s.aborted; {
		if err := s.failAnew(b); err != nil {
			return err
		}
		if s.aborted && (s.cancelled || time.Now().After(end) || s.task.Sleep(leaderPause)&reactor.Closed != 0) {
			return &errStillFailed
		}
	}
	return s.finishOn(b, s.attempt(b, false))
}

// failAnew begins a transaction on the leader and makes it a failed one. If the connection
// is lost over that, the session stays aborted.
func (s *session) failAnew(b *batch) error {
	if s.readOnly {
		return s.failOnFollower(b)
	}
	conn, group, node, err := s.leader()
	if err != nil {
		return err
	}
	if b.class.Chain || b.class.Multi { // it goes on behind the end of the transaction
		if err := s.checkToken(); err != nil {
			group.Release(conn)
			return err
		}
	}
	s.hold(conn, group, true)
	s.late.messages = append(s.late.messages, s.retell()...)
	s.routed = routing{node: node, leader: true, why: placement.WhyBound, reason: b.class.Reason}
	return s.beginFailed(s.align(b))
}

// beginFailed begins a transaction on the held connection and makes it fail. err is the result of
// aligning the connection.
func (s *session) beginFailed(err error) error {
	if err == nil {
		err = s.askQuietly(func() error {
			if s.prelude != nil { // it cannot run in the failed transaction
				s.startUp()
				s.sendPrelude(false)
			}
			_, err := s.askValue("BEGIN")
			return err
		})
	}
	if err != nil {
		s.destroy()
		if !isLoss(err) {
			return &errStillFailed
		}
		return nil
	}
	s.aborted = false
	s.breakTransaction()
	return nil
}

// leaveFollower ends a failed transaction on a follower, to be followed by another one on
// the leader.
func (s *session) leaveFollower() {
	err := s.askQuietly(func() error {
		_, err := s.askValue("ROLLBACK")
		return err
	})
	if err != nil {
		s.destroy()
	} else {
		s.release()
	}
	s.aborted = true
}

// errStillFailed answers in a transaction that is lost for good.
var errStillFailed = wire.Error{Code: sqlstate.InFailedTransaction, Message: "current transaction is aborted, commands ignored until end of transaction block"}

// onHeld runs a batch on the connection that the transaction or the session
// holds.
func (s *session) onHeld(b *batch) error {
	s.conn.Net.OnReady(nil)
	note, transient := "", !s.onLeader && !s.readOnly
	part := b.flushed && (s.status == wire.Failed || s.status == wire.InTx && transient)
	b.complete = b.complete || part
	if transient {
		var err error
		if note, err = s.stayOrMove(b); err != nil {
			return s.finishOn(b, err)
		}
		if part = part && !s.onLeader; s.onLeader {
			b.complete = !b.flushed && b.complete
		} else {
			s.watchPortals(b)
		}
	}
	s.cycle.endsWithOurSync, s.cycle.telling, s.cycle.open = part, part, !b.complete
	s.runsHere(b, placement.WhyBound)
	if s.status == wire.Idle && (s.onLeader || s.readOnly) {
		if err := s.align(b); err != nil { // behind a RESET
			return s.finishOn(b, err)
		}
	}
	s.countStatements(b, placement.WhyBound)
	if s.onLeader && b.class.Kind == route.Write {
		s.peers.counts.nodes[s.conn.Node].writes++
	}
	err := s.finishOn(b, s.attempt(b, false))
	if transient && err == nil {
		s.record(note)
	}
	if s.cycle.endsWithOurSync && s.cycle.failed && err == nil {
		var over bool
		if over, err = s.skipRest(); over {
			err = s.sayReady(s.status)
		}
	}
	return err
}

// runsHere notes that a batch which nothing was asked of a follower for runs on the held
// connection.
func (s *session) runsHere(b *batch, why placement.Why) {
	if b.shows == nil {
		s.routed = routing{node: s.conn.Node, leader: s.onLeader, why: why, reason: b.class.Reason, level: s.policy.Level, view: s.srv.board.View()}
	}
}

// write runs a batch on the leader, on another connection if one cannot be brought
// in line: it may be what others had set there. So it does with a BEGIN whose connection
// was closed while nobody used it, or is lost with it: that has done nothing.
func (s *session) write(b *batch) error {
	s.remembersReads = true
	begins := b.class.Kind == route.Begin
	for try := 1; ; try++ {
		node, err := s.takeLeader(b)
		if err == nil {
			if err = s.checkToken(); err != nil { // there may be a new leader since
				return err
			}
			s.runsHere(b, placement.WhyNotRead)
			s.countStatements(b, placement.WhyNotRead)
			s.peers.counts.nodes[node].writes++
			err = s.attempt(b, begins)
		}
		lost := begins && s.conn != nil && s.cycle.keptBack && isLoss(err)
		if isMisfit(err) && s.cycle.resets { // another session is to blame, and a new connection needs no reset
			try--
		}
		if !isMisfit(err) && !lost || s.cancelled || try == maxMisfits {
			return s.finishOn(b, err)
		}
		s.out.discard(s.conn)
		s.dropUp()
		s.destroy()
		s.cycle.resets = false
		if s.cycle.keptBack { // it had been sent behind
			s.cycle.rewind()
		}
	}
}

// maxMisfits is how many connections to the leader are tried when one cannot be
// brought in line, or is lost under a BEGIN.
const maxMisfits = 3

// takeLeader takes a connection to the leader once that shows what the session has
// seen, and brings it in line.
func (s *session) takeLeader(b *batch) (node int, err error) {
	if s.readOnly {
		return s.takeFollower(b)
	}
	for {
		epoch, err := s.overtake(&b.class)
		if err != nil {
			return noNode, err
		}
		conn, group, node, err := s.leader()
		if err != nil {
			return node, err
		}
		if s.epoch != epoch { // there is another one since
			group.Release(conn)
			continue
		}
		s.sight.Overtaken()
		s.hold(conn, group, true)
		return node, s.align(b)
	}
}
