package session

import (
	"bytes"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// scanServerMessages processes the messages in the server's buffer, and adds those for the client
// to the pending output. It leaves an incomplete message in the buffer, unless the message can be
// streamed.
func (s *session) scanServerMessages() error {
	in, c := &s.serverConn.In, &s.cycle
	verify := s.mustVerifyCommits()
	for {
		data := in.Bytes()[s.clientOut.scanned:]
		if c.serverBytesLeft > 0 {
			n := min(c.serverBytesLeft, len(data))
			s.clientOut.appendServerBytes(s.serverConn, s.clientOut.scanned, s.clientOut.scanned+n)
			s.clientOut.scanned += n
			c.serverBytesLeft -= n
			if c.serverBytesLeft > 0 {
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
		if c.oldestPendingMessage() == nil && !isAsyncMessage(typ) && !(typ == wire.ReadyForQuery && c.input == inputSkip) {
			return &connLostError{cause: errors.New("unexpected message of type " + strconv.Quote(string(typ)) + " while no request is pending")}
		}
		if size > len(data) {
			if s.interceptsNextMessage() || !isStreamable(typ) && (size <= maxQueryLen || len(data) < longMessagePrefix) {
				return nil
			}
			c.responseHeld = false
			if !isStreamable(typ) { // an error or notice of several megabytes; the fields that the proxy needs are at its start
				lo := s.clientOut.scanned
				s.clientOut.scanned += len(data)
				c.serverBytesLeft = size - len(data)
				if err := s.handleServerMessage(typ, data, lo); err != nil {
					return err
				}
				continue
			}
			c.serverBytesLeft = size
			continue
		}
		if verify {
			reports, known := s.reportsCommit(data[:size], data[size:])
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
		lo := s.clientOut.scanned
		s.clientOut.scanned += size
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
	st := s.cycle.oldestPendingMessage()
	return st != nil && (st.action == actionConsume || st.purpose == purposeExplain || st.purpose == purposeShowVariable || s.cycle.signal != nil)
}

// handleServerMessage processes one message from the server. offset is the message's position in
// the server's buffer.
func (s *session) handleServerMessage(typ byte, msg []byte, offset int) error {
	c := &s.cycle
	st := c.oldestPendingMessage()
	forward := st == nil || st.action != actionConsume
	stepDone := false
	c.outputIsDue = c.outputIsDue || typ == wire.ErrorResponse || typ == wire.CopyInResponse
	switch typ {
	case wire.DataRow, wire.CopyData:
		if st != nil && st.purpose == purposeExplain {
			return nil
		}
		c.responseHeld = c.responseHeld && !forward
		if st != nil && st.purpose == purposeShowVariable && !s.serverShowsVariable(st.name, msg) {
			return s.writeVariableRow(st.name)
		}
		if !forward && st.result == resultParseSettings {
			s.recordParseSettings(st.stmt, string(firstColumn(msg)))
		} else if !forward {
			c.storeRow(st.result, msg)
		} else if c.signal != nil {
			c.signal.processResultRow(msg)
		} else if c.class.ExportsSnapshot {
			s.recordExportedSnapshots(msg)
		}
	case wire.ErrorResponse:
		return s.handleErrorResponse(msg, offset)
	case wire.ReadyForQuery:
		return s.handleReadyForQuery(msg, offset)
	case wire.ParseComplete, wire.BindComplete, wire.CloseComplete:
		stepDone = st == nil || st.purpose != purposeCheckResultType // see failResultTypeCheck
	case wire.PortalSuspended:
		stepDone = true
		if st != nil {
			st.suspended = true
		}
	case wire.ParameterDescription:
		if st.recordsTypes() {
			c.paramDescription = string(msg)
		}
	case wire.RowDescription, wire.NoData:
		stepDone = st != nil && st.typ == wire.Describe
		if st.recordsTypes() {
			stepDone = s.recordTypes(st, msg)
		}
	case wire.CommandComplete, wire.EmptyQueryResponse:
		stepDone = st != nil && st.typ == wire.Execute
		c.stmtCompleted = c.stmtCompleted || forward
		if forward && typ == wire.CommandComplete {
			s.recordCommandTag(msg)
		}
		if st != nil && st.purpose == purposeEndSyncSettings {
			c.responseHeld = c.responseHeld && c.retryable
		}
		if st != nil && st.purpose == purposeExplain {
			s.writeExplainRows()
		}
	case wire.FunctionCallResponse:
		if !forward {
			return c.storeFunctionResult(st.result, msg)
		}
	case wire.CopyInResponse:
		if !forward {
			return &connLostError{cause: errors.New("unexpected CopyInResponse to an internal query")}
		}
		s.beginCopyIn(st)
	case wire.ParameterStatus:
		name, value := parseParameterStatus(msg)
		if name == "in_hot_standby" {
			s.recordStandbyStatus(value)
		}
		// Do not tell the client whether the node is a standby, or repeat values that the client
		// already has.
		if name == "in_hot_standby" || c.syncInClientTxn && value == s.settings.Of(strings.ToLower(name)) {
			return nil
		}
		if !forward && !c.forwardParams { // caused by the proxy's own query, which set a value that the client already knows
			break
		}
		if len(s.reportedParams) >= maxReportedParams {
			return &connLostError{cause: errors.New("server reported too many parameters")}
		}
		forward = !s.deferParameterStatusIfNeeded(name, forward)
		s.recordParameterStatus(name, value)
	case wire.NoticeResponse:
		switch prepares := st != nil && st.typ == wire.Parse && st.stmt != nil; {
		case st != nil && !st.syncsSettings() && s.srv.options().SyncCommits && isSyncWaitWarning(msg):
			return &connLostError{cause: errCommitUnconfirmed}
		case c.signal != nil && c.signal.isMissingProcessWarning(msg):
			forward = false
		case forward && prepares: // stop sharing the statement, so that other sessions that parse it get the notice too
			s.db.statements.Unregister(st.stmt)
		case !forward: // hide notices from the proxy's own settings queries, and from what it repeats
			forward = !st.syncsSettings() && st.purpose != purposeReadSettings && !prepares && !c.repeatsStatement
		}
	case wire.NotificationResponse:
		forward = true
		s.recordNotification()
	case wire.CopyBothResponse, wire.Authentication, wire.BackendKeyData, wire.NegotiateProtocolVersion:
		return &connLostError{cause: errors.New("unexpected message of type " + string(typ))}
	}
	if forward {
		c.outputIsDue = c.outputIsDue || typ == wire.NoticeResponse
		s.clientOut.appendServerBytes(s.serverConn, offset, offset+len(msg))
	}
	if stepDone {
		s.completePendingMessage()
	}
	return nil
}

// isAsyncMessage reports whether a server may send a message of this type at any time
// ("Asynchronous Operations" in the manual). This includes the ErrorResponse that ends a session.
func isAsyncMessage(typ byte) bool {
	switch typ {
	case wire.NoticeResponse, wire.ParameterStatus, wire.NotificationResponse, wire.ErrorResponse:
		return true
	}
	return false
}

// maxReportedParams limits the number of distinct parameters that a server may report. PostgreSQL
// reports about a dozen (GUC_REPORT in utils/misc/guc.c), and extensions add a few.
const maxReportedParams = 200

func parseParameterStatus(msg []byte) (name, value string) {
	n, rest, _ := wire.CString(wire.Body(msg))
	v, _, _ := wire.CString(rest)
	return string(n), string(v)
}

// completePendingMessage removes the oldest pending message from the queue once its response has arrived, and
// records the message's effect on prepared statements.
func (s *session) completePendingMessage() {
	st := s.cycle.oldestPendingMessage()
	if st == nil {
		return
	}
	s.cycle.nextPending++
	if st.setsUnnamed {
		s.serverConn.Statements.Unnamed = st.unnamedID
	}
	switch {
	case st.action == actionConsume || st.form == formMalformed || st.form == formDuplicateName:
	case st.typ == wire.Parse:
		s.completeParse(st)
		if s.pins == route.PinNone { // otherwise the statement may use what only this session has
			st.stmt.RecordAccepted(s.parseContext, s.connSpec.fingerprint, s.db.Generation())
		}
	case st.typ == wire.Close && st.targetType == 'S': // the server received this Close because the connection uses the client's statement names
		s.statements.Forget(st.name)
	}
	s.respondToProxyHandledMessages()
}

// completeParse records the statement of a successful Parse in the session.
func (s *session) completeParse(st *step) {
	st.responseDiscarded = false
	if st.applied { // an earlier attempt to run the batch has already recorded this Parse
		return
	}
	st.applied = true
	if st.form == formLongParse {
		s.statements.Forget(st.name)
		s.statements.UnnamedTooLong = s.statements.UnnamedTooLong || st.name == ""
		return
	}
	if s.statements.Remember(st.name, st.stmt); st.name != "" {
		s.statements.SetParsedAt(st.name, s.cycle.parsedAt)
	}
}

// respondToProxyHandledMessages generates the responses to the messages at the front of the pending queue
// that the proxy handles itself, without the server.
func (s *session) respondToProxyHandledMessages() {
	for st := s.cycle.oldestPendingMessage(); st != nil && st.action == actionRespond; st = s.cycle.oldestPendingMessage() {
		s.cycle.nextPending++
		typ := byte(wire.ParseComplete)
		switch {
		case st.typ == wire.Describe:
			params := *st.stmt.ParamDescription()
			s.clientOut.appendMessage(s.serverConn, func(b []byte) []byte { return append(b, params...) })
			typ = wire.NoData
		case st.typ == wire.Close:
			typ = wire.CloseComplete
			if !st.applied {
				s.statements.Forget(st.name)
			}
			st.applied = true
		default:
			s.completeParse(st)
		}
		s.clientOut.appendMessage(s.serverConn, func(b []byte) []byte { return wire.AppendEmpty(b, typ) })
	}
}

// handleReadyForQuery marks the pending Query, Sync or FunctionCall as complete and records the
// transaction status.
func (s *session) handleReadyForQuery(msg []byte, offset int) error {
	c := &s.cycle
	st := c.oldestPendingMessage()
	// this ReadyForQuery responds to a Sync that was forwarded among the data of a failed COPY
	if st == nil && c.input == inputSkip {
		c.steps = append(c.steps, step{typ: wire.Sync})
		c.awaitingSync = false
		st = c.oldestPendingMessage()
	}
	if st == nil || len(msg) != wire.HeaderLen+1 {
		return &connLostError{cause: errors.New("unexpected ReadyForQuery")}
	}
	switch st.typ {
	case wire.Query, wire.Sync, wire.FunctionCall:
	default:
		return &connLostError{cause: errors.New("ReadyForQuery before the end of a batch")}
	}
	c.nextPending++
	c.input, c.syncInClientTxn = inputNormal, false
	if st.setsUnnamed && !st.rejectedAsMalformed {
		s.serverConn.Statements.Unnamed = st.unnamedID
	}
	if st.action == actionConsume {
		c.internalStatus = wire.Body(msg)[0]
		if st.syncsSettings() && c.internalStatus == wire.Idle {
			c.responseHeld = c.retryable
		}
		s.respondToProxyHandledMessages()
		return nil
	}
	if st.typ == wire.Query && !(st.rejectedAsMalformed && st.form == formMaybeUnreadable) {
		s.statements.Unnamed, s.statements.UnnamedTooLong = nil, false // a Query drops the unnamed statement (exec_simple_query in tcop/postgres.c)
	}
	c.readyStatus = wire.Body(msg)[0]
	if c.inReadOnlyBlock {
		c.readyStatus = wire.Idle // the proxy has queued a COMMIT, after which the session will be idle
	}
	if s.canForwardReadyForQuery() {
		s.clientOut.appendServerBytes(s.serverConn, offset, offset+len(msg))
		c.readyForwarded = true
	}
	return nil
}

// canForwardReadyForQuery reports whether the server's ReadyForQuery can be forwarded to the client at
// once. It can if the proxy has nothing left to query, check or send for this batch.
func (s *session) canForwardReadyForQuery() bool {
	c := &s.cycle
	switch {
	case !c.allClientResponsesReceived(), s.txn.IsDeferred(), s.deferred.hasAny(), s.tokenState.IsTokenReportDue(), c.class.Signals:
		return false
	case c.readyStatus == wire.InTx && (c.class.Reset != route.ResetNone || classifyReset(&c.class, s.defaultsUse) != noReset || s.checksMarkerInTxn()):
		return false
	case c.readyStatus != wire.Idle && c.commit != noCommit:
		return false
	case c.readyStatus == wire.Idle && (c.mayCommit && s.fetchesLSNAfterCommit() || s.mayChangeSettings()):
		return false
	}
	return !s.inTxnInStatementMode()
}

// handleErrorResponse processes an ErrorResponse and drops the pending messages that the server
// will skip. The error is forwarded, rewritten, hidden, or recorded as a reason to retry. A FATAL
// error is returned as a connLostError, unless the client's messages caused it.
func (s *session) handleErrorResponse(msg []byte, offset int) error {
	c := &s.cycle
	if severity := wire.Field(msg, 'V'); bytes.Equal(severity, []byte("FATAL")) || bytes.Equal(severity, []byte("PANIC")) {
		if string(wire.Field(msg, 'C')) == sqlstate.ProtocolViolation { // caused by the client's own messages
			s.clientOut.appendServerBytes(s.serverConn, offset, offset+len(msg))
			c.responseHeld = false
			if err := s.flushToClient(); err != nil {
				return err
			}
			return errSessionEnded
		}
		c.fatalErr = wire.DecodeError(msg)
		// The server closes the connection next. The caller chooses the client's error, which
		// depends on what was running.
		return &connLostError{cause: c.fatalErr, endsSession: s.serverEndedSession(c.fatalErr)}
	}
	st := c.oldestPendingMessage()
	if st == nil {
		return &connLostError{cause: errors.New("unexpected ErrorResponse")}
	}
	if st.purpose == purposeSetApplicationName { // SET application_name failed, for example because it was cancelled
		s.serverConn.Unfit = true
		return nil
	}
	if st.syncsSettings() {
		serverErr := wire.DecodeError(msg)
		if !s.onLeader {
			s.srv.recordRejectedSetting(s.serverConn, serverErr)
		}
		s.prepareToRetrySettings(serverErr)
		return &settingsSyncError{serverErr}
	}
	s.restoreConnSettingsAfterRollback()
	st.rejectedAsMalformed = st.form == formMalformed || isMalformedMessageCode(string(wire.Field(msg, 'C')))
	switch {
	case !st.setsUnnamed:
	case st.rejectedAsMalformed: // the SQLSTATE does not prove that the message was malformed: running the statement may have raised the same code
		s.serverConn.Statements.Unnamed = backend.Unknown
	case st.typ == wire.Parse: // even a failed Parse drops the old unnamed statement (exec_parse_message)
		s.serverConn.Statements.Unnamed = 0
	}
	copyAborted := c.input == inputCopy && c.copyAbortType != 0
	if c.input == inputCopy {
		c.input = inputNormal
	}
	if st.action == actionConsume && s.txn.ServerStatus() == wire.InTx && !c.repeatsStatement {
		c.forwardParams = true // the error undoes the settings of the client's transaction
	}
	if c.internal && (c.errorResponse == nil || string(wire.Field(msg, 'C')) != sqlstate.InFailedTransaction) { // keep the cause
		c.errorResponse = append([]byte(nil), msg...)
	}
	simple := st.typ == wire.Query || st.typ == wire.FunctionCall
	// Hide the error of an internal query. One that is appended to the batch always fails after the client's
	// statement has failed. If that statement has left a transaction open instead, the error aborts it.
	if simple && st.action == actionConsume || c.internal || st.purpose == purposeInternalQuery {
		if c.readyStatus == wire.InTx {
			s.txn.Abort(newAbortedTxnError(msg))
		}
		if !simple || st.action != actionConsume { // otherwise its ReadyForQuery follows
			s.skipToSync()
		}
		return nil
	}
	c.recordFailedStep(msg)
	stmt := st.stmt
	if st.typ == wire.Parse && st.action != actionConsume && st.form != formMalformed && stmt.Unnamed && !(st.rejectedAsMalformed && !s.isWellFormedParse(stmt.Body)) {
		s.statements.Unnamed, s.statements.UnnamedTooLong = nil, false
	}
	if !simple {
		s.skipToSync()
	}
	if c.responseHeld && s.isFollowerRefusal(string(wire.Field(msg, 'C'))) {
		c.retrySQLState = string(wire.Field(msg, 'C'))
		s.defaultSerializable = s.defaultSerializable || string(wire.Field(msg, 'R')) == "GetSerializableTransactionSnapshot"
		return nil
	}
	c.failed = true
	if st.form == formBlocked {
		s.clientOut.appendMessage(s.serverConn, blockedError(c.blocked).Append)
		return nil
	}
	if copyAborted && string(wire.Field(msg, 'C')) == sqlstate.ProtocolViolation {
		s.clientOut.appendMessage(s.serverConn, func(b []byte) []byte { return append(b, replaceMessageTypeInError(c.copyAbortType, msg)...) })
		return nil
	}
	if st.errorOverride != nil && (stmt != nil || string(wire.Field(msg, 'C')) == sqlstate.InvalidStatementName) {
		if stmt != nil {
			s.db.statements.Unregister(stmt)
		}
		s.clientOut.appendMessage(s.serverConn, func(b []byte) []byte { return append(b, st.errorOverride...) })
		return nil
	}
	if isExplainOptionError(msg) {
		s.clientOut.appendMessage(s.serverConn, func(b []byte) []byte { return append(b, wire.AddField(msg, 'H', explainHint)...) })
		return nil
	}
	if stmt != nil && stmt.IsShared() && isStalePlanError(msg) {
		s.db.statements.Unregister(stmt)
	}
	if stmt != nil && !stmt.Unnamed && s.serverConn.Statements.Own == nil && string(wire.Field(msg, 'C')) == sqlstate.InvalidStatementName {
		s.serverConn.Unfit = true // a shared statement was deallocated on this connection
	}
	if stmt != nil && !stmt.Unnamed && c.serverBytesLeft == 0 && bytes.Contains(wire.Field(msg, 'M'), []byte(stmt.Name)) {
		msg = wire.ReplaceField(msg, 'M', func(m string) string { return strings.ReplaceAll(m, stmt.Name, st.name) })
		s.clientOut.appendMessage(s.serverConn, func(b []byte) []byte { return append(b, msg...) })
		return nil
	}
	s.clientOut.appendServerBytes(s.serverConn, offset, offset+len(msg))
	return nil
}

// isStalePlanError reports whether msg is the error "cached plan must not change result type"
// (RevalidateCachedQuery in utils/cache/plancache.c).
func isStalePlanError(msg []byte) bool {
	return string(wire.Field(msg, 'C')) == sqlstate.FeatureNotSupported && string(wire.Field(msg, 'R')) == "RevalidateCachedQuery"
}

// skipToSync drops the pending messages up to the next Sync, because the server skips those
// messages after an error.
func (s *session) skipToSync() {
	c := &s.cycle
	for i := c.nextPending; i < len(c.steps); i++ {
		if c.steps[i].typ == wire.Sync {
			s.abandonPendingMessages(i)
			return
		}
	}
	s.abandonPendingMessages(len(c.steps))
	s.clientIn.Consume(c.batchLen) // the client's next messages follow the batch in the buffer
	c.batchLen = 0
	c.input, c.awaitingSync, c.responseHeld = inputSkip, true, false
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
	if s.cycle.inReadOnlyBlock {
		return code == sqlstate.ReadOnlyTransaction
	}
	return !s.onLeader && !s.readOnly && slices.Contains(followerRefusalCodes[:], code)
}
