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

// finishBatch ends a batch that was answered, or not. What has to be asked of the server comes
// first: only then the client is told that its batch is over. What becomes of the connection is
// decided last.
func (s *session) finishBatch(b *batch, err error) error {
	c := &s.cycle
	if c.endsWithProxySync {
		c.readyStatus = c.internalStatus
	}
	c.mustDiscardConn = c.mustDiscardConn || c.inReadOnlyBlock && c.internalStatus != wire.Idle
	if err == nil {
		err = s.recordBatchEffects()
	}
	if err != nil {
		if done, err := s.handleConnFailure(err); done {
			return err
		}
	}
	if s.inForbiddenBlock() {
		if err := s.flushToClient(); err != nil {
			return err
		}
		return fatalBlockError()
	}
	s.txnStatus = c.readyStatus
	if s.txnStatus == wire.Idle {
		s.explainPortals = nil // portals end with their transaction
	}
	if s.recordDDL(&c.class); s.txnStatus == wire.Idle { // before the client can tell anybody
		s.publishDDL()
	}
	if c.class.Signals && c.hasBind {
		s.pingHomeConns()
	}
	if !c.readyForwarded && !c.endsWithProxySync {
		s.writeTokenAndReady()
	}
	if err := s.flushToClient(); err != nil {
		return err
	}
	if s.serverConn != nil {
		return s.keepOrReleaseConn(&c.class)
	}
	return nil
}

// recordBatchEffects finds out what the batch has done to what the session remembers: first what it has
// written and seen, then its settings.
func (s *session) recordBatchEffects() error {
	c := &s.cycle
	s.clientIn.Consume(c.batchLen)
	c.batchLen = 0
	if err := s.updateToken(); err != nil {
		return err
	}
	if c.class.Local && c.hasExecute && !c.failedWithoutEffect() {
		s.recordLocalCustomSettings(c.class.Made()) // or it is another's connection before that is asked
	}
	if err := s.restoreStartupDefaults(); err != nil {
		return err
	}
	if s.mayChangeSettings() {
		return s.refreshSettings()
	}
	return nil
}

// handleConnFailure deals with a connection that was lost or is of no use. If over is false, the answer
// was complete, and the client has lost nothing.
func (s *session) handleConnFailure(err error) (done bool, _ error) {
	lost, isLost := errors.AsType[*connLostError](err)
	syncErr, isSyncErr := errors.AsType[*settingsSyncError](err)
	switch {
	case isLost && s.cycle.readyStatus == wire.Idle && s.pins == route.PinNone && !s.mayChangeSettings():
		s.handleLossInFollowUp() // only our own question was lost
		return false, nil
	case isLost && s.cycle.readyForwarded:
		return true, s.handleLossAfterResponse(lost)
	case isLost:
		return true, s.handleLossDuringBatch(lost)
	case isSyncErr:
		return true, s.handleSettingsSyncError(syncErr)
	default:
		return true, err
	}
}

// writeTokenAndReady puts at the end of the answer what the client is told then: its token, if it has
// written, what has become of its settings, and that the batch is over.
func (s *session) writeTokenAndReady() {
	ready := s.clientTxnStatus(s.cycle.readyStatus)
	// Who waits for notifications may know no other messages than those that PostgreSQL
	// sends in that place.
	if s.tokenState.IsTokenReportDue() && s.reportsTokens() && !s.cycle.class.Listen {
		var text [64]byte
		token := string(s.srv.board.View().Token(s.tokenState.TakeTokenReport()).Append(text[:0]))
		s.clientOut.appendMessage(s.serverConn, func(p []byte) []byte { return wire.AppendParameterStatus(p, "lsnproxy.token", token) })
	}
	s.clientOut.appendMessage(s.serverConn, func(p []byte) []byte { return s.appendReadyForQuery(p, ready) })
}

