package session

import (
	"bytes"
	"strconv"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// cycle is the state of one exchange with a server, from the first message of a batch to the last
// ReadyForQuery. The struct is reused for the next batch.
type cycle struct {
	steps       []step
	nextPending int // index in steps of the first message that still awaits its response
	nextUnsent  int // index in steps of the first message not yet queued for the server

	batchInfo
	internalResults
	framingState
	settingsSyncState
	retryState
	cycleOutcome
	commitTracking

	namesSettled     bool // no Parse or Close of the client is pending, so lookupStatement need not search the steps
	internal         bool // this exchange with the server contains only the proxy's own messages
	ignoresCancel    bool // the internal queries follow a completed statement in a transaction
	forwardParams    bool // forward ParameterStatus messages even from internal queries
	repeatsStatement bool // the internal query repeats a statement of the client, which has had its notices
	restoresRole     bool // the proxy's Parse messages run under the role of the client's Parse
	needsClientNames bool // the SQL text of the next messages refers to prepared statements by name, as EXECUTE does

	// inReadOnlyBlock is set while the proxy wraps a read on the leader in BEGIN READ ONLY and
	// COMMIT. It does so when the client is in a transaction whose BEGIN the proxy has not sent to
	// any server yet. Without the wrapping, an unexpected write would be committed at once.
	inReadOnlyBlock bool
}

// framingState tracks how far the current exchange has advanced in the client's and the server's
// message streams.
type framingState struct {
	awaitingSync      bool // the client has not sent its Sync yet
	outputIsDue       bool // a server would send its buffered output: it has received a Flush, or sent a message that flushes
	endsWithProxySync bool // the batch ends with a Flush, and the proxy adds a Sync
	input             inputMode
	copyAbortType     byte // type of the message that the client sent instead of COPY data
	clientBytesLeft   int  // bytes of a client message still to forward to the server
	serverBytesLeft   int  // bytes of a server message still to forward to the client
	sentBytes         int  // bytes written to the server
	executeQueued     bool // rewriteAndQueueMessage has queued an Execute of the client
	checksResultTypes bool // a pending message may have purposeCheckResultType
	forwardedBytes    int  // bytes of a long batch that were forwarded since dropCompletedSteps

	longQuery *route.LongText // scans the long Query that is being streamed, if any
}

// inputMode is how the server treats the client's next messages.
type inputMode uint8

const (
	inputNormal inputMode = iota
	inputCopy             // copy-in mode: the messages are the data of a COPY
	inputSkip             // after an error, the server ignores every message before the next Sync
)

// settingsSyncState describes how the session's settings are being applied to the connection.
type settingsSyncState struct {
	previousSettings map[string]string // the connection's settings before the session's settings were applied
	resetsConn       bool              // the connection is reset before the session's settings are applied
	syncInClientTxn  bool              // the session's settings are applied in the same transaction as the client's statement
}

// retryState says whether the batch can be retried on another connection, and whether it must be.
type retryState struct {
	responseHeld bool // no response has reached the client, so a retry is possible
	// retryable is set if the proxy buffers the response instead of sending it to the client at
	// once, so that the batch can be retried on another connection.
	retryable     bool
	retrySQLState string // SQLSTATE of a follower's error that requires a retry
}

// cycleOutcome records what has happened so far in the current exchange with the server.
type cycleOutcome struct {
	sentToServer        bool        // at least one byte was written to the server
	stmtCompleted       bool        // a client statement ran to completion
	failed              bool        // an error was forwarded to the client
	paramReported       bool        // the server sent a ParameterStatus for the client
	readyStatus         byte        // transaction status in the ReadyForQuery for the client's batch; 0 until it arrives
	readyForwarded      bool        // the ReadyForQuery for the client's batch has already been forwarded to the client
	internalStatus      byte        // transaction status after the last internal query
	fatalErr            *wire.Error // the FATAL error that the server sent, if any
	hasFailedStep       bool        // a message of the batch has failed, and the client gets its error
	textRejected        bool        // the error of the failed message may mean that the statement is not valid SQL
	failedAfterSnapshot bool        // see txn.FollowsSnapshot
	failedStep          int         // index in cycle.steps of the message that failed
	sawCommit           bool        // a statement of the client had the command tag COMMIT
	sawRollback         bool        // likewise ROLLBACK, which is also the tag of ROLLBACK TO SAVEPOINT
	block               blockState
	commit              commitState
}

// failedWithoutEffect reports whether the batch failed before any of its statements completed. A
// completed statement may leave session state that survives the failure.
func (o *cycleOutcome) failedWithoutEffect() bool { return o.failed && !o.stmtCompleted }

// commitTracking is the state for finding the LSN of the batch's commit.
type commitTracking struct {
	mayCommit          bool // the batch may commit, so its commit LSN must be determined once the session is idle
	verifyCommits      bool // a commit could be cancelled without a warning (write_sync_commit.go)
	lsnQueued          bool // a function call that fetches the server's LSN is queued after the batch
	snapshotPrefetched bool // the last queued message calls pg_current_snapshot; the response to the client does not wait for its result
}

// batchInfo is what is known about a batch before it is sent. It is kept across retries.
type batchInfo struct {
	class             route.Class // combined classification of the batch and of any statements that arrived while it was running
	batchLen          int         // length of the batch at the front of the client's buffer
	hasBind           bool        // the batch has a Bind, Query or FunctionCall
	unexecutedPortals int         // number of Bind messages minus number of Execute messages
	hasExecute        bool        // the batch has an Execute, Query or FunctionCall

	removedDatabases []string               // the databases that the batch may drop or rename
	signal           *cancelOrTerminateCall // the batch's pg_cancel_backend or pg_terminate_backend call, if the proxy must deliver it; otherwise nil

	parsedAt uint64            // logical time (backend.Tick) of the last Parse of a named statement
	blocked  route.Fingerprint // fingerprint of the batch's first statement that an administrator has blocked, if any

	// statements whose effects are unknown until the catalog is reloaded, keyed by SQL text
	unresolved      map[string]unclassifiedStatementInfo
	resolvingLoad   uint64 // sequence number of the catalog load that is needed to classify the batch's statements, if known
	resolvedNextval bool   // a statement that is not in unresolved may call nextval
}

// reset clears the state for the next batch, but keeps the capacity of the steps slice.
func (c *cycle) reset() {
	*c = cycle{steps: c.steps[:0]}
}

// Limits for the slices that track a batch's messages. initialStepCap fits a typical
// extended-protocol batch with its internal queries. A slice with a capacity above maxPooledStepCap
// is not reused.
const (
	initialStepCap    = 9 // nine elements fill 1 KB, including the allocator's header
	maxPooledStepCap  = 64
	maxFreeStepSlices = 64 // per event loop
)

// takeStepSliceFromFreeList returns an empty slice for tracking a batch's messages, from the event loop's free
// list if possible.
func (ls *loopState) takeStepSliceFromFreeList() []step {
	last := len(ls.freeStepSlices) - 1
	if last < 0 {
		return make([]step, 0, initialStepCap)
	}
	steps := ls.freeStepSlices[last]
	ls.freeStepSlices = ls.freeStepSlices[:last]
	return steps
}

// returnStepSliceToFreeList returns a slice to the event loop's free list. It clears the used elements so that
// they do not keep prepared statements in memory.
func (ls *loopState) returnStepSliceToFreeList(steps []step) {
	if n := cap(steps); n >= initialStepCap && n <= maxPooledStepCap && len(ls.freeStepSlices) < cap(ls.freeStepSlices) {
		clear(steps)
		ls.freeStepSlices = append(ls.freeStepSlices, steps[:0])
	}
}

// releaseBuffers frees the memory used to track a batch. It is called when the session goes idle.
func (c *cycle) releaseBuffers(ls *loopState) {
	ls.returnStepSliceToFreeList(c.steps)
	c.steps, c.unresolved = nil, nil
}

// resetForRetry prepares to run the same batch on another connection. It keeps the client's
// messages and drops those that the proxy added.
func (c *cycle) resetForRetry() {
	c.markResponsesDiscarded()
	kept := c.steps[:0]
	for _, st := range c.steps {
		if st.action != actionConsume && st.size > 0 {
			st.action, st.setsUnnamed, st.suspended = actionForward, false, false
			kept = append(kept, st)
		}
	}
	*c = cycle{steps: kept, batchInfo: c.batchInfo}
}

// oldestPendingMessage returns the oldest message that still awaits a response from the server, or nil if
// there is none.
func (c *cycle) oldestPendingMessage() *step {
	if c.nextPending < len(c.steps) {
		return &c.steps[c.nextPending]
	}
	return nil
}

// allClientResponsesReceived reports whether the server has responded to all messages of the batch, except
// possibly a final snapshot query that the client need not wait for.
func (c *cycle) allClientResponsesReceived() bool {
	return c.nextPending == len(c.steps) || c.snapshotPrefetched && c.nextPending == len(c.steps)-1
}

// trackInternalMessage records that a message generated by the proxy awaits a response. That response is
// not forwarded to the client.
func (c *cycle) trackInternalMessage(st step) {
	st.action, st.setsUnnamed = actionConsume, st.setsUnnamed || st.typ == wire.Query
	c.steps = append(c.steps, st)
}

// queueUnsentMessages appends the batch's unsent messages to the output for conn, after the internal queries
// in preQueries. It replaces the client's statement names with those used on the server, and adds a
// Parse for each statement that must first be prepared on conn.
func (s *session) queueUnsentMessages(conn *backend.Conn, preQueries []string) {
	c := &s.cycle
	if (s.onLeader || s.txn.IsOnServer()) && s.srv.options().SyncCommits {
		s.scanForSuppressedWarnings()
	}
	needsSentinel := s.batchMayDeallocate() && s.txn.ServerStatus() != wire.Failed && c.input != inputSkip
	if s.pendingSettings == nil && len(preQueries) == 0 && !c.needsClientNames && !needsSentinel && !s.needsReadOnlyGuard() && s.canForwardUnchanged(conn) {
		first, last := &c.steps[c.nextUnsent], &c.steps[len(c.steps)-1]
		s.serverOut = append(s.serverOut, s.clientIn.Bytes()[first.off:last.off+last.size]...)
		c.nextUnsent = len(c.steps)
		return
	}
	s.rewriteAndQueueMessages(conn, preQueries, needsSentinel)
}

// canForwardUnchanged reports whether the batch's unsent messages can be copied from the client's buffer
// to conn unchanged and in one piece. They can only if they use no named statement. It also records
// how each message changes the connection's unnamed statement.
func (s *session) canForwardUnchanged(conn *backend.Conn) bool {
	steps := s.cycle.steps[s.cycle.nextUnsent:]
	if len(steps) == 0 || conn.Statements.Own != nil {
		return false
	}
	unnamedID, next := s.expectedUnnamedStatementID(), steps[0].off
	for i := range steps {
		st := &steps[i]
		if st.off != next || st.form == formMalformed || st.form == formLongParse || st.form == formBlocked || st.errorOverride != nil {
			return false
		}
		next += st.size
		switch st.typ {
		case wire.Query:
			st.setsUnnamed, unnamedID = true, 0 // a Query drops the unnamed statement (exec_simple_query in tcop/postgres.c)
		case wire.Parse:
			if !st.stmt.Unnamed {
				return false
			}
			st.setsUnnamed, st.unnamedID, unnamedID = true, st.stmt.ID, st.stmt.ID
		case wire.Bind:
			if st.stmt == nil || st.stmt.ID != unnamedID {
				return false
			}
		case wire.Describe, wire.Close:
			if st.targetType != 'P' {
				return false
			}
		case wire.Execute, wire.Sync, wire.FunctionCall:
		default:
			return false
		}
	}
	return true
}

// rewriteAndQueueMessages queues the batch's unsent messages for conn one by one. It is the slow path,
// used if messages must be rewritten or the proxy must insert its own messages before them.
func (s *session) rewriteAndQueueMessages(conn *backend.Conn, preQueries []string, detectDeallocate bool) {
	c := &s.cycle
	var buf [8]step
	unsent := append(buf[:0], c.steps[c.nextUnsent:]...)
	c.steps = c.steps[:c.nextUnsent]
	if s.pendingSettings != nil {
		s.queuePendingSettings(len(unsent) > 0 && unsent[0].typ == wire.Query)
	}
	for _, sql := range preQueries {
		s.queueQuery(sql)
	}
	if c.needsClientNames {
		c.needsClientNames = false
		s.queueStatementsUnderClientNames(func() {})
	}
	if detectDeallocate {
		s.prepareMarkerToDetectDeallocateAll(conn)
	}
	if len(unsent) > 0 && s.needsReadOnlyGuard() {
		s.queueReadOnlyGuard(unsent[0].typ)
	}
	var temp tempCreation
	for i := range unsent {
		if c.class.Temporary && c.class.Multi {
			s.expireIfShadowed(conn, &unsent[i], &temp)
		}
		s.rewriteAndQueueMessage(conn, unsent[i])
		if unsent[i].followsSet {
			s.queueParseSettingsQuery(unsent[i].stmt)
		}
	}
	c.nextUnsent = len(c.steps)
}

// expectedUnnamedStatementID returns the ID of the unnamed statement that the connection will have after all
// queued messages have run. It is computed from the messages that still await a response, so
// messages that the server has skipped after an error do not affect it.
func (s *session) expectedUnnamedStatementID() uint64 {
	c := &s.cycle
	for i := len(c.steps) - 1; i >= c.nextPending; i-- {
		if st := &c.steps[i]; st.setsUnnamed {
			return st.unnamedID
		}
	}
	return s.serverConn.Statements.Unnamed
}

// rewriteAndQueueMessage queues one client message for conn. It replaces the client's statement name with
// the name that the statement has on the servers, and prepares the statement first if necessary.
func (s *session) rewriteAndQueueMessage(conn *backend.Conn, st step) {
	msg := s.clientIn.Bytes()[st.off : st.off+st.size]
	connStmts := &conn.Statements
	switch {
	case st.form == formMalformed:
		s.serverOut = append(s.serverOut, msg...)
	case st.form == formBlocked:
		s.queueFailureForBlockedStatement(&st, msg)
	case connStmts.Own != nil:
		if s.queueMessageWithClientStatementName(conn, &st, msg); st.typ == wire.Parse && !st.stmt.Unnamed {
			s.cycle.steps = append(s.cycle.steps, st)
			s.queueDescribe(st.name, st)
			return
		}
	case st.typ == wire.Parse && st.stmt.Unnamed:
		s.serverOut = append(s.serverOut, msg...)
		st.setsUnnamed, st.unnamedID = true, st.stmt.ID
	case st.typ == wire.Parse && st.form == formDuplicateName:
		_, body, _ := wire.CString(wire.Body(msg)) // the server analyzes the text before it checks the name (exec_parse_message)
		if s.txn.ServerStatus() == wire.Failed {
			s.queueDuplicateParse(&st, body)
			break
		}
		s.ensurePrepared(conn, st.stmt, st.name)
		s.serverOut = wire.AppendParse(s.serverOut, st.stmt.Name, body)
	case st.typ == wire.Parse:
		s.queueParse(conn, st)
		return
	case st.typ == wire.Bind && st.stmt != nil:
		s.ensurePrepared(conn, st.stmt, st.name)
		if st.stmt.Unnamed {
			s.serverOut = append(s.serverOut, msg...)
			break
		}
		portal, rest, _ := wire.CString(wire.Body(msg))
		_, rest, _ = wire.CString(rest)
		s.serverOut = append(wire.AppendBindHead(s.serverOut, portal, st.stmt.Name, len(rest)), rest...)
	case st.typ == wire.Describe && st.stmt != nil && s.txn.ServerStatus() == wire.Failed && !s.isPreparedOnConn(st.stmt, st.name) && st.stmt.ParamDescription() != nil:
		// In a failed transaction the server describes a statement that returns no rows
		// (exec_describe_statement_message), but cannot prepare it. So the proxy responds.
		st.action = actionRespond
	case st.typ == wire.Describe && st.stmt != nil:
		s.ensurePrepared(conn, st.stmt, st.name)
		s.serverOut = wire.AppendTarget(s.serverOut, wire.Describe, st.stmt.Name)
	// A statement that the proxy has not stored exists on the pinned connection under the client's name.
	case st.typ == wire.Close && st.targetType == 'S' && (st.stmt != nil || st.name == "" || (s.pins|s.cycle.class.Pin)&route.PinUnread == 0):
		st.action = actionRespond
	case st.typ == wire.Bind || st.typ == wire.Describe && st.targetType == 'S':
		s.closeOtherSessionsStatement(conn, []byte(st.name))
		s.serverOut = append(s.serverOut, msg...)
	default:
		s.serverOut = append(s.serverOut, msg...)
	}
	st.setsUnnamed = st.setsUnnamed || st.typ == wire.Query // a Query drops the unnamed statement (exec_simple_query in tcop/postgres.c)
	s.cycle.executeQueued = s.cycle.executeQueued || st.typ == wire.Execute
	s.cycle.steps = append(s.cycle.steps, st)
}

// queueDuplicateParse handles a Parse, in a failed transaction, of a name that is already in use.
// It makes the server produce the right error. The connection may lack the existing statement,
// which cannot be prepared now, so the new text is parsed twice under a throwaway name. If the text
// is a command that ends the transaction, the second Parse fails as a duplicate; otherwise the
// first one fails.
func (s *session) queueDuplicateParse(st *step, body []byte) {
	s.queueParseUnderScratchName(body)
	s.serverOut = wire.AppendParse(s.serverOut, prepared.Scratch.Name, body)
	st.stmt = prepared.Scratch
}

// queueParseUnderScratchName queues a Parse with the given body under a throwaway statement name. The
// statement is never executed.
func (s *session) queueParseUnderScratchName(body []byte) {
	s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, prepared.Scratch.Name)
	s.cycle.trackInternalMessage(step{typ: wire.Close, targetType: 'S'})
	s.serverOut = wire.AppendParse(s.serverOut, prepared.Scratch.Name, body)
	s.cycle.trackInternalMessage(step{typ: wire.Parse})
}

