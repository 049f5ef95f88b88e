package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A request that may commit is never sent twice. If its connection is lost, the client gets
// SQLSTATE 08007 (outcome unknown). A transaction whose connection is lost stays failed until the
// client ends it, so that its remaining statements do not run outside a transaction. The proxy
// recreates the failed state on another connection.

// handleSettingsSyncError discards a connection on which the session's settings could not be
// applied, and returns the server's error. The client's batch has not run.
func (s *session) handleSettingsSyncError(syncErr *relay.SettingsSyncError) error {
	s.front.Out.Reset(s.held.Conn)
	s.out.ReleaseBuffer()
	s.req.ExpectSyncAfterProxyError(0)
	s.relay.Abandon()
	s.discardConn()
	return syncErr.Cause
}

// handleConnLossInFollowUpQuery handles a connection that was lost after the client's response was complete,
// during a query that the proxy had appended to the batch. The WAL position of the batch's writes
// is then taken from a later health check of the leader.
func (s *session) handleConnLossInFollowUpQuery() {
	if s.req.MayCommit {
		s.token.RecordWrite(s.held.Conn.Node)
	} else {
		s.recordRead()
	}
	s.req.ConsumeBatch(&s.front.In)
	s.out.ReleaseBuffer()
	s.req.RecordPins(&s.req.Class) // state that the batch has created ends the session, after the response
	s.discardConn()
}

// handleConnLossAfterResponse handles a connection that was lost after the whole response had been
// forwarded. An open transaction is lost, which the client learns with its next request.
func (s *session) handleConnLossAfterResponse(lost *relay.ConnLostError) error {
	s.txn.FinishBatch(s.req.ReadyStatus, s.req.Failed)
	s.req.ConsumeBatch(&s.front.In)
	s.out.ReleaseBuffer()
	if err := s.relay.Flush(); err != nil {
		return err
	}
	return s.handleIdleConnLoss(lost)
}

// handleConnLossDuringBatch handles a connection that was lost before the response was complete. The
// client gets an error, and its transaction is lost. The session continues unless the server
// terminated it on purpose, session state was lost with the connection, or a message was only
// partly forwarded.
func (s *session) handleConnLossDuringBatch(l *relay.ConnLostError) error {
	c := &s.req.Cycle
	clientErr := newConnLossClientError(l.Cause, c.FatalErr)
	endsTxn := c.Class.Kind == route.Commit || c.Class.Kind == route.Rollback
	outcomeUnknown := s.held.OnLeader && c.SentToServer && !c.Failed && !c.IsCopying() && s.txn.MayHaveCommitted(&c.Class)
	timedOut := errors.Is(l.Cause, errQueryTimeout) || errors.Is(l.Cause, errTransactionTimeout)
	if l.EndsSession && c.FatalErr != nil && c.Class.Kind != route.Commit && !c.Class.Multi {
		outcomeUnknown = false // the server's FATAL error shows that the single statement did not complete
	}
	if errors.Is(l.Cause, relay.ErrCommitUnconfirmed) {
		s.srv.counters.UnknownOutcomes.Add(1)
		outcomeUnknown = true
	} else if outcomeUnknown {
		s.srv.counters.UnknownOutcomes.Add(1)
		clientErr = &wire.Error{
			Code: sqlstate.TransactionResolutionUnknown, Message: "connection to the server was lost before it confirmed the commit: outcome unknown",
			Detail: clientErr.Message, Hint: "Check whether the change was committed before you retry it.",
		}
		if timedOut {
			clientErr.Message = errQueryTimeout.Message + " before the server confirmed the commit: outcome unknown"
			clientErr.Detail = ""
		}
	}
	if c.SentToServer && (s.token.TracksReads || s.held.OnLeader) {
		s.recordRead() // record the node as read from, because the batch may have read or changed data there
	}
	if s.recordReportedCommit(); outcomeUnknown {
		s.req.RecordDDL(&c.Class)
		s.req.InvalidateCatalogAfterDDL()
	}
	midMessage := c.ServerBytesLeft > 0
	if !timedOut { // a timeout has already been logged
		s.srv.logLimiter.Warn(s.srv.log, time.Now(), "server connection lost during a statement", "node", s.srv.board.View().Nodes[s.held.Conn.Node].Address,
			"cause", l.Cause, "told", clientErr.Code)
	}
	answered := c.Answered()
	if c.ResponseHeld && !l.EndsSession { // otherwise the part of the response that has arrived is forwarded
		s.front.Out.Reset(s.held.Conn)
		c.MarkResponsesDiscarded()
		answered = 0
	}
	s.out.ReleaseBuffer()
	c.ExpectSyncAfterProxyError(answered)
	s.relay.Abandon()
	hadState := s.discardLostConn()
	if midMessage {
		return errSessionEnded // an error cannot be sent in the middle of another message
	}
	if l.EndsSession || hadState {
		if err := s.relay.Flush(); err != nil {
			return err
		}
		clientErr.Severity = "FATAL"
		return clientErr
	}
	if endsTxn && s.txn.IsOnServer() {
		s.txn.End()
	}
	s.txn.Lose(nil)
	return s.sendErrorAndReadyForQuery(clientErr)
}

