package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Once a request that may commit has left the proxy it is never sent again. If the connection is
// lost then, the client is told that the outcome is unknown (08007). A transaction whose
// connection is lost stays failed for the client until it ends it, on another connection that is
// put into that state, so that the rest of it does not run outside.

// handleSettingsSyncError gives up a connection that could not be brought in line: the batch
// has not been carried out.
func (s *session) handleSettingsSyncError(syncErr *settingsSyncError) error {
	s.clientOut.discard(s.serverConn)
	s.releaseServerOut()
	s.abandonSteps(len(s.cycle.steps))
	s.discardConn()
	return syncErr.cause
}

// handleLossInFollowUp deals with a connection that was lost after it had answered the
// client. What was written is covered by the leader's position from now on.
func (s *session) handleLossInFollowUp() {
	if s.cycle.mayCommit {
		s.recordWrite(s.serverConn.Node)
	} else {
		s.recordRead(s.serverConn.Node)
	}
	s.clientOut.copyRange(s.serverConn)
	s.clientIn.Consume(s.cycle.batchLen)
	s.cycle.batchLen = 0
	s.releaseServerOut()
	s.discardConn()
}

// handleLossAfterResponse deals with a connection that was lost when the whole answer had been
// passed on: what was open on it is over, and the client hears of it next.
func (s *session) handleLossAfterResponse(lost *connLostError) error {
	s.txnStatus = s.cycle.readyStatus
	s.clientOut.copyRange(s.serverConn)
	s.clientIn.Consume(s.cycle.batchLen)
	s.cycle.batchLen = 0
	s.releaseServerOut()
	if err := s.flushToClient(); err != nil {
		return err
	}
	return s.handleIdleConnLoss(lost)
}

// handleLossDuringBatch deals with a connection that was lost while it owed the client an
// answer. The client is told and lives on, unless it was the session that the
// server was told to end; what it had begun is over.
func (s *session) handleLossDuringBatch(l *connLostError) error {
	c := &s.cycle
	clientErr := connLossError(l.cause, c.fatalErr)
	endsTxn := c.class.Kind == route.Commit || c.class.Kind == route.Rollback
	outcomeUnknown := s.onLeader && c.sentToServer && !c.failed && c.input != inputCopy && s.mayHaveCommitted(&c.class)
	if l.endsSession && c.class.Kind != route.Commit && !c.class.Multi {
		outcomeUnknown = false // one statement, whose server says that it was not completed
	}
	if outcomeUnknown {
		s.srv.counters.UnknownOutcomes.Add(1)
		clientErr = &wire.Error{
			Code: sqlstate.TransactionResolutionUnknown, Message: "connection to the server was lost before it confirmed the commit: outcome unknown",
			Detail: clientErr.Message, Hint: "Look whether the change is there before you repeat it.",
		}
	}
	if c.sentToServer && (s.tracksReads || s.onLeader) {
		s.recordRead(s.serverConn.Node) // it may have been shown something, and may have done it
	}
	if s.recordReportedCommit(); outcomeUnknown {
		s.recordDDL(&c.class)
		s.publishDDL()
	}
	midMessage := c.serverBytesLeft > 0
	inTransaction := s.txnStatus != wire.Idle && !endsTxn
	s.srv.logLimiter.warn(s.srv.log, time.Now(), "server connection lost under a statement", "node", s.srv.board.View().Nodes[s.serverConn.Node].Address,
		"cause", l.cause, "told", clientErr.Code)
	if c.responseHeld && !l.endsSession {
		s.clientOut.discard(s.serverConn)
		s.forgetUnreportedParses()
	} else {
		s.clientOut.copyRange(s.serverConn) // what came before the end was said
	}
	s.releaseServerOut()
	s.abandonSteps(len(c.steps))
	hadState := s.discardLostConn()
	if midMessage {
		return errSessionEnded // in the middle of a message there is no way to say anything
	}
	if l.endsSession || hadState {
		if err := s.flushToClient(); err != nil {
			return err
		}
		clientErr.Severity = "FATAL"
		return clientErr
	}
	s.txnLost = inTransaction
	status := byte(wire.Idle)
	if s.txnLost {
		status = wire.Failed
	}
	return s.sendErrorAndReady(clientErr, status)
}

// mayHaveCommitted reports whether a statement of this class may have committed
// something by itself, or what the transaction did before.
func (t *txnState) mayHaveCommitted(class *route.Class) bool {
	if t.txnStatus == wire.Idle {
		return !isReadKind(class.Kind) && class.Kind != route.Begin
	}
	return class.Kind == route.Commit || class.Multi ||
		class.Kind == route.Write && class.Reason == route.ReasonTransaction
}

// connLossError makes what the client is told of a connection lost for cause, from the
// server's last words if it had any.
func connLossError(cause error, fatal *wire.Error) *wire.Error {
	switch {
	case fatal != nil:
		e := *fatal
		return &e
	case errors.Is(cause, errTerminated):
		e := *errTerminated
		return &e
	case errors.Is(cause, errLeaderChanged):
		e := leaderChangedError
		return &e
	case errors.Is(cause, errServerShuttingDown):
		e := serverShutdownError
		return &e
	case errors.Is(cause, errServerChanged):
		return &wire.Error{Code: sqlstate.ConnectionFailure, Message: errServerChanged.Error()}
	case errors.Is(cause, errServerUnresponsive):
		return &wire.Error{Code: sqlstate.ConnectionFailure, Message: "no answer comes from the server"}
	}
	return &wire.Error{Code: sqlstate.ConnectionFailure, Message: "server closed the connection unexpectedly"}
}

// isSettingsSyncError reports whether the connection could not be brought in line.
func isSettingsSyncError(err error) bool {
	_, ok := errors.AsType[*settingsSyncError](err)
	return ok
}

// isRecoverableConnLoss reports whether the connection was lost, and the session not told to end.
func isRecoverableConnLoss(err error) bool {
	lost, ok := errors.AsType[*connLostError](err)
	return ok && !lost.endsSession
}