// closeOtherSessionsStatement closes the statement with the given name on conn, in case another session
// left one there, so that this session cannot use it. It does not close the session's own unnamed
// statement if that was too long to store.
func (s *session) closeOtherSessionsStatement(conn *backend.Conn, name []byte) {
	switch {
	case len(name) == 0 && !s.statements.UnnamedTooLong && !s.cycle.hasPendingLongParse() && s.expectedUnnamedStatementID() != 0:
		s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, "")
		s.cycle.trackInternalMessage(step{typ: wire.Close, targetType: 'S', setsUnnamed: true})
	case conn.Statements.Own == nil && bytes.HasPrefix(name, []byte(prepared.Prefix)):
		if id, err := strconv.ParseUint(string(name[len(prepared.Prefix):]), 10, 64); err == nil {
			closing := step{typ: wire.Close, targetType: 'S'}
			if conn.Statements.Has(id) {
				conn.Statements.Remove(id)
				closing.stmt = &prepared.Statement{ID: id}
			}
			s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, string(name))
			s.cycle.trackInternalMessage(closing)
		}
	}
}

// hasPendingLongParse reports whether the server has yet to respond to the Parse of an unnamed
// statement that is too long for the proxy to store.
func (c *cycle) hasPendingLongParse() bool {
	for _, st := range c.steps[c.nextPending:] {
		if st.form == formLongParse && st.name == "" {
			return true
		}
	}
	return false
}