// updateToken brings the session's token up to what it has now written or seen.
func (s *session) updateToken() error {
	c := &s.cycle
	if s.srv.options().IgnorePositions {
		return nil
	}
	node := s.serverConn.Node
	if s.onLeader && c.snapshot.Xmax != 0 {
		s.srv.leaderSnapshot.store(c.snapshot, s.epoch)
	}
	if c.commit != noCommit && c.readyStatus != wire.Idle {
		s.finishChainedCommit()
		return nil
	}
	c.commit = noCommit // what follows covers it
	if !s.onLeader || c.readyStatus != wire.Idle || !c.mayCommit {
		if s.tracksReads && (!s.onLeader || c.readyStatus == wire.Idle && c.class.Reason != route.ReasonSetting) {
			s.recordRead(node)
		}
		return nil
	}
	if !s.fetchesCommitLSNInline() && !c.lsnQueued {
		s.recordWrite(node)
		return nil
	}
	s.loopState.counts.commitLSNQueries++
	at := c.resultLSN()
	if at == 0 && !c.lsnQueued {
		var err error
		if at, err = s.queryLSN(oidInsertLSN); err != nil {
			return err
		}
	}
	v := s.srv.board.View()
	if at == 0 { // the server will not tell: ask the watcher
		s.recordWrite(node)
		s.completeToken(time.Now().Add(s.srv.options().LeaderWait))
		return nil
	}
	written := lsn.Position{Timeline: v.TimelineOf(node), LSN: lsn.Normalize(at, v.Segment)}
	s.tokenState.RecordCommit(v, written)
	s.lastCommit = commitRecord{position: written, sentAt: c.writeSentAt}
	s.delayCommitAck(written)
	s.srv.acked.RecordCommit(written)
	s.deferAckUntilAnnounced()
	return nil
}

// recordRead notes that something was read on a node just now.
func (s *session) recordRead(node int) {
	now := topology.Now()
	if s.onLeader {
		s.tokenState.RecordRead(node, s.srv.board.View().TimelineOf(node), now)
		return
	}
	s.recordFollowerRead(node, now, s.cycle.snapshot.Xmax)
}

// recordFollowerRead is saw for a node that is one. xmax is where its snapshot ended then, if it was asked.
func (p *consistencyState) recordFollowerRead(node int, now topology.Instant, xmax uint64) {
	p.tokenState.RecordRead(node, 0, now)
	p.followerRead.Record(node, now, xmax)
}

// recordWrite notes a commit on a node that was acknowledged just now, whose position is
// left to be asked for when it is needed.
func (s *session) recordWrite(node int) {
	timeline, now := s.srv.board.View().TimelineOf(node), topology.Now()
	s.tokenState.RecordPendingWrite(node, timeline, now)
	s.srv.acked.RecordUnresolvedCommit(timeline, now)
	s.deferAckUntilAnnounced()
}

// keepOrReleaseConn decides what becomes of the connection after a batch.
func (s *session) keepOrReleaseConn(class *route.Class) error {
	s.applyDiscard(class)
	if s.poolMode == ModeSession && (s.onLeader || s.readOnly) && !isReadKind(class.Kind) {
		class.Pin |= route.PinMode
	}
	s.addBatchPins(class)
	if s.unresolved != nil || s.batchHasUnresolved() {
		s.saveUnresolved()
	}
	// In a transaction only behind the function itself: before the first query of one its level may be set.
	if s.sentinelPending && (s.txnStatus == wire.Idle || s.txnStatus == wire.InTx && s.batchMayDeallocate() && !class.Multi) {
		if err := s.checkSentinel(); err != nil || s.serverConn == nil {
			return err
		}
	}
	if class.Empties != "" && !class.Copies {
		s.srv.catalogs.InvalidateDatabase(class.Empties)
	}
	s.hasLocalSettings = s.txnStatus != wire.Idle && (s.hasLocalSettings || maySetLocalSettings(class))
	s.createdTempObjects = s.txnStatus != wire.Idle && (s.createdTempObjects || class.Temporary)
	if class.Temporary && s.cycle.hasExecute {
		s.expirePreparedCopies()
	}
	s.recordUnexecutedPortals(class)
	if s.txnStatus != wire.Idle {
		return nil
	}
	if s.transcript.entries != nil && !s.optimistic {
		s.transcript = transcript{}
	}
	return s.releaseIfUnpinned()
}

// releaseIfUnpinned gives the connection back if it holds nothing of the session's, which is asked
// if it is not known.
func (s *session) releaseIfUnpinned() error {
	if s.recheckPins {
		if err := s.refreshPins(); err != nil || s.serverConn == nil {
			return err
		}
	}
	if s.pins == route.PinNone && s.serverConn.Statements.Own != nil {
		if err := s.switchToSharedNames(); err != nil || s.serverConn == nil {
			return err
		}
	}
	switch {
	case s.pins != route.PinNone:
	case s.cycle.mustDiscardConn:
		s.discardConn()
	default:
		s.releaseConn()
	}
	return nil
}