// newConnLossClientError returns the error to send to a client whose server connection was lost with the
// given cause. If the server sent a FATAL error, the result is a copy of that error.
func newConnLossClientError(cause error, fatal *wire.Error) *wire.Error {
	switch {
	case fatal != nil:
		e := *fatal
		return &e
	case errors.Is(cause, relay.ErrCommitUnconfirmed):
		e := unconfirmedCommitError
		return &e
	case errors.Is(cause, errTerminated):
		e := *errTerminated
		return &e
	case errors.Is(cause, errQueryTimeout):
		e := *errQueryTimeout
		return &e
	case errors.Is(cause, errTransactionTimeout):
		e := *errTransactionTimeout
		return &e
	case errors.Is(cause, errLeaderChanged):
		e := leaderChangedError
		return &e
	case errors.Is(cause, errServerShuttingDown):
		e := serverShutdownError
		return &e
	case errors.Is(cause, relay.ErrFollowerPromoted), errors.Is(cause, relay.ErrDatabaseRenamed):
		return &wire.Error{Code: sqlstate.ConnectionFailure, Message: cause.Error()}
	case errors.Is(cause, errServerChanged):
		return &wire.Error{Code: sqlstate.ConnectionFailure, Message: errServerChanged.Error()}
	case errors.Is(cause, errServerUnresponsive):
		return &wire.Error{Code: sqlstate.ConnectionFailure, Message: "server is not responding"}
	}
	return &wire.Error{Code: sqlstate.ConnectionFailure, Message: "server closed the connection unexpectedly"}
}

// queryAfterBatch is like RunQueries, but runs after the response to a batch. If the
// connection is lost together with session state, or was terminated on purpose, it returns a FATAL
// error, as a direct connection would.
func (s *session) queryAfterBatch(run func() error) error {
	err := s.relay.RunQueries(run)
	var lost *relay.ConnLostError
	if !errors.As(err, &lost) {
		return err
	}
	s.front.Out.Reset(s.held.Conn)
	if hadState := s.discardLostConn(); !hadState && !lost.EndsSession { // no session state is known to be lost
		return nil
	}
	clientErr := newConnLossClientError(lost.Cause, s.req.FatalErr)
	clientErr.Severity = "FATAL"
	return clientErr
}

// queryAfterResponse is like RunQueries, but runs after a response that has left a transaction open. The client learns
// with its next request if the transaction fails or is lost.
func (s *session) queryAfterResponse(run func() error) error {
	err := s.relay.RunQueries(run)
	if lost, ok := errors.AsType[*relay.ConnLostError](err); ok {
		return s.handleIdleConnLoss(lost)
	}
	return err
}