// ensurePrepared queues a Parse of stmt unless conn already has a usable copy. name is the client's
// name for the statement.
func (s *session) ensurePrepared(conn *backend.Conn, stmt *prepared.Statement, name string) {
	switch {
	case stmt.Unnamed && s.expectedUnnamedStatementID() != stmt.ID:
		s.serverOut = wire.AppendParse(s.serverOut, stmt.Name, stmt.ParseBody(conn.DatabaseOID))
		s.cycle.trackInternalMessage(step{typ: wire.Parse, stmt: stmt, setsUnnamed: true, unnamedID: stmt.ID})
		s.queueResultTypeCheck("", stmt)
	case !stmt.Unnamed && !s.isPreparedOnConn(stmt, name):
		s.queueParse(conn, step{typ: wire.Parse, action: actionConsume, stmt: stmt})
	}
	if s.mayAnalyzeWithOtherSettings(stmt) {
		conn.Statements.Reserve(stmt.ID, s.id)
	}
}

// evictOldestStatement closes conn's oldest prepared statement if conn has reached its statement
// limit.
func (s *session) evictOldestStatement(conn *backend.Conn) {
	id, ok := conn.Statements.Oldest(s.srv.options().Statements - 1)
	if !ok {
		return
	}
	conn.Statements.Remove(id)
	s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, prepared.NameOf(id))
	s.cycle.trackInternalMessage(step{typ: wire.Close, targetType: 'S', stmt: &prepared.Statement{ID: id}})
}

