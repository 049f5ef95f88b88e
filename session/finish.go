package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The token of a session that has written is the leader's insert position, asked for by a call
// that begins after the commit was acknowledged: the one function that is right under every
// synchronous_commit, and the one time that is right under every protocol. The call is sent
// behind the batch wherever that is known to leave the session idle and cannot put the server
// into copy-in mode; otherwise it follows. At the start of a page PostgreSQL reports a position
// past the page's header, which no follower reaches before the next record: hence lsn.Normalize.
// The client is sent the token right before it is told that its batch is over.
//
// With delivery lazy or off there is no call: the session notes when the commit was
// acknowledged, and settle takes the first sample of the leader that began later. A leader that
// is gone leaves its samples behind in the View (topology.Reign).

// finishOn ends a batch that was answered, or not. What has to be asked of the server comes
// first: only then the client is told that its batch is over. What becomes of the connection is
// decided last.
func (s *session) finishOn(b *batch, err error) error {
	c := &s.cycle
	if c.endsWithOurSync {
		c.ready = c.askedReady
	}
	c.poisoned = c.poisoned || c.inReadOnlyBlock && c.askedReady != wire.Idle
	if err == nil {
		err = s.takeStock()
	}
	if err != nil {
		if over, err := s.settleLoss(err); over {
			return err
		}
	}
	if s.inBlock() {
		if err := s.flush(); err != nil {
			return err
		}
		return refuseBlock()
	}
	s.status = c.ready
	if s.status == wire.Idle {
		s.explained = nil // portals end with their transaction
	}
	if s.noteDDL(&c.class); s.status == wire.Idle { // before the client can tell anybody
		s.publishDDL()
	}
	if c.class.Signals && c.binds {
		s.hearHomes()
	}
	if !c.passed && !c.endsWithOurSync {
		s.endAnswer()
	}
	if err := s.flush(); err != nil {
		return err
	}
	if s.conn != nil {
		return s.keep(&c.class)
	}
	return nil
}

// takeStock finds out what the batch has done to what the session remembers: first what it has
// written and seen, then its settings.
func (s *session) takeStock() error {
	c := &s.cycle
	s.in.Consume(c.batch)
	c.batch = 0
	if err := s.updateMemory(); err != nil {
		return err
	}
	if c.class.Local && c.runs && !c.nothing() {
		s.noteLocalCustoms(c.class.Made()) // or it is another's connection before that is asked
	}
	if err := s.putBack(); err != nil {
		return err
	}
	if s.maySetSettings() {
		return s.learnSettings()
	}
	return nil
}

// settleLoss deals with a connection that was lost or is of no use. If over is false, the answer
// was complete, and the client has lost nothing.
func (s *session) settleLoss(err error) (over bool, _ error) {
	lost, isLost := errors.AsType[*lostError](err)
	misfit, isMisfit := errors.AsType[*misfitError](err)
	switch {
	case isLost && s.cycle.ready == wire.Idle && s.pinned == route.PinNone && !s.maySetSettings():
		s.lostBehind() // only our own question was lost
		return false, nil
	case isLost && s.cycle.passed:
		return true, s.lostAfter(lost)
	case isLost:
		return true, s.lostDuring(lost)
	case isMisfit:
		return true, s.mismatched(misfit)
	default:
		return true, err
	}
}

// endAnswer puts at the end of the answer what the client is told then: its token, if it has
// written, what has become of its settings, and that the batch is over.
func (s *session) endAnswer() {
	ready := s.clientStatus(s.cycle.ready)
	// Who waits for notifications may know no other messages than those that PostgreSQL
	// sends in that place.
	if s.memory.Owed() && s.delivers() && !s.cycle.class.Listen {
		var text [64]byte
		token := string(s.srv.board.View().Token(s.memory.Tell()).Append(text[:0]))
		s.out.put(s.conn, func(p []byte) []byte { return wire.AppendParameterStatus(p, "lsnproxy.token", token) })
	}
	s.out.put(s.conn, func(p []byte) []byte { return s.appendReady(p, ready) })
}

