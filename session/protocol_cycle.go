package session

import (
	"bytes"
	"strconv"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/held"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// cycle is what the session knows about one run of a batch, around its exchange with the server. The struct is reused for the
// next batch.
type cycle struct {
	exchange.Exchange

	batchInfo
	settingsSyncState
	retryState
	cycleOutcome
	commitTracking

	forwardedBytes int             // bytes of a long batch that were forwarded since dropCompletedSteps
	longQuery      *route.LongText // scans the long Query that is being streamed, if any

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
	stmtCompleted       bool        // a client statement ran to completion
	failed              bool        // an error was forwarded to the client
	paramReported       bool        // the server sent a ParameterStatus for the client
	readyForwarded      bool        // the ReadyForQuery for the client's batch has already been forwarded to the client
	fatalErr            *wire.Error // the FATAL error that the server sent, if any
	textRejected        bool        // the error of the failed message may mean that the statement is not valid SQL
	failedAfterSnapshot bool        // see txn.FollowsSnapshot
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
	hasBind           bool        // the batch has a Bind, Query or FunctionCall
	unexecutedPortals int         // number of Bind messages minus number of Execute messages
	hasExecute        bool        // the batch has an Execute, Query or FunctionCall

	removedDatabases []string               // the databases that the batch may drop or rename
	signal           *cancelOrTerminateCall // the batch's pg_cancel_backend or pg_terminate_backend call, if the proxy must deliver it; otherwise nil

	parsedAt uint64            // logical time (backend.Tick) of the last Parse of a named statement
	blocked  route.Fingerprint // fingerprint of the batch's first statement that an administrator has blocked, if any

	// statements whose effects are unknown until the catalog is reloaded, keyed by SQL text
	unresolved      map[string]held.Statement
	resolvingLoad   uint64 // sequence number of the catalog load that is needed to classify the batch's statements, if known
	resolvedNextval bool   // a statement that is not in unresolved may call nextval
}

// reset clears the state for the next batch, but keeps the capacity of the steps slice.
func (c *cycle) reset() {
	*c = cycle{Exchange: c.Next()}
}

// resetForRetry prepares to run the same batch on another connection.
func (c *cycle) resetForRetry() { *c = cycle{Exchange: c.Retry(), batchInfo: c.batchInfo} }

// replace makes next the current cycle, and returns the previous one. The output for the server stays.
func (c *cycle) replace(next cycle) (previous cycle) {
	previous, next.Out = *c, c.Out
	*c = next
	return previous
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
	ls.returnStepSliceToFreeList(c.Steps)
	c.Steps, c.unresolved = nil, nil
}

// allClientResponsesReceived reports whether the server has responded to all messages of the batch, except
// possibly a final snapshot query that the client need not wait for.
func (c *cycle) allClientResponsesReceived() bool {
	return !c.HasPending() || c.snapshotPrefetched && len(c.Pending()) == 1
}

// queueUnsentMessages appends the batch's unsent messages to the output for conn, after the internal queries
// in preQueries. It replaces the client's statement names with those used on the server, and adds a
// Parse for each statement that must first be prepared on conn.
func (s *session) queueUnsentMessages(conn *backend.Conn, preQueries []string) {
	c := &s.cycle
	if (s.held.OnLeader || s.txn.IsOnServer()) && s.srv.options().SyncCommits {
		s.scanForSuppressedWarnings()
	}
	needsSentinel := s.batchMayDeallocate() && s.txn.ServerStatus() != wire.Failed && !c.IsSkipping()
	if s.pendingSettings == nil && len(preQueries) == 0 && !c.needsClientNames && !needsSentinel && !s.needsReadOnlyGuard() &&
		c.ForwardUnchanged(s.front.In.Bytes(), &conn.Statements) {
		return
	}
	s.rewriteAndQueueMessages(conn, preQueries, needsSentinel)
}

// rewriteAndQueueMessages queues the batch's unsent messages for conn one by one. It is the slow path,
// used if messages must be rewritten or the proxy must insert its own messages before them.
func (s *session) rewriteAndQueueMessages(conn *backend.Conn, preQueries []string, detectDeallocate bool) {
	c := &s.cycle
	var buf [8]step
	unsent := c.TakeUnsent(buf[:0])
	if s.pendingSettings != nil {
		s.queuePendingSettings(len(unsent) > 0 && unsent[0].Type == wire.Query)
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
		s.queueReadOnlyGuard(unsent[0].Type)
	}
	var temp tempCreation
	for i := range unsent {
		if c.class.Temporary && c.class.Multi {
			s.expireIfShadowed(conn, &unsent[i], &temp)
		}
		s.rewriteAndQueueMessage(conn, unsent[i])
		if unsent[i].FollowsSet {
			s.queueParseSettingsQuery(unsent[i].Stmt)
		}
	}
	c.MarkQueued()
}

// rewriteAndQueueMessage queues one client message for conn. It replaces the client's statement name with
// the name that the statement has on the servers, and prepares the statement first if necessary.
func (s *session) rewriteAndQueueMessage(conn *backend.Conn, st step) {
	msg := s.front.In.Bytes()[st.Off : st.Off+st.Size]
	connStmts := &conn.Statements
	switch {
	case st.Form == exchange.FormMalformed:
		s.cycle.Out = append(s.cycle.Out, msg...)
	case st.Form == exchange.FormBlocked:
		s.queueFailureForBlockedStatement(&st, msg)
	case connStmts.Own != nil:
		if s.queueMessageWithClientStatementName(conn, &st, msg); st.Type == wire.Parse && !st.Stmt.Unnamed {
			s.cycle.Track(st)
			s.queueDescribe(st.Name, st)
			return
		}
	case st.Type == wire.Parse && st.Stmt.Unnamed:
		s.cycle.Out = append(s.cycle.Out, msg...)
		st.SetsUnnamed, st.UnnamedID = true, st.Stmt.ID
	case st.Type == wire.Parse && st.Form == exchange.FormDuplicateName:
		_, body, _ := wire.CString(wire.Body(msg)) // the server analyzes the text before it checks the name (exec_parse_message)
		if s.txn.ServerStatus() == wire.Failed {
			s.queueDuplicateParse(&st, body)
			break
		}
		s.ensurePrepared(conn, st.Stmt, st.Name)
		s.cycle.Out = wire.AppendParse(s.cycle.Out, st.Stmt.Name, body)
	case st.Type == wire.Parse:
		s.queueParse(conn, st)
		return
	case st.Type == wire.Bind && st.Stmt != nil:
		s.ensurePrepared(conn, st.Stmt, st.Name)
		if st.Stmt.Unnamed {
			s.cycle.Out = append(s.cycle.Out, msg...)
			break
		}
		portal, rest, _ := wire.CString(wire.Body(msg))
		_, rest, _ = wire.CString(rest)
		s.cycle.Out = append(wire.AppendBindHead(s.cycle.Out, portal, st.Stmt.Name, len(rest)), rest...)
	case st.Type == wire.Describe && st.Stmt != nil && s.txn.ServerStatus() == wire.Failed && !s.isPreparedOnConn(st.Stmt, st.Name) && st.Stmt.ParamDescription() != nil:
		// In a failed transaction the server describes a statement that returns no rows
		// (exec_describe_statement_message), but cannot prepare it. So the proxy responds.
		st.Action = exchange.ActionRespond
	case st.Type == wire.Describe && st.Stmt != nil:
		s.ensurePrepared(conn, st.Stmt, st.Name)
		s.cycle.Out = wire.AppendTarget(s.cycle.Out, wire.Describe, st.Stmt.Name)
	// A statement that the proxy has not stored exists on the pinned connection under the client's name.
	case st.Type == wire.Close && st.TargetType == 'S' && (st.Stmt != nil || st.Name == "" || (s.held.Pins|s.cycle.class.Pin)&route.PinUnread == 0):
		st.Action = exchange.ActionRespond
	case st.Type == wire.Bind || st.Type == wire.Describe && st.TargetType == 'S':
		s.closeOtherSessionsStatement(conn, []byte(st.Name))
		s.cycle.Out = append(s.cycle.Out, msg...)
	default:
		s.cycle.Out = append(s.cycle.Out, msg...)
	}
	s.cycle.Track(st)
}

// queueDuplicateParse handles a Parse, in a failed transaction, of a name that is already in use.
// It makes the server produce the right error. The connection may lack the existing statement,
// which cannot be prepared now, so the new text is parsed twice under a throwaway name. If the text
// is a command that ends the transaction, the second Parse fails as a duplicate; otherwise the
// first one fails.
func (s *session) queueDuplicateParse(st *step, body []byte) {
	s.cycle.ParseAsScratch(body)
	s.cycle.Out = wire.AppendParse(s.cycle.Out, prepared.Scratch.Name, body)
	st.Stmt = prepared.Scratch
}

// closeOtherSessionsStatement closes the statement with the given name on conn, in case another session
// left one there, so that this session cannot use it. It does not close the session's own unnamed
// statement if that was too long to store.
func (s *session) closeOtherSessionsStatement(conn *backend.Conn, name []byte) {
	switch {
	case len(name) == 0 && !s.statements.UnnamedTooLong && !s.cycle.HasPendingLongParse() && s.cycle.UnnamedID(&conn.Statements) != 0:
		s.cycle.CloseStatement("", step{SetsUnnamed: true})
	case conn.Statements.Own == nil && bytes.HasPrefix(name, []byte(prepared.Prefix)):
		if id, err := strconv.ParseUint(string(name[len(prepared.Prefix):]), 10, 64); err == nil {
			var closing step
			if conn.Statements.Has(id) {
				conn.Statements.Remove(id)
				closing.Stmt = &prepared.Statement{ID: id}
			}
			s.cycle.CloseStatement(string(name), closing)
		}
	}
}

// ensurePrepared queues a Parse of stmt unless conn already has a usable copy. name is the client's
// name for the statement.
func (s *session) ensurePrepared(conn *backend.Conn, stmt *prepared.Statement, name string) {
	switch {
	case stmt.Unnamed && s.cycle.UnnamedID(&conn.Statements) != stmt.ID:
		s.cycle.Parse(stmt.Name, stmt.ParseBody(conn.DatabaseOID), step{Stmt: stmt, SetsUnnamed: true, UnnamedID: stmt.ID})
		s.queueResultTypeCheck("", stmt)
	case !stmt.Unnamed && !s.isPreparedOnConn(stmt, name):
		s.queueParse(conn, step{Type: wire.Parse, Action: exchange.ActionConsume, Stmt: stmt})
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
	s.cycle.CloseStatement(prepared.NameOf(id), step{Stmt: &prepared.Statement{ID: id}})
}

// cleanUpAfterBatch resets the per-batch state.
func (s *session) cleanUpAfterBatch() {
	s.settingsDenied = false
	s.releaseReservedConn()
	s.finishSteps()
	clear(s.cycle.Steps)
	s.cycle.reset()
}

// finishSteps adds the batch's messages to the statistics, and releases the named statements for
// which the client has not received ParseComplete.
func (s *session) finishSteps() {
	s.recordQueryStats()
	for i := range s.cycle.Steps {
		st := &s.cycle.Steps[i]
		countParseOrBind(s.traffic, st)
		switch {
		case st.Type != wire.Parse || st.Form == exchange.FormMalformed || st.Action == exchange.ActionConsume || st.Stmt.Unnamed || st.Form == exchange.FormDuplicateName:
		case !st.Applied:
			s.statements.Registry().Release(st.Stmt)
		case st.ResponseDiscarded:
			s.statements.Forget(st.Name)
		}
	}
	s.statements.CountIncoming(0)
}

// step is the name of exchange.Step in this package.
type step = exchange.Step

// stepBody returns the body of a client's message, which must still be in the client's input buffer.
func (s *session) stepBody(st *step) []byte {
	return wire.Body(s.front.In.Bytes()[st.Off : st.Off+st.Size])
}

// abandonPendingMessages stops waiting for responses.
func (s *session) abandonPendingMessages() {
	if s.held.Conn == nil {
		s.cycle.Abandon(nil)
	} else {
		s.cycle.Abandon(&s.held.Conn.Statements)
	}
}