// revertSkippedMessage is called for a message that the server did not execute. It reverts that message's
// changes to the proxy's record of the connection's prepared statements.
func (s *session) revertSkippedMessage(st *step) {
	if s.serverConn == nil {
		return
	}
	connStmts := &s.serverConn.Statements
	switch {
	case st.purpose == purposeCheckResultType && st.stmt.Unnamed:
		connStmts.Unnamed = backend.Unknown
	case st.purpose == purposeCheckResultType:
		if connStmts.Expire(st.stmt.ID); connStmts.Own != nil {
			connStmts.Unchecked[st.name] = struct{}{}
		}
	case st.nameChange == namesExposed:
		connStmts.Own = nil
	case st.nameChange == nameAdded:
		delete(connStmts.Own, st.name)
	case st.nameChange == nameRemoved:
		connStmts.Own[st.name] = struct{}{}
	case st.stmt == nil || st.form == formMalformed || st.stmt.Unnamed:
	case st.typ == wire.Parse && st.action != actionRespond && st.form != formDuplicateName:
		connStmts.Remove(st.stmt.ID)
		if st.action == actionConsume {
			delete(connStmts.Own, st.name)
		}
	case st.typ == wire.Close && st.action == actionConsume:
		connStmts.Add(st.stmt.ID)
		connStmts.Expire(st.stmt.ID) // it is no longer known when the statement was prepared, so it must be prepared again before use
	}
}