// updateMemory brings the session's token up to what it has now written or seen.
func (s *session) updateMemory() error {
	c := &s.cycle
	if s.srv.options().IgnorePositions {
		return nil
	}
	node := s.conn.Node
	if s.onLeader && c.snapshot.Xmax != 0 {
		s.srv.leaderSnapshot.note(c.snapshot, s.epoch)
	}
	if c.commit != noCommit && c.ready != wire.Idle {
		s.finishChainedCommit()
		return nil
	}
	c.commit = noCommit // what follows covers it
	if !s.onLeader || c.ready != wire.Idle || !c.commits {
		if s.remembersReads && (!s.onLeader || c.ready == wire.Idle && c.class.Reason != route.ReasonSetting) {
			s.saw(node)
		}
		return nil
	}
	if !s.asksAtOnce() && !c.probing {
		s.wrote(node)
		return nil
	}
	s.peers.counts.probes++
	at := c.probed()
	if at == 0 && !c.probing {
		var err error
		if at, err = s.probe(oidInsertLSN); err != nil {
			return err
		}
	}
	v := s.srv.board.View()
	if at == 0 { // the server will not tell: ask the watcher
		s.wrote(node)
		s.settle(time.Now().Add(s.srv.options().LeaderWait))
		return nil
	}
	written := lsn.Position{Timeline: v.TimelineOf(node), LSN: lsn.Normalize(at, v.Segment)}
	s.memory.Committed(v, written)
	s.committed = commitment{at: written, sent: c.begun}
	s.escort(written)
	s.srv.acked.UpTo(written)
	s.noteCommitToReport()
	return nil
}

// saw notes that something was read on a node just now.
func (s *session) saw(node int) {
	now := topology.Now()
	if s.onLeader {
		s.memory.Saw(node, s.srv.board.View().TimelineOf(node), now)
		return
	}
	s.sawOnFollower(node, now, s.cycle.snapshot.Xmax)
}

// sawOnFollower is saw for a node that is one. xmax is where its snapshot ended then, if it was asked.
func (p *promises) sawOnFollower(node int, now topology.Instant, xmax uint64) {
	p.memory.Saw(node, 0, now)
	p.sight.Saw(node, now, xmax)
}

// wrote notes a commit on a node that was acknowledged just now, whose position is
// left to be asked for when it is needed.
func (s *session) wrote(node int) {
	timeline, now := s.srv.board.View().TimelineOf(node), topology.Now()
	s.memory.Wrote(node, timeline, now)
	s.srv.acked.Unseen(timeline, now)
	s.noteCommitToReport()
}

// keep decides what becomes of the connection after a batch.
func (s *session) keep(class *route.Class) error {
	s.discarded(class)
	if s.mode == ModeSession && (s.onLeader || s.readOnly) && !reads(class.Kind) {
		class.Pin |= route.PinMode
	}
	s.pin(class)
	if s.unresolved != nil || s.leavesUnresolved() {
		s.keepUnresolved()
	}
	// In a transaction only behind the function itself: before the first query of one its level may be set.
	if s.witnessed && (s.status == wire.Idle || s.status == wire.InTx && s.mayDeallocate() && !class.Multi) {
		if err := s.hearWitness(); err != nil || s.conn == nil {
			return err
		}
	}
	if class.Empties != "" && !class.Copies {
		s.srv.definitions.Changed(class.Empties)
	}
	s.localSet = s.status != wire.Idle && (s.localSet || localSettings(class))
	s.temporary = s.status != wire.Idle && (s.temporary || class.Temporary)
	if class.Temporary && s.cycle.runs {
		s.resolveNamesAgain()
	}
	s.rememberBound(class)
	if s.status != wire.Idle {
		return nil
	}
	if s.transcript.entries != nil && !s.optimistic {
		s.transcript = transcript{}
	}
	return s.letGo()
}

// letGo gives the connection back if it holds nothing of the session's, which is asked
// if it is not known.
func (s *session) letGo() error {
	if s.recheckPins {
		if err := s.verify(); err != nil || s.conn == nil {
			return err
		}
	}
	if s.pinned == route.PinNone && s.conn.Statements.Own != nil {
		if err := s.hideNames(); err != nil || s.conn == nil {
			return err
		}
	}
	switch {
	case s.pinned != route.PinNone:
	case s.cycle.poisoned:
		s.destroy()
	default:
		s.release()
	}
	return nil
}
