package session

import (
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/connsetup"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/request"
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
	if s.req.Steps == nil {
		s.req.Steps = s.loopState.requests.TakeSteps()
	}
	s.req.Reset()
	defer s.cleanUpAfterBatch()
	s.req.SkipsBlockCheck = s.onShortcut() || s.relay.Capture != nil // a read on the shortcut has been checked, and may be running
	if !s.onShortcut() {
		s.reuse.CatalogID = s.db.Catalog().ID()
	}
	b := s.loopState.requests.TakeBatch()
	defer s.loopState.requests.ReturnBatch(b)
	err := s.req.Read(b)
	if err != nil {
		s.resetAndReleaseConn()
		return err
	}
	if len(s.req.Steps) == 0 && !b.Complete && b.Size > 0 { // the input held only messages that are ignored
		s.front.In.Consume(b.Size)
		return nil
	}
	s.req.Class, s.req.BatchLen, s.req.AwaitingSync = b.Class, b.Size, !b.Complete
	served := s.onShortcut()
	if served {
		err = s.finishReadOnGeneralPath(b)
	} else if s.cursors.MayServe(b) && s.relay.Capture == nil && !b.StartsBlocked {
		s.startRequestTimer()
		served, err = s.cursors.Serve(&s.relay, (*host)(s), b)
	}
	if !served && err == nil {
		if err = s.awaitResumeAndApplyConfig(); err == nil {
			err = s.dispatchBatch(b)
		}
	}
	if err == nil {
		s.saveTxnPolicy(b)
	}
	if e, ok := clienterr.AsNonFatal(err); ok {
		err = s.failBatch(e)
	} else {
		s.cancelAbandonedQuery(err)
	}
	if err == nil && s.held.Pins != route.PinNone && s.held.Conn == nil { // whatever closed the connection, its state is gone
		err = errSessionStateLost
	}
	s.countFinishedRequest()
	s.req.WasSplit = b.Split == request.SplitAllowed && !s.req.Failed && (b.LeadingBegin || b.EndsWithFlush)
	s.servingRequest, s.mayWrite = false, false
	return err
}