// cleanUpAfterBatch resets the per-batch state.
func (s *session) cleanUpAfterBatch() {
	s.settingsDenied = false
	s.releaseReservedConn()
	s.finishSteps()
	clear(s.cycle.steps)
	s.cycle.reset()
}

// finishSteps adds the batch's messages to the statistics, and releases the named statements for
// which the client has not received ParseComplete.
func (s *session) finishSteps() {
	s.recordQueryStats()
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		s.traffic.countParseOrBind(st)
		switch {
		case st.typ != wire.Parse || st.form == formMalformed || st.action == actionConsume || st.stmt.Unnamed || st.form == formDuplicateName:
		case !st.applied:
			s.db.statements.Release(st.stmt)
		case st.responseDiscarded:
			s.statements.Forget(st.name)
		}
	}
	s.updateExcessBytes(0)
}

// markResponsesDiscarded is called when the batch's buffered response is discarded. The statements
// that the batch has prepared then stay in the session only if a retry completes their Parse.
func (c *cycle) markResponsesDiscarded() {
	for i := range c.steps {
		c.steps[i].responseDiscarded = c.steps[i].applied
	}
}

// abandonPendingMessages stops waiting for responses to the pending messages whose index is less than end,
// and undoes their effects in reverse order.
func (s *session) abandonPendingMessages(end int) {
	for i := end - 1; i >= s.cycle.nextPending; i-- {
		s.revertSkippedMessage(&s.cycle.steps[i])
	}
	s.cycle.nextPending = end
}
