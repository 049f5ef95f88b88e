package session

import (
	"errors"

	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// After a write, the session's token becomes the leader's WAL insert LSN. The proxy fetches it with
// a function call that starts after the commit was acknowledged. Only the insert LSN is correct for
// every value of synchronous_commit, and only that moment is correct for every protocol. The call
// is sent together with the batch if the batch is known to leave the session idle and cannot start
// COPY FROM STDIN; otherwise it is sent after the response. At a WAL page boundary PostgreSQL
// reports an LSN after the page header, which no follower reaches until the next record is written;
// lsn.Normalize corrects that. The client receives the token just before ReadyForQuery.
//
// If lsnproxy.delivery is lazy or off, there is no call. The session records when the commit was
// acknowledged, and later takes the LSN from the first health check of the leader that began after
// that time. The cluster snapshot also keeps the health checks of former leaders for this purpose.

// finishBatch completes a batch; err is the result of running it. It first runs the proxy's own
// queries that follow the batch, then sends ReadyForQuery to the client, and finally keeps or
// releases the connection.
func (s *session) finishBatch(b *batch, err error) error {
	c := &s.cycle
	if c.EndsWithProxySync {
		c.ReadyStatus = c.InternalStatus
	}
	if c.inReadOnlyBlock && c.InternalStatus != wire.Idle && s.serverConn != nil {
		s.serverConn.Unfit = true
	}
	if err == nil {
		err = s.updateTokenAndSettings()
	}
	if err != nil {
		if done, err := s.handleConnFailure(err); done {
			return err
		}
	}
	if s.inTxnInStatementMode() {
		if err := s.flushToClient(); err != nil {
			return err
		}
		return newTxnInStatementModeError()
	}
	if s.txn.ServerStatus() == wire.Failed && c.ReadyStatus == wire.Failed && c.failedWithoutEffect() {
		c.class.Pin = route.PinNone // the failed transaction refused the batch's first statement
	}
	if s.onLeader && s.batchEndedTxn() {
		s.txn.RecordChainOnLeader()
	}
	s.txn.FinishBatch(c.ReadyStatus, c.failed)
	if !s.txn.IsOnServer() {
		s.portalPurposes = nil // portals end with their transaction
		s.forgetExportedSnapshots()
	}
	// invalidate the catalog before the client can tell another session about the commit
	if s.recordDDL(&c.class); !s.txn.IsOnServer() {
		s.invalidateCatalogAfterDDL()
	}
	if c.class.Signals && c.hasBind {
		s.cancelOrTerminateTargetClient()
		s.detectTerminatedBackends()
	}
	if !c.readyForwarded && !c.EndsWithProxySync {
		s.reportAbortedTxn()
		s.writeTokenAndReadyForQuery()
	}
	if err := s.flushToClient(); err != nil {
		return err
	}
	if s.serverConn != nil {
		return s.keepOrReleaseConn(&c.class)
	}
	return nil
}

// updateTokenAndSettings updates the session after a batch: first its token, then its settings.
func (s *session) updateTokenAndSettings() error {
	c := &s.cycle
	c.ConsumeBatch(&s.front.In)
	if err := s.updateToken(); err != nil {
		return err
	}
	if c.class.Local && c.hasExecute && !c.failedWithoutEffect() {
		// record the custom settings now; the connection may be released before their values are
		// queried
		s.settings.RecordLocalCustom(c.class.Made())
	}
	if err := s.restoreStartupDefaults(); err != nil {
		return err
	}
	if c.ReadyStatus == wire.InTx && s.checksMarkerInTxn() {
		if err := s.detectDeallocateAll(s.queryBeforeBatch); err != nil {
			return err
		}
	}
	if s.mayChangeSettings() {
		return s.refreshSettings()
	}
	return nil
}

// handleConnFailure handles a connection that was lost, or on which the session's settings could
// not be applied. It returns false if the client's response was already complete, so that the batch
// can finish normally.
func (s *session) handleConnFailure(err error) (done bool, _ error) {
	lost, isLost := errors.AsType[*connLostError](err)
	syncErr, isSyncErr := errors.AsType[*settingsSyncError](err)
	switch {
	case isLost && errors.Is(lost.cause, errCommitUnconfirmed):
		return true, s.handleConnLossDuringBatch(lost)
	case isLost && s.cycle.ReadyStatus == wire.Idle && s.pins == route.PinNone && !s.mayChangeSettings():
		s.handleConnLossInFollowUpQuery() // the client's response is complete; only a query that the proxy had appended was lost
		return false, nil
	case isLost && s.cycle.readyForwarded:
		return true, s.handleConnLossAfterResponse(lost)
	case isLost:
		return true, s.handleConnLossDuringBatch(lost)
	case isSyncErr:
		return true, s.handleSettingsSyncError(syncErr)
	default:
		return true, err
	}
}

// writeTokenAndReadyForQuery appends the end of the response: the session's token if a report is due,
// deferred ParameterStatus messages, and ReadyForQuery.
func (s *session) writeTokenAndReadyForQuery() {
	ready := s.txn.Status()
	// A client that uses LISTEN may not expect any message here that PostgreSQL would not send.
	if s.tokenState.IsTokenReportDue() && s.reportsTokens() && !s.cycle.class.Listen {
		var text [64]byte
		token := string(s.srv.board.View().Token(s.tokenState.TakeTokenReport()).Append(text[:0]))
		s.front.Out.AppendMessage(s.serverConn, func(p []byte) []byte { return wire.AppendParameterStatus(p, "lsnproxy.token", token) })
	}
	s.front.Out.AppendMessage(s.serverConn, func(p []byte) []byte { return s.settings.AppendReadyForQuery(p, ready) })
}

// updateToken advances the session's token to cover what the batch wrote or read.
func (s *session) updateToken() error {
	c := &s.cycle
	if s.srv.options().IgnorePositions {
		return nil
	}
	node := s.serverConn.Node
	if s.onLeader && c.Snapshot.Xmax != 0 {
		s.srv.leaderSnapshot.store(c.Snapshot, s.epoch)
	}
	if c.commit != noCommit && c.ReadyStatus != wire.Idle {
		s.finishChainedCommit()
		return nil
	}
	c.commit = noCommit // cleared because the rest of this function records the commit
	if !s.onLeader || c.ReadyStatus != wire.Idle || !c.mayCommit {
		if s.tracksReads && (!s.onLeader || c.ReadyStatus == wire.Idle && c.class.Reason != route.ReasonSetting) {
			s.recordRead(node)
		}
		return nil
	}
	if !s.fetchesLSNAfterCommit() && !c.lsnQueued {
		s.recordWrite(node)
		return nil
	}
	s.loopState.counts.CommitLSNQueries++
	at := c.LSN
	if !c.lsnQueued {
		var err error
		if at, err = s.queryLSN(oidInsertLSN); err != nil {
			return err
		}
	}
	v := s.srv.board.View()
	if !isPlausibleCommitLSN(at, v.Nodes[node].Position.LSN) { // take the position from the leader's next health check
		s.recordWrite(node)
		s.updateTokenWithPendingLSNs(wait.After(s.srv.options().LeaderWait))
		return nil
	}
	written := lsn.Position{Timeline: v.TimelineOf(node), LSN: lsn.Normalize(at, v.Segment)}
	s.tokenState.RecordCommit(v, written)
	s.srv.reads.Acked.RecordCommit(written)
	s.scheduleCommitAckDelayForPeers()
	return nil
}

// maxUnverifiedAdvance is how far a commit's LSN may be beyond the leader's last health check before
// the proxy waits for the next one. A leader rarely writes that much WAL between two checks.
const maxUnverifiedAdvance = 64 << 20

// isPlausibleCommitLSN reports whether the proxy may trust a commit LSN that it fetched on a client's
// connection, given the LSN at the leader's last health check. All sessions wait for the highest such
// LSN, and a failover compares the followers with it, so one wrong value would stop both for good.
func isPlausibleCommitLSN(at, sampled lsn.LSN) bool {
	return at != 0 && at <= sampled+maxUnverifiedAdvance
}

// recordRead records that the session has just read from node.
func (s *session) recordRead(node int) {
	now := topology.Now()
	if s.onLeader {
		s.tokenState.RecordRead(node, s.srv.board.View().TimelineOf(node), now)
		return
	}
	s.recordFollowerRead(node, now, s.cycle.Snapshot.Xmax)
}

// recordFollowerRead records that the session has just read from a follower. The argument xmax
// comes from the follower's MVCC snapshot, and is 0 if the snapshot was not fetched.
func (p *consistencyState) recordFollowerRead(node int, now topology.Instant, xmax uint64) {
	p.tokenState.RecordRead(node, 0, now)
	p.followerRead.Record(node, now, xmax)
}

// recordWrite records a commit that node has just acknowledged, without its LSN. The LSN is
// determined later, when it is needed.
func (s *session) recordWrite(node int) {
	timeline, now := s.srv.board.View().TimelineOf(node), topology.Now()
	s.tokenState.RecordPendingWrite(node, timeline, now)
	s.srv.reads.Acked.RecordCommitWithUnknownLSN(timeline, now)
	s.scheduleCommitAckDelayForPeers()
}

// keepOrReleaseConn releases the server connection after a batch, unless the session is in a
// transaction or has state on that connection (a pin), such as LISTEN. It first records any such
// state that the batch created or removed.
func (s *session) keepOrReleaseConn(class *route.Class) error {
	s.recordDeallocateOrDiscard(class)
	if s.poolMode == ModeSession && (s.onLeader || s.readOnly) && !isReadKind(class.Kind) {
		class.Pin |= route.PinMode
	}
	s.pinConnForSessionState(class)
	if s.unresolved != nil || s.batchHasUnclassifiedStatements() {
		s.saveUnclassifiedStatements()
	}
	if s.sentinelPending && !s.txn.IsOnServer() {
		if err := s.detectDeallocateAll(s.queryAfterBatch); err != nil || s.serverConn == nil {
			return err
		}
	}
	for _, name := range s.cycle.removedDatabases {
		s.srv.catalogs.InvalidateDatabase(name)
	}
	if s.cycle.hasBind || s.cycle.hasExecute {
		s.txn.RecordEffects(class)
	}
	if class.Temporary && s.cycle.hasExecute {
		s.statements.ExpireCopies()
	}
	if s.cycle.unexecutedPortals > 0 {
		s.txn.RecordUnexecutedPortals(class, !s.onLeader && s.bindsCommand())
	}
	if s.txn.IsOnServer() {
		return nil
	}
	return s.releaseIfUnpinned()
}

// releaseIfUnpinned releases the server connection unless session state, such as LISTEN, pins the
// session to it. If that state may have changed, it first asks the server.
func (s *session) releaseIfUnpinned() error {
	if s.recheckPins {
		if err := s.refreshPinReasonsFromServer(); err != nil || s.serverConn == nil {
			return err
		}
	}
	if s.pins == route.PinNone && s.serverConn.Statements.Own != nil {
		if err := s.useSharedStatementNames(); err != nil || s.serverConn == nil {
			return err
		}
	}
	if s.pins == route.PinNone {
		s.releaseConn()
	}
	return nil
}
