package session

import (
	"errors"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/connsetup"
	"github.com/lsnproxy/lsnproxy/internal/outbound"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// finishBatch completes a batch; err is the result of running it. It first runs the proxy's own
// queries that follow the batch, then sends ReadyForQuery to the client, and finally keeps or
// releases the connection.
func (s *session) finishBatch(b *request.Batch, err error) error {
	c := &s.req.Cycle
	if c.EndsWithProxySync {
		c.ReadyStatus = c.InternalStatus
	}
	if c.InReadOnlyBlock && c.InternalStatus != wire.Idle && s.held.Conn != nil {
		s.held.Conn.Unfit = true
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
		if err := s.relay.Flush(); err != nil {
			return err
		}
		return newTxnInStatementModeError()
	}
	if s.txn.ServerStatus() == wire.Failed && c.ReadyStatus == wire.Failed && c.FailedWithoutEffect() {
		c.Class.Pin = route.PinNone // the failed transaction refused the batch's first statement
	}
	if s.held.OnLeader && s.req.EndedTxn() {
		s.txn.RecordChainOnLeader()
	}
	s.txn.FinishBatch(c.ReadyStatus, c.Failed)
	if !s.txn.IsOnServer() {
		s.req.ForgetPortals()
		s.forgetExportedSnapshots()
	}
	// invalidate the catalog before the client can tell another session about the commit
	if s.req.RecordDDL(&c.Class); !s.txn.IsOnServer() {
		s.req.InvalidateCatalogAfterDDL()
	}
	if c.Class.Signals && c.HasBind {
		s.cancelOrTerminateTargetClient()
		s.detectTerminatedBackends()
	}
	if !c.ReadyForwarded && !c.EndsWithProxySync {
		s.reportAbortedTxn()
		s.writeTokenAndReadyForQuery()
	}
	if err := s.relay.Flush(); err != nil {
		return err
	}
	if s.held.Conn != nil {
		return s.keepOrReleaseConn(&c.Class)
	}
	return nil
}

// updateTokenAndSettings updates the session after a batch: first its token, then its settings.
func (s *session) updateTokenAndSettings() error {
	c := &s.req.Cycle
	c.ConsumeBatch(&s.front.In)
	if err := s.updateToken(); err != nil {
		return err
	}
	if c.Class.Local && c.HasExecute && !c.FailedWithoutEffect() {
		// record the custom settings now; the connection may be released before their values are
		// queried
		s.settings.RecordLocalCustom(c.Class.Made())
	}
	if err := connsetup.RestoreStartupDefaults(&s.relay); err != nil {
		return err
	}
	if c.ReadyStatus == wire.InTx && s.out.ChecksMarkerInTxn() {
		if err := connsetup.DetectDeallocateAll(&s.relay, s.relay.RunQueries); err != nil {
			return err
		}
	}
	if s.req.MayChangeSettings() {
		return s.refreshSettings()
	}
	return nil
}

// handleConnFailure handles a connection that was lost, or on which the session's settings could
// not be applied. It returns false if the client's response was already complete, so that the batch
// can finish normally.
func (s *session) handleConnFailure(err error) (done bool, _ error) {
	lost, isLost := errors.AsType[*relay.ConnLostError](err)
	syncErr, isSyncErr := errors.AsType[*relay.SettingsSyncError](err)
	switch {
	case isLost && errors.Is(lost.Cause, relay.ErrCommitUnconfirmed):
		return true, s.handleConnLossDuringBatch(lost)
	case isLost && s.req.ReadyStatus == wire.Idle && s.held.Pins == route.PinNone && !s.req.MayChangeSettings():
		s.handleConnLossInFollowUpQuery() // the client's response is complete; only a query that the proxy had appended was lost
		return false, nil
	case isLost && s.req.ReadyForwarded:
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
	if s.token.Memory.IsTokenReportDue() && s.token.IsReported() && !s.req.Class.Listen {
		var text [64]byte
		token := string(s.srv.board.View().Token(s.token.Memory.TakeTokenReport()).Append(text[:0]))
		s.front.Out.AppendMessage(s.held.Conn, func(p []byte) []byte { return wire.AppendParameterStatus(p, "lsnproxy.token", token) })
	}
	s.front.Out.AppendMessage(s.held.Conn, func(p []byte) []byte { return s.settings.AppendReadyForQuery(p, ready) })
}

// updateToken advances the session's token to cover what the batch wrote or read.
func (s *session) updateToken() error {
	c := &s.req.Cycle
	if s.srv.options().IgnorePositions {
		return nil
	}
	node := s.held.Conn.Node
	if s.held.OnLeader && c.Snapshot.Xmax != 0 {
		s.srv.tokens.LeaderSnapshot.Store(c.Snapshot, s.held.Epoch)
	}
	if c.Commit != request.NoCommit && c.ReadyStatus != wire.Idle {
		s.finishChainedCommit()
		return nil
	}
	c.Commit = request.NoCommit // cleared because the rest of this function records the commit
	if !s.held.OnLeader || c.ReadyStatus != wire.Idle || !c.MayCommit {
		if s.token.TracksReads && (!s.held.OnLeader || c.ReadyStatus == wire.Idle && c.Class.Reason != route.ReasonSetting) {
			s.recordRead()
		}
		return nil
	}
	if !s.fetchesLSNAfterCommit() && !c.LsnQueued {
		s.token.RecordWrite(node)
		return nil
	}
	s.loopState.counts.CommitLSNQueries++
	at := c.LSN
	if !c.LsnQueued {
		var err error
		if at, err = s.relay.QueryLSN(outbound.InsertLSN); err != nil {
			return err
		}
	}
	s.token.RecordCommit(node, at)
	return nil
}

// recordRead records that the session has just read on its connection.
func (s *session) recordRead() {
	if node := s.held.Conn.Node; s.held.OnLeader {
		s.token.RecordLeaderRead(node)
	} else {
		s.token.RecordFollowerRead(node, s.req.Snapshot.Xmax)
	}
}

// keepOrReleaseConn releases the server connection after a batch, unless the session is in a
// transaction or has state on that connection (a pin), such as LISTEN. It first records any such
// state that the batch created or removed.
func (s *session) keepOrReleaseConn(class *route.Class) error {
	s.req.RecordDeallocateOrDiscard(class)
	if s.poolMode == ModeSession && (s.held.OnLeader || s.readOnly) && !sqltext.IsRead(class.Kind) {
		class.Pin |= route.PinMode
	}
	s.req.RecordPins(class)
	if s.held.Unresolved != nil || s.req.HasUnresolved() {
		s.saveUnclassifiedStatements()
	}
	if s.out.MarkerPending && !s.txn.IsOnServer() {
		if err := connsetup.DetectDeallocateAll(&s.relay, s.queryAfterBatch); err != nil || s.held.Conn == nil {
			return err
		}
	}
	for _, name := range s.req.RemovedDatabases {
		s.srv.catalogs.InvalidateDatabase(name)
	}
	if s.req.HasBind || s.req.HasExecute {
		s.txn.RecordEffects(class)
	}
	if class.Temporary && s.req.HasExecute {
		s.statements.ExpireCopies()
	}
	if s.req.UnexecutedPortals > 0 {
		s.txn.RecordUnexecutedPortals(class, !s.held.OnLeader && s.req.BindsCommand())
	}
	if s.txn.IsOnServer() {
		return nil
	}
	return s.releaseIfUnpinned()
}

// releaseIfUnpinned releases the server connection unless session state, such as LISTEN, pins the
// session to it. If that state may have changed, it first asks the server.
func (s *session) releaseIfUnpinned() error {
	if s.held.RecheckPins {
		if err := s.refreshPinReasonsFromServer(); err != nil || s.held.Conn == nil {
			return err
		}
	}
	if s.held.Pins == route.PinNone && s.held.Conn.Statements.Own != nil {
		if err := connsetup.UseSharedStatementNames(&s.relay, s.queryAfterBatch); err != nil || s.held.Conn == nil {
			return err
		}
	}
	if s.held.Pins == route.PinNone {
		s.releaseConn()
	}
	return nil
}

// cleanUpAfterBatch resets the per-batch state.
func (s *session) cleanUpAfterBatch() {
	s.out.SettingsDenied = false
	s.checkout.ReleaseReserved()
	s.finishSteps()
	clear(s.req.Steps)
	s.req.Reset()
}

// finishSteps adds the batch's messages to the statistics, and releases what they hold.
func (s *session) finishSteps() {
	s.recordQueryStats()
	s.req.ReleaseSteps()
}

// canForwardReadyForQuery reports whether the server's ReadyForQuery can be forwarded to the client at
// once. It can if the proxy has nothing left to query, check or send for this batch.
func (s *session) canForwardReadyForQuery() bool {
	c := &s.req.Cycle
	switch {
	case !c.AllClientResponsesReceived(), s.txn.IsDeferred(), s.settings.HasDeferred(), s.token.Memory.IsTokenReportDue(), c.Class.Signals:
		return false
	case c.ReadyStatus == wire.InTx && (c.Class.Reset != route.ResetNone || clientsettings.MayReset(&c.Class, s.req.DefaultsUse) || s.out.ChecksMarkerInTxn()):
		return false
	case c.ReadyStatus != wire.Idle && c.Commit != request.NoCommit:
		return false
	case c.ReadyStatus == wire.Idle && (c.MayCommit && s.fetchesLSNAfterCommit() || s.req.MayChangeSettings()):
		return false
	}
	return !s.inTxnInStatementMode()
}
