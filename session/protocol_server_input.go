package session

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// scanServerMessages deals with the messages in the server's buffer: headers are read across
// the whole of it, and what may pass is passed as one run. A message that is
// still incomplete waits for the rest, unless it needs not be whole.
func (s *session) scanServerMessages() error {
	in, c := &s.serverConn.In, &s.cycle
	for {
		data := in.Bytes()[s.clientOut.scanned:]
		if c.serverBytesLeft > 0 {
			n := min(c.serverBytesLeft, len(data))
			s.clientOut.forward(s.serverConn, s.clientOut.scanned, s.clientOut.scanned+n)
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
		if c.pendingStep() == nil && !isAsyncMessage(typ) && !(typ == wire.ReadyForQuery && c.input == inputSkip) {
			return &connLostError{cause: errors.New("a message of type " + strconv.Quote(string(typ)) + " that answers nothing")}
		}
		if size > len(data) {
			if s.interceptsNextMessage() || !isStreamable(typ) && (size <= maxQueryLen || len(data) < longMessagePrefix) {
				return nil
			}
			c.responseHeld = false
			if !isStreamable(typ) { // an error or notice of megabytes: its beginning tells enough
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
		lo := s.clientOut.scanned
		s.clientOut.scanned += size
		if err := s.handleServerMessage(typ, data[:size], lo); err != nil {
			return err
		}
	}
}

// isStreamable reports whether a message is never looked into.
func isStreamable(typ byte) bool { return typ == wire.DataRow || typ == wire.CopyData }

// interceptsNextMessage reports whether the server's next message answers one of ours, or is
// replaced by one of ours.
func (s *session) interceptsNextMessage() bool {
	st := s.cycle.pendingStep()
	return st != nil && (st.action == actionConsume || st.purpose == purposeExplain)
}

// handleServerMessage deals with one whole message from the server, which lies at lo.
func (s *session) handleServerMessage(typ byte, msg []byte, offset int) error {
	c := &s.cycle
	st := c.pendingStep()
	forward := st == nil || st.action != actionConsume
	stepDone := false
	switch typ {
	case wire.DataRow, wire.CopyData:
		if st != nil && st.purpose == purposeExplain {
			return nil
		}
		c.responseHeld = c.responseHeld && !forward
		switch {
		case forward:
		case st.purpose == purposeReadSettings:
			c.settingsRow = firstColumn(msg)
		default:
			c.resultValue = firstColumn(msg)
		}
	case wire.ErrorResponse:
		return s.handleErrorResponse(msg, offset)
	case wire.ReadyForQuery:
		return s.handleReadyForQuery(msg, offset)
	case wire.ParseComplete, wire.BindComplete, wire.CloseComplete:
		stepDone = true
	case wire.PortalSuspended:
		stepDone = true
		if st != nil {
			st.suspended = true
		}
	case wire.ParameterDescription:
		if !forward {
			c.paramDescription = string(msg)
		}
	case wire.RowDescription, wire.NoData:
		stepDone = st != nil && st.typ == wire.Describe
		if stepDone && !forward {
			s.recordResultType(st, msg)
		}
	case wire.CommandComplete, wire.EmptyQueryResponse:
		stepDone = st != nil && st.typ == wire.Execute
		c.stmtCompleted = c.stmtCompleted || forward
		if forward && c.mayCommit && typ == wire.CommandComplete {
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
			return s.handleFunctionResult(msg)
		}
	case wire.CopyInResponse:
		if !forward {
			return &connLostError{cause: errors.New("copy-in mode that nobody asked for")}
		}
		s.beginCopyIn(st)
	case wire.ParameterStatus:
		name, value := parseParameterStatus(msg)
		if name == "in_hot_standby" || c.syncInClientTxn && value == s.settings.Of(strings.ToLower(name)) { // which node serves is our business, and we have set what the client knows
			return nil
		}
		if !forward && !c.forwardParams { // we have set what the client knows
			break
		}
		if len(s.reportedParams) >= maxReportedParams {
			return &connLostError{cause: errors.New("the server reports more parameters than there are")}
		}
		forward = !s.deferParamIfNeeded(name, forward)
		s.recordParameterStatus(name, value)
	case wire.NoticeResponse:
		switch prepares := st != nil && st.typ == wire.Parse && st.stmt != nil; {
		case forward && prepares: // others have to be told, too
			s.db.statements.unshare(st.stmt)
		case !forward: // what the client is not to hear is about what nobody has asked for, or was said when it was first prepared
			forward = !st.syncsSettings() && st.purpose != purposeReadSettings && !prepares
		}
	case wire.NotificationResponse:
		forward = true
		s.recordNotification()
	case wire.CopyBothResponse, wire.Authentication, wire.BackendKeyData, wire.NegotiateProtocolVersion:
		return &connLostError{cause: errors.New("unexpected message of type " + string(typ))}
	}
	if forward {
		s.clientOut.forward(s.serverConn, offset, offset+len(msg))
	}
	if stepDone {
		s.completeStep()
	}
	return nil
}

// isAsyncMessage reports whether a server may say such a message at any time
// ("Asynchronous Operations" in the manual), or to end the session.
func isAsyncMessage(typ byte) bool {
	switch typ {
	case wire.NoticeResponse, wire.ParameterStatus, wire.NotificationResponse, wire.ErrorResponse:
		return true
	}
	return false
}

// maxReportedParams is more than a server reports (GUC_REPORT in utils/misc/guc.c): a
// dozen, and those of extensions.
const maxReportedParams = 200

func parseParameterStatus(msg []byte) (name, value string) {
	n, rest, _ := wire.CString(wire.Body(msg))
	v, _, _ := wire.CString(rest)
	return string(n), string(v)
}

// completeStep takes the step that has been answered off the queue.
func (s *session) completeStep() {
	st := s.cycle.pendingStep()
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
		s.markParseAccepted(st.stmt)
	case st.typ == wire.Close && st.targetType == 'S': // under its own name
		s.forgetStatement(st.name)
	}
	s.respondToLocalSteps()
}

// completeParse makes the session know a statement that has been prepared.
func (s *session) completeParse(st *step) {
	if st.applied { // at the first try
		return
	}
	st.applied = true
	if st.form == formLongParse {
		s.forgetStatement(st.name)
		s.unnamedTooLong = s.unnamedTooLong || st.name == ""
		return
	}
	if s.rememberStatement(st.name, st.stmt); st.name != "" {
		s.recordParse(st.name, s.cycle.parsedAt)
	}
}

// respondToLocalSteps answers the steps that no server was asked about, as far as their
// turn has come.
func (s *session) respondToLocalSteps() {
	for st := s.cycle.pendingStep(); st != nil && st.action == actionRespond; st = s.cycle.pendingStep() {
		s.cycle.nextPending++
		typ := byte(wire.ParseComplete)
		switch {
		case st.typ == wire.Describe:
			params := *st.stmt.paramDescription.Load()
			s.clientOut.appendMessage(s.serverConn, func(b []byte) []byte { return append(b, params...) })
			typ = wire.NoData
		case st.typ == wire.Close:
			typ = wire.CloseComplete
			if !st.applied {
				s.forgetStatement(st.name)
			}
			st.applied = true
		default:
			s.completeParse(st)
		}
		s.clientOut.appendMessage(s.serverConn, func(b []byte) []byte { return wire.AppendEmpty(b, typ) })
	}
}

// handleReadyForQuery ends a Query, a Sync or a FunctionCall.
func (s *session) handleReadyForQuery(msg []byte, offset int) error {
	c := &s.cycle
	st := c.pendingStep()
	if st == nil && c.input == inputSkip { // a Sync that came among the data of a copy that had failed already
		c.steps = append(c.steps, step{typ: wire.Sync})
		c.awaitingSync = false
		st = c.pendingStep()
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
		s.respondToLocalSteps()
		return nil
	}
	if st.typ == wire.Query && !(st.rejectedAsMalformed && st.form == formMaybeUnreadable) {
		s.unnamed, s.unnamedTooLong = nil, false // a Query ends the unnamed statement (exec_simple_query in tcop/postgres.c)
	}
	c.readyStatus = wire.Body(msg)[0]
	if c.inReadOnlyBlock {
		c.readyStatus = wire.Idle // after our COMMIT
	}
	if s.canForwardReady() {
		s.clientOut.forward(s.serverConn, offset, offset+len(msg))
		c.readyForwarded = true
	}
	return nil
}

// canForwardReady reports whether the server's ReadyForQuery can go to the client at once, because
// the proxy has nothing to query, check or send before it.
func (s *session) canForwardReady() bool {
	c := &s.cycle
	switch {
	case !c.clientStepsDone(), s.optimistic, s.deferred.hasAny(), s.tokenState.IsTokenReportDue(), c.class.Signals:
		return false
	case c.readyStatus == wire.InTx && c.class.Reset != route.ResetNone:
		return false
	case c.readyStatus != wire.Idle && c.commit != noCommit:
		return false
	case c.readyStatus == wire.Idle && (c.mayCommit && s.fetchesCommitLSNInline() || s.mayChangeSettings()):
		return false
	}
	return !s.inForbiddenBlock()
}

// handleErrorResponse deals with an ErrorResponse: what follows in the batch will not be
// carried out.
func (s *session) handleErrorResponse(msg []byte, offset int) error {
	c := &s.cycle
	if severity := wire.Field(msg, 'V'); bytes.Equal(severity, []byte("FATAL")) || bytes.Equal(severity, []byte("PANIC")) {
		if string(wire.Field(msg, 'C')) == sqlstate.ProtocolViolation { // the client's own messages are to blame
			s.clientOut.forward(s.serverConn, offset, offset+len(msg))
			c.responseHeld = false
			if err := s.flushToClient(); err != nil {
				return err
			}
			return errSessionEnded
		}
		c.fatalErr = &wire.Error{
			Code: string(wire.Field(msg, 'C')), Message: string(wire.Field(msg, 'M')),
			Detail: string(wire.Field(msg, 'D')), Hint: string(wire.Field(msg, 'H')),
		}
		return &connLostError{cause: c.fatalErr, endsSession: s.serverEndedSession(c.fatalErr)} // nothing but the end follows; how the client is told depends on what was under way
	}
	st := c.pendingStep()
	if st == nil {
		return &connLostError{cause: errors.New("unexpected ErrorResponse")}
	}
	if st.purpose == purposeSetApplicationName { // it was cancelled, say
		c.mustDiscardConn = true
		return nil
	}
	if st.syncsSettings() {
		serverErr := &wire.Error{
			Code: string(wire.Field(msg, 'C')), Message: string(wire.Field(msg, 'M')),
			Detail: string(wire.Field(msg, 'D')), Hint: string(wire.Field(msg, 'H')),
		}
		if !s.onLeader {
			s.srv.recordRejectedSetting(s.serverConn, serverErr)
		}
		return &settingsSyncError{serverErr}
	}
	s.revertSettingsSync()
	st.rejectedAsMalformed = st.form == formMalformed || isMalformedMessageCode(string(wire.Field(msg, 'C')))
	switch {
	case !st.setsUnnamed:
	case st.rejectedAsMalformed: // or what was run has failed like that
		s.serverConn.Statements.Unnamed = backend.Unknown
	case st.typ == wire.Parse: // it ends the one before it before it can fail (exec_parse_message)
		s.serverConn.Statements.Unnamed = 0
	}
	copyAborted := c.input == inputCopy && c.copyAbortType != 0
	if c.input == inputCopy {
		c.input = inputNormal
	}
	simple := st.typ == wire.Query || st.typ == wire.FunctionCall
	if simple && st.action == actionConsume {
		return nil // a prelude or probe that failed: its ReadyForQuery follows
	}
	if c.internal {
		c.errorResponse = append([]byte(nil), msg...)
		s.skipToSync()
		return nil
	}
	if st.purpose == purposeInternalQuery { // behind a statement that has failed
		s.skipToSync()
		return nil
	}
	stmt := st.stmt
	if st.typ == wire.Parse && st.action != actionConsume && st.form != formMalformed && stmt.unnamed && !(st.rejectedAsMalformed && !s.isWellFormedParse(stmt.body)) {
		s.unnamed, s.unnamedTooLong = nil, false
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
	if copyAborted && string(wire.Field(msg, 'C')) == sqlstate.ProtocolViolation {
		s.clientOut.appendMessage(s.serverConn, func(b []byte) []byte { return append(b, replaceMessageTypeInError(c.copyAbortType, msg)...) })
		return nil
	}
	if st.errorOverride != nil && (stmt != nil || string(wire.Field(msg, 'C')) == sqlstate.InvalidStatementName) {
		if stmt != nil {
			s.db.statements.unshare(stmt)
		}
		s.clientOut.appendMessage(s.serverConn, func(b []byte) []byte { return append(b, st.errorOverride...) })
		return nil
	}
	if isExplainOptionError(msg) {
		s.clientOut.appendMessage(s.serverConn, func(b []byte) []byte { return append(b, wire.AddField(msg, 'H', explainHint)...) })
		return nil
	}
	if stmt != nil && stmt.shared && isStalePlanError(msg) {
		s.db.statements.unshare(stmt)
	}
	if stmt != nil && !stmt.unnamed && s.serverConn.Statements.Own == nil && string(wire.Field(msg, 'C')) == sqlstate.InvalidStatementName {
		c.mustDiscardConn = true // somebody has deallocated what others rely on
	}
	if stmt != nil && !stmt.unnamed && c.serverBytesLeft == 0 && bytes.Contains(wire.Field(msg, 'M'), []byte(stmt.name)) {
		msg = wire.ReplaceField(msg, 'M', func(m string) string { return strings.ReplaceAll(m, stmt.name, st.name) })
		s.clientOut.appendMessage(s.serverConn, func(b []byte) []byte { return append(b, msg...) })
		return nil
	}
	s.clientOut.forward(s.serverConn, offset, offset+len(msg))
	return nil
}

// isStalePlanError reports whether an error says that a statement has to be prepared
// anew (RevalidateCachedQuery in utils/cache/plancache.c).
func isStalePlanError(msg []byte) bool {
	return string(wire.Field(msg, 'C')) == sqlstate.FeatureNotSupported && string(wire.Field(msg, 'R')) == "RevalidateCachedQuery"
}

// skipToSync drops the steps that the server skips after an error.
func (s *session) skipToSync() {
	c := &s.cycle
	for i := c.nextPending; i < len(c.steps); i++ {
		if c.steps[i].typ == wire.Sync {
			s.abandonSteps(i)
			return
		}
	}
	s.abandonSteps(len(c.steps))
	s.clientIn.Consume(c.batchLen) // what the client says next is behind it
	c.batchLen = 0
	c.input, c.awaitingSync, c.responseHeld = inputSkip, true, false
}

// handleFunctionResult takes the value of a function that was called for the proxy itself.
func (s *session) handleFunctionResult(msg []byte) error {
	value, err := wire.FunctionResult(msg)
	if err != nil {
		return &connLostError{cause: err}
	}
	if snapshot, ok := topology.ParseSnapshot(value); ok {
		s.cycle.snapshot = snapshot
	} else {
		s.cycle.resultValue = append([]byte(nil), value...)
	}
	return nil
}

// followerRefusalCodes are the SQLSTATEs with which a follower may refuse what a leader would
// take: read-only transaction, features a standby lacks, functions that need a leader,
// XIDs or OIDs that cannot be assigned, a conflict with recovery, which can be a
// deadlock with it (CheckRecoveryConflictDeadlock in storage/ipc/standby.c).
var followerRefusalCodes = [...]string{
	sqlstate.ReadOnlyTransaction, sqlstate.FeatureNotSupported, sqlstate.ObjectNotInPrerequisiteState,
	sqlstate.InternalError, sqlstate.SerializationFailure, sqlstate.DeadlockDetected,
}

// isFollowerRefusal reports whether an error may come from where a read ran, and not from the read itself.
func (s *session) isFollowerRefusal(code string) bool {
	if s.cycle.inReadOnlyBlock {
		return code == sqlstate.ReadOnlyTransaction
	}
	return !s.onLeader && !s.readOnly && slices.Contains(followerRefusalCodes[:], code)
}

// firstColumn copies the first column out of a whole DataRow.
func firstColumn(msg []byte) []byte {
	b := wire.Body(msg)
	if len(b) < 6 {
		return nil
	}
	n := int32(binary.BigEndian.Uint32(b[2:]))
	if n < 0 || int(n) > len(b)-6 {
		return nil
	}
	return append([]byte(nil), b[6:6+n]...)
}