// awaitResumeAndApplyConfig waits while the database is paused or suspended. Outside a transaction, it also
// switches the session to the current configuration.
func (s *session) awaitResumeAndApplyConfig() error {
	s.startRequestTimer()
	err := s.waitIfPaused(s.source.Spec.Login.Database, s.held.Conn == nil && (!s.txn.IsOpen() || s.txn.IsDeferred()))
	s.relay.LastInputAt = s.loop.Clock()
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
func (s *session) dispatchBatch(b *request.Batch) error {
	if err := s.checkForAbortedTxn(b); err != nil {
		return err
	}
	if s.txn.HasUnreportedError() && b.Class.Kind != route.Rollback {
		return s.reportLostTxn(b)
	}
	if b.StartsBlocked && !b.MixesProtocols {
		return request.BlockedError(s.req.Blocked)
	}
	if err := s.chooseBatchPolicy(b); err != nil {
		return err
	}
	if s.beginsTxnInStatementMode(b) {
		return errTransactionBlock
	}
	endsTxn := b.Class.Kind == route.Commit || b.Class.Kind == route.Rollback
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
	if b.ShownVariables != nil {
		if err := s.updateTokenBeforeShow(b); err != nil {
			return err
		}
	}
	s.source.Brief = s.onlyPreparesOrDescribes(b)
	s.req.FindDefaultsUse()
	if b.Class.Reads != "" {
		s.settings.RecordCustomReads(&s.db.customReads, b.Class.Reads)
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
	if ((b.Class.Chain || b.Class.Multi) && s.req.HasBind || s.req.StartsWithLongMessage(b, wire.Query)) && s.held.Conn != nil && !s.held.OnLeader && !s.readOnly && s.txn.Status() == wire.Failed {
		if err := s.moveFailedTxnToLeader(b); err != nil {
			return s.finishBatch(b, err)
		}
	}
	if s.policy.Current.Advise && s.req.HasExecute && b.ShownVariables == nil {
		s.recordDryRun(b)
	}
	switch {
	case s.held.Conn != nil:
		return s.serveOnHeldConn(b)
	case s.req.NeedsNoServer(b):
		return s.relay.RespondWithoutServer()
	case s.txn.IsLost():
		return s.runBatchAfterTxnConnLoss(b)
	case b.Complete && s.mayRunOnFollower(b) && b.Class.Kind == route.BeginReadOnly:
		return s.serveReadOnlyBegin(b)
	case b.Complete && s.mayRunOnFollower(b):
		return s.serveRead(b)
	default:
		return s.serveWrite(b)
	}
}

// onlyPreparesOrDescribes reports whether the batch only prepares or describes statements, so that its
// connection is released after one response, whatever the outcome.
func (s *session) onlyPreparesOrDescribes(b *request.Batch) bool {
	return b.Complete && !s.req.HasBind && b.Class.Prepared == route.PreparedNone && s.poolMode != ModeSession
}

// mayRunOnFollower reports whether a follower may serve the batch.
func (s *session) mayRunOnFollower(b *request.Batch) bool {
	return !b.MixesProtocols && !s.settings.DefaultSerializable && !s.settings.WouldExceedLimit(&b.Class) && (sqltext.IsRead(b.Class.Kind) && (b.Class.Reads == "" || s.settings.HasAll(b.Class.Reads)) ||
		b.Class.Kind == route.BeginReadOnly || b.Class.SetsOnAnyServer())
}

// errPinnedToFollower ends a session whose state turned out to exist only on a follower. There its
// writes would fail and its reads could be stale, and on another connection the state would be missing.
var errPinnedToFollower = &wire.Error{
	Severity: "FATAL", Code: sqlstate.ReadOnlyTransaction, Message: "terminating connection because it has created session state on a follower",
	Hint: "Begin the transaction that creates the state without READ ONLY.",
}

// serveOnHeldConn runs a batch on the connection that the session already holds, because of an open
// transaction or session state such as LISTEN.
func (s *session) serveOnHeldConn(b *request.Batch) error {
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
		if !b.Complete && !b.EndsWithFlush {
			if err := s.prepareFollowerTxnForCutBatch(b); err != nil {
				return s.finishBatch(b, err)
			}
		}
	}
	partial := s.mayEndWithProxySync(b)
	b.Complete = b.Complete || partial
	var onFollower request.FollowerBatch
	if !s.held.OnLeader {
		entry, err := s.moveTxnIfNeeded(b)
		if err != nil {
			return s.finishBatch(b, err)
		}
		if partial = partial && !s.held.OnLeader; s.held.OnLeader {
			b.Complete = !b.EndsWithFlush && b.Complete
		} else {
			s.req.LinkMessagesToPortals(b)
			onFollower = s.req.DescribeFollowerBatch(b, entry)
		}
	}
	s.req.EndsWithProxySync, s.req.ForwardParams, s.req.AwaitingSync = partial, partial, !b.Complete
	s.recordRoute(b, placement.WhyConnectionHeld)
	if !s.txn.IsOpen() && (s.held.OnLeader || s.readOnly) {
		if err := connsetup.SyncSettingsOnHeldConn(&s.relay, b); err != nil {
			return s.finishBatch(b, err)
		}
	}
	s.countStatements(b, placement.WhyConnectionHeld)
	if s.held.OnLeader && b.Class.Kind == route.Write && s.req.CountsAsWrite(b) {
		s.loopState.counts.Nodes[s.held.Conn.Node].Writes++
	}
	err := s.finishBatch(b, s.runBatch(b, false))
	if err == nil {
		err = s.recordFollowerBatch(&onFollower)
	}
	if s.req.EndsWithProxySync && s.req.Failed && err == nil {
		var done bool
		if done, err = s.relay.DiscardRestOfBatch(); done {
			err = s.relay.SendReadyForQuery()
		}
	}
	return err
}

// mayEndWithProxySync reports whether the proxy ends a batch that the client has only flushed with a
// Sync of its own, so that it can set up or change the connection before the next messages. A Sync has
// no effect in a transaction block. But it would commit statements that follow the end of the block.
func (s *session) mayEndWithProxySync(b *request.Batch) bool {
	if !b.EndsWithFlush || s.held.OnLeader && b.Class.Multi && b.Class.MayEndTransaction() {
		return false
	}
	return s.txn.Status() == wire.Failed || s.txn.Status() == wire.InTx && (!s.held.OnLeader && !s.readOnly || s.source.Brief)
}

// recordRoute records, for SHOW lsnproxy.node, that a batch runs on the session's current server
// connection. It is used for batches that did not go through read routing.
func (s *session) recordRoute(b *request.Batch, why placement.Why) {
	if b.ShownVariables == nil {
		s.lastRoute = routeDecision{node: s.held.Conn.Node, onLeader: s.held.OnLeader, why: why, reason: b.Class.Reason, cause: b.Cause, level: s.policy.Current.Level, view: s.srv.board.View()}
	}
}

// serveWrite runs a batch on the leader. It retries on another connection if the session's settings
// cannot be applied, because settings left by another session may be the cause. It also retries a
// BEGIN whose connection turns out to be closed, because BEGIN has no lasting effect.
func (s *session) serveWrite(b *request.Batch) error {
	if err := s.waitIfBatchMayWriteDuringPause(b); err != nil {
		return err
	}
	s.token.TracksReads = true
	beginsTxn := b.Class.Kind == route.Begin
	for attempt := 1; ; attempt++ {
		node, err := s.acquireLeaderConnForBatch(b)
		if err == nil {
			if err = s.checkForLostWrites(); err != nil { // the leader may have changed while the session waited
				return err
			}
			s.recordRoute(b, placement.WhyNotRead)
			s.countStatements(b, placement.WhyNotRead)
			if s.req.CountsAsWrite(b) {
				s.loopState.counts.Nodes[node].Writes++
			}
			err = s.runBatch(b, beginsTxn)
		}
		lost := beginsTxn && s.held.Conn != nil && s.req.ResponseHeld && relay.IsRecoverableConnLoss(err)
		// resetting the connection failed because of another session's state, so this attempt does
		// not count
		if relay.IsSettingsSyncError(err) && s.req.ResetsConn {
			attempt--
		}
		if !relay.IsSettingsSyncError(err) && !lost || s.waiter.Cancelled || attempt == maxLeaderAttempts {
			return s.finishBatch(b, err)
		}
		s.front.Out.Reset(s.held.Conn)
		s.out.ReleaseBuffer()
		s.discardConn()
		s.req.ResetsConn = false
		if s.req.ResponseHeld { // the batch had already been sent, directly after the commands that apply the settings
			s.req.ResetForRetry()
		}
	}
}

// maxLeaderAttempts is the maximum number of leader connections on which one batch is attempted.
const maxLeaderAttempts = 3

// acquireLeaderConnForBatch waits until the commits that the session has seen on followers are visible on the
// leader. It then acquires a leader connection and applies the session's settings to it.
func (s *session) acquireLeaderConnForBatch(b *request.Batch) (node int, err error) {
	if s.readOnly {
		return s.acquireFollowerConn(b)
	}
	for {
		epoch, err := s.token.AwaitLeader(&b.Class)
		if err != nil {
			return noNode, err
		}
		conn, group, node, err := s.checkout.AcquireLeader()
		if err != nil {
			return node, err
		}
		if s.held.Epoch != epoch { // the leader changed during the wait
			group.Release(conn)
			continue
		}
		s.token.FollowerRead.RecordReturnToLeader()
		s.setServerConn(conn, group, true)
		return node, connsetup.SyncSettings(&s.relay, b)
	}
}
