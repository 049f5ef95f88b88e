package session

import (
	"bytes"
	"errors"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// scanServerMessages processes the messages in the server's buffer, and adds those for the client
// to the pending output. It leaves an incomplete message in the buffer, unless the message can be
// streamed.
func (s *session) scanServerMessages() error {
	in, c := &s.held.Conn.In, &s.req.Cycle
	verify := s.mustVerifyCommits()
	for {
		data := in.Bytes()[s.front.Out.Scanned:]
		if c.ServerBytesLeft > 0 {
			n := min(c.ServerBytesLeft, len(data))
			s.front.Out.AppendServerBytes(s.held.Conn, s.front.Out.Scanned, s.front.Out.Scanned+n)
			s.front.Out.Scanned += n
			c.ServerBytesLeft -= n
			if c.ServerBytesLeft > 0 {
				return nil
			}
			continue
		}
		typ, size, ok, err := wire.Header(data)
		if err != nil {
			return &connLostError{cause: err}
		}
		if !ok {
			return nil
		}
		if err := c.CheckType(typ); err != nil {
			return &connLostError{cause: err}
		}
		if size > len(data) {
			if s.interceptsNextMessage() || !isStreamable(typ) && (size <= sqltext.MaxLen || len(data) < longMessagePrefix) {
				return nil
			}
			c.ResponseHeld = false
			if !isStreamable(typ) { // an error or notice of several megabytes; the fields that the proxy needs are at its start
				lo := s.front.Out.Scanned
				s.front.Out.Scanned += len(data)
				c.ServerBytesLeft = size - len(data)
				if err := s.handleServerMessage(typ, data, lo); err != nil {
					return err
				}
				continue
			}
			c.ServerBytesLeft = size
			continue
		}
		if verify {
			reports, known := s.req.ReportsCommit(data[:size], data[size:])
			if !known {
				return nil
			}
			if reports {
				if err := s.awaitStandbyConfirmation(); err != nil {
					return err
				}
				verify = false // the confirmation covers every message that is already in the buffer
			}
		}
		lo := s.front.Out.Scanned
		s.front.Out.Scanned += size
		if err := s.handleServerMessage(typ, data[:size], lo); err != nil {
			return err
		}
	}
}

// isStreamable reports whether a message of this type can be forwarded in pieces, without being
// parsed.
func isStreamable(typ byte) bool { return typ == wire.DataRow || typ == wire.CopyData }

// interceptsNextMessage reports whether the proxy consumes or replaces the server's next message
// instead of forwarding it.
func (s *session) interceptsNextMessage() bool {
	st := s.req.Oldest()
	return st != nil && (st.Action == exchange.ActionConsume || st.Purpose == exchange.PurposeExplain || st.Purpose == exchange.PurposeShowVariable || s.req.Signal != nil)
}

// handleServerMessage processes one message from the server. offset is the message's position in
// the server's buffer.
func (s *session) handleServerMessage(typ byte, msg []byte, offset int) error {
	c := &s.req.Cycle
	st := c.Oldest()
	forward := st == nil || st.Action != exchange.ActionConsume
	stepDone := st != nil && st.IsEndedBy(typ)
	c.OutputIsDue = c.OutputIsDue || typ == wire.ErrorResponse || typ == wire.CopyInResponse
	switch typ {
	case wire.DataRow, wire.CopyData:
		if st != nil && st.Purpose == exchange.PurposeExplain {
			return nil
		}
		c.ResponseHeld = c.ResponseHeld && !forward
		if st != nil && st.Purpose == exchange.PurposeShowVariable && !s.req.ServerShowsVariable(st.Name, msg) {
			return s.writeVariableRow(st.Name)
		}
		if !forward && st.Result == exchange.ResultParseSettings {
			s.settings.RecordAtParse(st.Stmt, string(exchange.FirstColumn(msg)))
		} else if !forward {
			c.StoreRow(st.Result, msg)
		} else if c.Signal != nil {
			c.Signal.ProcessResultRow(msg)
		} else if c.Class.ExportsSnapshot {
			s.recordExportedSnapshots(msg)
		}
	case wire.ErrorResponse:
		return s.handleErrorResponse(msg, offset)
	case wire.ReadyForQuery:
		return s.handleReadyForQuery(msg, offset)
	case wire.ParameterDescription:
		if st.RecordsTypes() {
			c.ParamDescription = string(msg)
		}
	case wire.RowDescription, wire.NoData:
		if st.RecordsTypes() {
			stepDone = s.recordTypes(st, msg)
		}
	case wire.CommandComplete, wire.EmptyQueryResponse:
		c.StmtCompleted = c.StmtCompleted || forward
		if forward && typ == wire.CommandComplete {
			s.req.RecordCommandTag(msg)
		}
		if st != nil && st.Purpose == exchange.PurposeEndSyncSettings {
			c.ResponseHeld = c.ResponseHeld && c.Retryable
		}
		if st != nil && st.Purpose == exchange.PurposeExplain {
			s.writeExplainRows()
		}
	case wire.FunctionCallResponse:
		if !forward {
			if err := c.StoreFunctionResult(st.Result, msg); err != nil {
				return &connLostError{cause: err}
			}
		}
	case wire.CopyInResponse:
		if c.ResponseHeld = false; c.BeginCopyIn(&s.front.In) {
			s.ensureServerWriteBuffer()
			c.AbortCopyIn()
		}
	case wire.ParameterStatus:
		name, value := parseParameterStatus(msg)
		if name == "in_hot_standby" {
			s.held.RecordStandbyStatus(value)
		}
		// Do not tell the client whether the node is a standby, or repeat values that the client
		// already has.
		if name == "in_hot_standby" || c.SyncInClientTxn && value == s.settings.Current.Of(strings.ToLower(name)) {
			return nil
		}
		if !forward && !c.ForwardParams { // caused by the proxy's own query, which set a value that the client already knows
			break
		}
		if len(s.settings.Reported) >= maxReportedParams {
			return &connLostError{cause: errors.New("server reported too many parameters")}
		}
		forward = !s.settings.DeferIfNeeded(s.held.Conn, name, forward)
		s.settings.RecordReport(name, value)
		c.ParamReported = true
	case wire.NoticeResponse:
		switch prepares := st != nil && st.Type == wire.Parse && st.Stmt != nil; {
		case st != nil && !st.SyncsSettings() && s.srv.options().SyncCommits && isSyncWaitWarning(msg):
			return &connLostError{cause: errCommitUnconfirmed}
		case c.Signal != nil && c.Signal.IsMissingProcessWarning(msg):
			forward = false
		case forward && prepares: // stop sharing the statement, so that other sessions that parse it get the notice too
			s.statements.Registry().Unregister(st.Stmt)
		case !forward: // hide notices from the proxy's own settings queries, and from what it repeats
			forward = !st.SyncsSettings() && st.Purpose != exchange.PurposeReadSettings && !prepares && !c.RepeatsStatement
		}
	case wire.NotificationResponse:
		forward = true
		if s.held.OnLeader {
			s.token.RecordNotification(s.held.Conn.Node)
		}
	}
	if forward {
		c.OutputIsDue = c.OutputIsDue || typ == wire.NoticeResponse
		s.front.Out.AppendServerBytes(s.held.Conn, offset, offset+len(msg))
	}
	if stepDone {
		c.Complete(typ, &s.held.Conn.Statements)
		s.recordCompletedStep(st)
	}
	return nil
}

// maxReportedParams limits the number of distinct parameters that a server may report. PostgreSQL
// reports about a dozen (GUC_REPORT in utils/misc/guc.c), and extensions add a few.
const maxReportedParams = 200

func parseParameterStatus(msg []byte) (name, value string) {
	n, rest, _ := wire.CString(wire.Body(msg))
	v, _, _ := wire.CString(rest)
	return string(n), string(v)
}

// recordCompletedStep records the effect of a successful message on the session's prepared statements.
func (s *session) recordCompletedStep(st *exchange.Step) {
	switch {
	case st.Action == exchange.ActionConsume || st.Form == exchange.FormMalformed || st.Form == exchange.FormDuplicateName:
	case st.Type == wire.Parse:
		s.req.CompleteParse(st)
		if s.held.Pins == route.PinNone { // otherwise the statement may use what only this session has
			st.Stmt.RecordAccepted(s.settings.ParseContext, s.connSpec.fingerprint, s.db.Generation())
		}
	case st.Type == wire.Close && st.TargetType == 'S': // the server received this Close because the connection uses the client's statement names
		s.statements.Forget(st.Name)
	}
	s.respondToProxyHandledMessages()
}

// respondToProxyHandledMessages generates the responses to the messages at the front of the pending queue
// that the proxy handles itself, without the server.
func (s *session) respondToProxyHandledMessages() {
	for st := s.req.TakeForProxy(); st != nil; st = s.req.TakeForProxy() {
		typ := byte(wire.ParseComplete)
		switch {
		case st.Type == wire.Describe:
			params := *st.Stmt.ParamDescription()
			s.front.Out.AppendMessage(s.held.Conn, func(b []byte) []byte { return append(b, params...) })
			typ = wire.NoData
		case st.Type == wire.Close:
			typ = wire.CloseComplete
			if !st.Applied {
				s.statements.Forget(st.Name)
			}
			st.Applied = true
		default:
			s.req.CompleteParse(st)
		}
		s.front.Out.AppendMessage(s.held.Conn, func(b []byte) []byte { return wire.AppendEmpty(b, typ) })
	}
}

// handleReadyForQuery marks the pending Query, Sync or FunctionCall as complete and records the
// transaction status.
func (s *session) handleReadyForQuery(msg []byte, offset int) error {
	c := &s.req.Cycle
	st, err := c.ReceiveReady(msg, &s.held.Conn.Statements)
	if err != nil {
		return &connLostError{cause: err}
	}
	c.SyncInClientTxn = false
	if st.Action == exchange.ActionConsume {
		if st.SyncsSettings() && c.InternalStatus == wire.Idle {
			c.ResponseHeld = c.Retryable
		}
		s.respondToProxyHandledMessages()
		return nil
	}
	if c.MayGetExtraReady() {
		s.ensureServerWriteBuffer()
		c.MarkEndOfCopy()
	}
	if st.Type == wire.Query && !(st.RejectedAsMalformed && st.Form == exchange.FormMaybeUnreadable) {
		s.statements.Unnamed, s.statements.UnnamedTooLong = nil, false // a Query drops the unnamed statement (exec_simple_query in tcop/postgres.c)
	}
	if c.InReadOnlyBlock {
		c.ReadyStatus = wire.Idle // the proxy has queued a COMMIT, after which the session will be idle
	}
	if s.canForwardReadyForQuery() {
		s.front.Out.AppendServerBytes(s.held.Conn, offset, offset+len(msg))
		c.ReadyForwarded = true
	}
	return nil
}

// canForwardReadyForQuery reports whether the server's ReadyForQuery can be forwarded to the client at
// once. It can if the proxy has nothing left to query, check or send for this batch.
func (s *session) canForwardReadyForQuery() bool {
	c := &s.req.Cycle
	switch {
	case !c.AllClientResponsesReceived(), s.txn.IsDeferred(), s.settings.HasDeferred(), s.token.Memory.IsTokenReportDue(), c.Class.Signals:
		return false
	case c.ReadyStatus == wire.InTx && (c.Class.Reset != route.ResetNone || clientsettings.MayReset(&c.Class, s.req.DefaultsUse) || s.checksMarkerInTxn()):
		return false
	case c.ReadyStatus != wire.Idle && c.Commit != request.NoCommit:
		return false
	case c.ReadyStatus == wire.Idle && (c.MayCommit && s.fetchesLSNAfterCommit() || s.req.MayChangeSettings()):
		return false
	}
	return !s.inTxnInStatementMode()
}

// handleErrorResponse processes an ErrorResponse and drops the pending messages that the server
// will skip. The error is forwarded, rewritten, hidden, or recorded as a reason to retry. A FATAL
// error is returned as a connLostError, unless the client's messages caused it.
func (s *session) handleErrorResponse(msg []byte, offset int) error {
	c := &s.req.Cycle
	if severity := wire.Field(msg, 'V'); bytes.Equal(severity, []byte("FATAL")) || bytes.Equal(severity, []byte("PANIC")) {
		if string(wire.Field(msg, 'C')) == sqlstate.ProtocolViolation { // caused by the client's own messages
			s.front.Out.AppendServerBytes(s.held.Conn, offset, offset+len(msg))
			c.ResponseHeld = false
			if err := s.flushToClient(); err != nil {
				return err
			}
			return errSessionEnded
		}
		c.FatalErr = wire.DecodeError(msg)
		// The server closes the connection next. The caller chooses the client's error, which
		// depends on what was running.
		return &connLostError{cause: c.FatalErr, endsSession: s.serverEndedSession(c.FatalErr)}
	}
	st := c.Oldest()
	if st == nil {
		return &connLostError{cause: errors.New("unexpected ErrorResponse")}
	}
	if st.Purpose == exchange.PurposeSetApplicationName { // SET application_name failed, for example because it was cancelled
		s.held.Conn.Unfit = true
		return nil
	}
	if st.SyncsSettings() {
		serverErr := wire.DecodeError(msg)
		if !s.held.OnLeader {
			s.srv.rejectedSettings.Record(s.held.Conn, serverErr, s.srv.board.View().Nodes[s.held.Conn.Node].Address, s.srv.log)
		}
		denied := serverErr.Code == sqlstate.InsufficientPrivilege
		s.settingsDenied = s.settingsDenied || denied
		s.settings.PrepareRetry(denied)
		return &settingsSyncError{serverErr}
	}
	s.restoreConnSettingsAfterRollback()
	copyError := c.ReceiveError(msg, &s.held.Conn.Statements)
	if st.Action == exchange.ActionConsume && s.txn.ServerStatus() == wire.InTx && !c.RepeatsStatement {
		c.ForwardParams = true // the error undoes the settings of the client's transaction
	}
	if c.Internal && (c.ErrorResponse == nil || string(wire.Field(msg, 'C')) != sqlstate.InFailedTransaction) { // keep the cause
		c.ErrorResponse = append([]byte(nil), msg...)
	}
	simple := st.IsSimple()
	// Hide the error of an internal query. One that is appended to the batch always fails after the client's
	// statement has failed. If that statement has left a transaction open instead, the error aborts it.
	if simple && st.Action == exchange.ActionConsume || c.Internal || st.Purpose == exchange.PurposeInternalQuery {
		if c.ReadyStatus == wire.InTx {
			s.txn.Abort(newAbortedTxnError(msg))
		}
		if !simple || st.Action != exchange.ActionConsume { // otherwise its ReadyForQuery follows
			s.skipToSync()
		}
		return nil
	}
	c.RecordFailedStep(msg)
	stmt := st.Stmt
	if st.Type == wire.Parse && st.Action != exchange.ActionConsume && st.Form != exchange.FormMalformed && stmt.Unnamed && !(st.RejectedAsMalformed && !s.settings.IsWellFormedParse(stmt.Body)) {
		s.statements.Unnamed, s.statements.UnnamedTooLong = nil, false
	}
	if !simple {
		s.skipToSync()
	}
	if c.ResponseHeld && s.isFollowerRefusal(string(wire.Field(msg, 'C'))) {
		c.RetrySQLState = string(wire.Field(msg, 'C'))
		s.settings.DefaultSerializable = s.settings.DefaultSerializable || string(wire.Field(msg, 'R')) == "GetSerializableTransactionSnapshot"
		return nil
	}
	c.Failed = true
	if st.Form == exchange.FormBlocked {
		s.front.Out.AppendMessage(s.held.Conn, request.BlockedError(c.Blocked).Append)
		return nil
	}
	if copyError != nil {
		s.front.Out.AppendMessage(s.held.Conn, func(b []byte) []byte { return append(b, copyError...) })
		return nil
	}
	if st.ErrorOverride != nil && (stmt != nil || string(wire.Field(msg, 'C')) == sqlstate.InvalidStatementName) {
		if stmt != nil {
			s.statements.Registry().Unregister(stmt)
		}
		s.front.Out.AppendMessage(s.held.Conn, func(b []byte) []byte { return append(b, st.ErrorOverride...) })
		return nil
	}
	if isExplainOptionError(msg) {
		s.front.Out.AppendMessage(s.held.Conn, func(b []byte) []byte { return append(b, wire.AddField(msg, 'H', explainHint)...) })
		return nil
	}
	if stmt != nil && stmt.IsShared() && isStalePlanError(msg) {
		s.statements.Registry().Unregister(stmt)
	}
	if stmt != nil && !stmt.Unnamed && s.held.Conn.Statements.Own == nil && string(wire.Field(msg, 'C')) == sqlstate.InvalidStatementName {
		s.held.Conn.Unfit = true // a shared statement was deallocated on this connection
	}
	if stmt != nil && !stmt.Unnamed && c.ServerBytesLeft == 0 && bytes.Contains(wire.Field(msg, 'M'), []byte(stmt.Name)) {
		msg = wire.ReplaceField(msg, 'M', func(m string) string { return strings.ReplaceAll(m, stmt.Name, st.Name) })
		s.front.Out.AppendMessage(s.held.Conn, func(b []byte) []byte { return append(b, msg...) })
		return nil
	}
	s.front.Out.AppendServerBytes(s.held.Conn, offset, offset+len(msg))
	return nil
}

// isStalePlanError reports whether msg is the error "cached plan must not change result type"
// (RevalidateCachedQuery in utils/cache/plancache.c).
func isStalePlanError(msg []byte) bool {
	return string(wire.Field(msg, 'C')) == sqlstate.FeatureNotSupported && string(wire.Field(msg, 'R')) == "RevalidateCachedQuery"
}

// skipToSync drops the messages that the server skips after an error.
func (s *session) skipToSync() {
	if !s.req.SkipToSync(&s.front.In, &s.held.Conn.Statements) {
		s.req.ResponseHeld = false
	}
}

// followerRefusalCodes are the SQLSTATEs with which a follower may reject a statement that the
// leader would accept: a read-only transaction, a feature that standbys lack, a function that needs
// a primary, an XID or OID that cannot be assigned, and a recovery conflict, which may be reported
// as a deadlock (CheckRecoveryConflictDeadlock in storage/ipc/standby.c).
var followerRefusalCodes = [...]string{
	sqlstate.ReadOnlyTransaction, sqlstate.FeatureNotSupported, sqlstate.ObjectNotInPrerequisiteState,
	sqlstate.InternalError, sqlstate.SerializationFailure, sqlstate.DeadlockDetected,
}

// isFollowerRefusal reports whether an error with this SQLSTATE may be caused by where the read
// ran, and not by the read itself. The cause may be that it ran on a follower, or inside a READ
// ONLY block that the proxy added.
func (s *session) isFollowerRefusal(code string) bool {
	if s.req.InReadOnlyBlock {
		return code == sqlstate.ReadOnlyTransaction
	}
	return !s.held.OnLeader && !s.readOnly && slices.Contains(followerRefusalCodes[:], code)
}
