package session

import (
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A batch that is not a read runs only on the leader. In a cluster of proxies, this proxy must also
// hold the write lease. Without a leader or a lease, the batch waits until the timeout
// Options.LeaderWait expires, and then fails with SQLSTATE 57P03. The session holds the connection
// until the transaction ends.

// serveNextBatch reads one batch from the client and serves it.
func (s *session) serveNextBatch() error {
	if s.cycle.Steps == nil {
		s.cycle.Steps = s.loopState.takeStepSliceFromFreeList()
	}
	s.cycle.reset()
	defer s.cleanUpAfterBatch()
	if !s.onShortcut() {
		s.reuse.CatalogID = s.db.Catalog().ID()
	}
	b, err := s.readBatch()
	if err != nil {
		s.resetAndReleaseConn()
		return err
	}
	if len(s.cycle.Steps) == 0 && !b.complete && b.size > 0 { // the input held only messages that are ignored
		s.front.In.Consume(b.size)
		return nil
	}
	s.cycle.class, s.cycle.BatchLen, s.cycle.AwaitingSync = b.class, b.size, !b.complete
	served := s.onShortcut()
	if served {
		err = s.finishReadOnGeneralPath(&b)
	} else if s.mayUseBufferedCursor(&b) && !b.startsBlocked {
		served, err = s.serveBufferedCursor(&b)
	}
	if !served && err == nil {
		if err = s.awaitResumeAndApplyConfig(); err == nil {
			err = s.dispatchBatch(&b)
		}
	}
	if err == nil {
		s.saveTxnPolicy(&b)
	}
	if e, ok := asNonFatalError(err); ok {
		err = s.failBatch(e)
	} else {
		s.cancelAbandonedQuery(err)
	}
	if err == nil && s.held.Pins != route.PinNone && s.held.Conn == nil { // whatever closed the connection, its state is gone
		err = errSessionStateLost
	}
	s.countFinishedRequest()
	s.requestWasSplit = b.split == splitAllowed && !s.cycle.failed && (b.leadingBegin || b.endsWithFlush)
	s.servingRequest, s.mayWrite = false, false
	return err
}

// awaitResumeAndApplyConfig waits while the database is paused or suspended. Outside a transaction, it also
// switches the session to the current configuration.
func (s *session) awaitResumeAndApplyConfig() error {
	s.startRequestTimer()
	err := s.waitIfPaused(s.connSpec.login.Database, s.held.Conn == nil && (!s.txn.IsOpen() || s.txn.IsDeferred()))
	s.lastInputAt = s.loop.Clock()
	if o := s.srv.options(); o != s.config && !s.txn.IsOpen() {
		s.applyConfig(o)
	}
	return err
}

// failBatch responds to the batch with an error from the proxy. An open transaction becomes a
// failed one, as after any error.
func (s *session) failBatch(e *wire.Error) error {
	s.logClientError(e)
	if s.txn.Status() == wire.InTx {
		s.forceTxnFailure()
	}
	if err := s.sendErrorAndReadyForQuery(e); err != nil {
		return err
	}
	if s.held.Conn != nil && !s.txn.IsOpen() && s.held.Pins == route.PinNone {
		s.releaseConn()
	}
	return nil
}

// dispatchBatch chooses how to serve a batch: on the connection that the session already holds, in
// the proxy without a server, as a read that may go to a follower, or on the leader.
func (s *session) dispatchBatch(b *batch) error {
	if err := s.checkForAbortedTxn(b); err != nil {
		return err
	}
	if s.txn.HasUnreportedError() && b.class.Kind != route.Rollback {
		return s.reportLostTxn(b)
	}
	if b.startsBlocked && !b.mixesProtocols {
		return blockedError(s.cycle.blocked)
	}
	if err := s.chooseBatchPolicy(b); err != nil {
		return err
	}
	if s.beginsTxnInStatementMode(b) {
		return errTransactionBlock
	}
	endsTxn := b.class.Kind == route.Commit || b.class.Kind == route.Rollback
	if s.held.Conn == nil && !s.txn.IsLost() && !(s.txn.IsDeferred() && endsTxn) {
		if err := s.checkForLostWrites(); err != nil {
			return err
		}
	}
	if s.txn.IsOpen() {
		if err := s.checkForRewrites(b); err != nil {
			return err
		}
	}
	if b.shownVariables != nil {
		if err := s.updateTokenBeforeShow(b); err != nil {
			return err
		}
	}
	s.briefUse = s.onlyPreparesOrDescribes(b)
	s.checkIfBatchUsesStartupDefaults()
	if b.class.Reads != "" {
		s.settings.RecordCustomReads(&s.db.customReads, b.class.Reads)
	}
	if follower, err := s.followerOfImportedSnapshot(b); err != nil {
		return err
	} else if follower != noNode {
		return s.serveSnapshotImport(b, follower)
	}
	if s.txn.IsDeferred() {
		if served, err := s.serveBatchInDeferredTxn(b); served || err != nil {
			return err
		}
	} else if deferred, err := s.deferBegin(b); deferred {
		return err
	}
	if ((b.class.Chain || b.class.Multi) && s.cycle.hasBind || s.startsWithLongMessage(b, wire.Query)) && s.held.Conn != nil && !s.held.OnLeader && !s.readOnly && s.txn.Status() == wire.Failed {
		if err := s.moveFailedTxnToLeader(b); err != nil {
			return s.finishBatch(b, err)
		}
	}
	if s.policy.Current.Advise && s.cycle.hasExecute && b.shownVariables == nil {
		s.recordDryRun(b)
	}
	switch {
	case s.held.Conn != nil:
		return s.serveOnHeldConn(b)
	case s.needsNoServer(b):
		return s.respondWithoutServer()
	case s.txn.IsLost():
		return s.runBatchAfterTxnConnLoss(b)
	case b.complete && s.mayRunOnFollower(b) && b.class.Kind == route.BeginReadOnly:
		return s.serveReadOnlyBegin(b)
	case b.complete && s.mayRunOnFollower(b):
		return s.serveRead(b)
	default:
		return s.serveWrite(b)
	}
}

// needsNoServer reports whether the proxy can respond to a batch without a server.
func (s *session) needsNoServer(b *batch) bool {
	// A batch that has a Parse but no Sync yet shares a transaction with the messages that follow,
	// so it needs a server. A Close in front of a long message must not be answered early (flushUnlessEarly).
	return !b.needsServer && b.size > 0 && (b.complete || b.numStatements == 0 && (b.endsWithFlush || s.cycle.IsFull()))
}

// onlyPreparesOrDescribes reports whether the batch only prepares or describes statements, so that its
// connection is released after one response, whatever the outcome.
func (s *session) onlyPreparesOrDescribes(b *batch) bool {
	return b.complete && !s.cycle.hasBind && b.class.Prepared == route.PreparedNone && s.poolMode != ModeSession
}

// mayRunOnFollower reports whether a follower may serve the batch.
func (s *session) mayRunOnFollower(b *batch) bool {
	return !b.mixesProtocols && !s.settings.DefaultSerializable && !s.settings.WouldExceedLimit(&b.class) && (sqltext.IsRead(b.class.Kind) && (b.class.Reads == "" || s.settings.HasAll(b.class.Reads)) ||
		b.class.Kind == route.BeginReadOnly || b.class.SetsOnAnyServer())
}

// respondWithoutServer responds to a batch that needs no server, such as a lone Sync or a Close of
// statements.
func (s *session) respondWithoutServer() error {
	for i := range s.cycle.Steps {
		st := &s.cycle.Steps[i]
		st.Action = exchange.ActionRespond
		if st.Type == wire.Sync {
			s.cycle.ReadyStatus = s.txn.Status()
		}
	}
	if s.cycle.ReadyStatus != 0 {
		s.cycle.Steps = s.cycle.Steps[:len(s.cycle.Steps)-1]
	}
	s.front.In.Consume(s.cycle.BatchLen)
	s.respondToProxyHandledMessages()
	if s.cycle.ReadyStatus != 0 {
		return s.sendReadyForQuery()
	}
	return s.flushToClient()
}

// errPinnedToFollower ends a session whose state turned out to exist only on a follower. There its
// writes would fail and its reads could be stale, and on another connection the state would be missing.
var errPinnedToFollower = &wire.Error{
	Severity: "FATAL", Code: sqlstate.ReadOnlyTransaction, Message: "terminating connection because it has created session state on a follower",
	Hint: "Begin the transaction that creates the state without READ ONLY.",
}

// serveOnHeldConn runs a batch on the connection that the session already holds, because of an open
// transaction or session state such as LISTEN.
func (s *session) serveOnHeldConn(b *batch) error {
	s.held.Conn.Net.OnReady(nil)
	if s.held.OnLeader {
		if err := s.waitIfBatchMayWriteDuringPause(b); err != nil {
			return err
		}
	}
	if !s.held.OnLeader && !s.readOnly {
		if !s.txn.IsOpen() && s.held.Pins != route.PinNone {
			return errPinnedToFollower
		}
		if !b.complete && !b.endsWithFlush {
			if err := s.prepareFollowerTxnForCutBatch(b); err != nil {
				return s.finishBatch(b, err)
			}
		}
	}
	partial := s.mayEndWithProxySync(b)
	b.complete = b.complete || partial
	var onFollower followerBatch
	if !s.held.OnLeader {
		entry, err := s.moveTxnIfNeeded(b)
		if err != nil {
			return s.finishBatch(b, err)
		}
		if partial = partial && !s.held.OnLeader; s.held.OnLeader {
			b.complete = !b.endsWithFlush && b.complete
		} else {
			s.linkMessagesToPortals(b)
			onFollower = s.describeFollowerBatch(b, entry)
		}
	}
	s.cycle.EndsWithProxySync, s.cycle.forwardParams, s.cycle.AwaitingSync = partial, partial, !b.complete
	s.recordRoute(b, placement.WhyConnectionHeld)
	if !s.txn.IsOpen() && (s.held.OnLeader || s.readOnly) {
		if err := s.syncSettingsOnHeldConn(b); err != nil {
			return s.finishBatch(b, err)
		}
	}
	s.countStatements(b, placement.WhyConnectionHeld)
	if s.held.OnLeader && b.class.Kind == route.Write && s.countsAsWrite(b) {
		s.loopState.counts.Nodes[s.held.Conn.Node].Writes++
	}
	err := s.finishBatch(b, s.runBatch(b, false))
	if err == nil {
		err = s.recordFollowerBatch(&onFollower)
	}
	if s.cycle.EndsWithProxySync && s.cycle.failed && err == nil {
		var done bool
		if done, err = s.discardRestOfBatch(); done {
			err = s.sendReadyForQuery()
		}
	}
	return err
}

// mayEndWithProxySync reports whether the proxy ends a batch that the client has only flushed with a
// Sync of its own, so that it can set up or change the connection before the next messages. A Sync has
// no effect in a transaction block. But it would commit statements that follow the end of the block.
func (s *session) mayEndWithProxySync(b *batch) bool {
	if !b.endsWithFlush || s.held.OnLeader && b.class.Multi && b.class.MayEndTransaction() {
		return false
	}
	return s.txn.Status() == wire.Failed || s.txn.Status() == wire.InTx && (!s.held.OnLeader && !s.readOnly || s.briefUse)
}

// recordRoute records, for SHOW lsnproxy.node, that a batch runs on the session's current server
// connection. It is used for batches that did not go through read routing.
func (s *session) recordRoute(b *batch, why placement.Why) {
	if b.shownVariables == nil {
		s.lastRoute = routeDecision{node: s.held.Conn.Node, onLeader: s.held.OnLeader, why: why, reason: b.class.Reason, cause: b.cause, level: s.policy.Current.Level, view: s.srv.board.View()}
	}
}

// serveWrite runs a batch on the leader. It retries on another connection if the session's settings
// cannot be applied, because settings left by another session may be the cause. It also retries a
// BEGIN whose connection turns out to be closed, because BEGIN has no lasting effect.
func (s *session) serveWrite(b *batch) error {
	if err := s.waitIfBatchMayWriteDuringPause(b); err != nil {
		return err
	}
	s.token.TracksReads = true
	beginsTxn := b.class.Kind == route.Begin
	for attempt := 1; ; attempt++ {
		node, err := s.acquireLeaderConnForBatch(b)
		if err == nil {
			if err = s.checkForLostWrites(); err != nil { // the leader may have changed while the session waited
				return err
			}
			s.recordRoute(b, placement.WhyNotRead)
			s.countStatements(b, placement.WhyNotRead)
			if s.countsAsWrite(b) {
				s.loopState.counts.Nodes[node].Writes++
			}
			err = s.runBatch(b, beginsTxn)
		}
		lost := beginsTxn && s.held.Conn != nil && s.cycle.responseHeld && isRecoverableConnLoss(err)
		// resetting the connection failed because of another session's state, so this attempt does
		// not count
		if isSettingsSyncError(err) && s.cycle.resetsConn {
			attempt--
		}
		if !isSettingsSyncError(err) && !lost || s.waiter.Cancelled || attempt == maxLeaderAttempts {
			return s.finishBatch(b, err)
		}
		s.front.Out.Reset(s.held.Conn)
		s.releaseServerWriteBuffer()
		s.discardConn()
		s.cycle.resetsConn = false
		if s.cycle.responseHeld { // the batch had already been sent, directly after the commands that apply the settings
			s.cycle.resetForRetry()
		}
	}
}

// maxLeaderAttempts is the maximum number of leader connections on which one batch is attempted.
const maxLeaderAttempts = 3

// acquireLeaderConnForBatch waits until the commits that the session has seen on followers are visible on the
// leader. It then acquires a leader connection and applies the session's settings to it.
func (s *session) acquireLeaderConnForBatch(b *batch) (node int, err error) {
	if s.readOnly {
		return s.acquireFollowerConn(b)
	}
	for {
		epoch, err := s.token.AwaitLeader(&b.class)
		if err != nil {
			return noNode, err
		}
		conn, group, node, err := s.acquireLeaderConn()
		if err != nil {
			return node, err
		}
		if s.held.Epoch != epoch { // the leader changed during the wait
			group.Release(conn)
			continue
		}
		s.token.FollowerRead.RecordReturnToLeader()
		s.setServerConn(conn, group, true)
		return node, s.syncSettings(b)
	}
}
