package session

import (
	"bytes"
	"strconv"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// cycle is one exchange with a server: from a batch's first message to the
// ReadyForQuery that answers its last. The struct is kept for the next one.
type cycle struct {
	steps       []step
	nextPending int // first step whose answer is due
	nextUnsent  int // first step not translated yet

	batchInfo
	internalResults
	framingState
	settingsSyncState
	retryState
	cycleOutcome
	commitTracking

	internal         bool // nothing in it is the client's
	forwardParams    bool // what the server reports of settings is passed on, though we have asked
	needsClientNames bool // what comes next names statements in SQL

	// A read of an optimistic transaction runs on the leader inside a READ ONLY block of ours. If it
	// wrote after all, the write would otherwise be committed at once.
	inReadOnlyBlock bool
}

// framingState is where the exchange is in the messages of both sides.
type framingState struct {
	awaitingSync      bool // the client's Sync is still to come
	endsWithProxySync bool // the client has stopped at a Flush: we send the Sync
	input             inputMode
	copyAbortType     byte // what the client has sent behind a copy instead of its data
	clientBytesLeft   int  // bytes of a client's message still to be carried to the server
	serverBytesLeft   int  // bytes of a server's message still to be passed to the client

	longQuery *route.LongText // of the Query that is being carried
}

// inputMode is how the server treats the client's next messages.
type inputMode uint8

const (
	inputNormal inputMode = iota
	inputCopy             // copy-in mode: the messages are the data of a COPY
	inputSkip             // after an error, the server ignores every message before the next Sync
)

// settingsSyncState is how the connection is brought in line with the session.
type settingsSyncState struct {
	previousSettings map[string]string // what was set on it before
	resetsConn       bool              // the connection is reset first
	syncInClientTxn  bool              // that happens in the transaction of the client's statement
}

// retryState is whether the cycle may be run again, and has to be.
type retryState struct {
	responseHeld  bool   // nothing has gone to the client: it may
	retryable     bool   // the answer is held for more than what brings the connection in line
	retrySQLState string // SQLSTATE of a follower's refusal: run again on the leader
}

// cycleOutcome is what has become of the cycle so far.
type cycleOutcome struct {
	sentToServer    bool        // bytes went to the server
	stmtCompleted   bool        // a statement of the client's was executed to its end
	failed          bool        // an error went to the client
	paramReported   bool        // the server has reported a parameter to the client
	mustDiscardConn bool        // the connection is not what it is believed to be: destroy it
	readyStatus     byte        // ReadyForQuery's status, once it came
	readyForwarded  bool        // ... and it has been passed on already
	internalStatus  byte        // the status after the last query of ours
	fatalErr        *wire.Error // the server's last words
	block           blockState
	commit          commitState
}

// failedWithoutEffect reports whether the batch has failed before any of its statements was executed to its
// end: what those leave may outlast the failure.
func (o *cycleOutcome) failedWithoutEffect() bool { return o.failed && !o.stmtCompleted }

// commitTracking is how the position of what was written is learnt.
type commitTracking struct {
	mayCommit          bool             // once idle, it is needed
	writeSentAt        topology.Instant // before what writes was sent
	lsnQueued          bool             // it is asked for behind the batch
	snapshotPrefetched bool             // which transactions are over is asked last, and the client needs not wait for that
}

// batchInfo is what is known of a batch before it is sent. It stays when the batch is run again.
type batchInfo struct {
	class             route.Class // of the batch and all that followed in the cycle
	batchLen          int         // bytes at the front of the client's buffer that are the batch
	hasBind           bool        // a statement is bound, not only prepared
	unexecutedPortals int         // portals that were bound and not executed
	hasExecute        bool        // and executed

	parsedAt uint64 // the backend.Tick of the last Parse of a named statement

	unresolved    map[string]unresolvedInfo // statements of which a catalog to come tells what they leave behind
	resolvingLoad uint64                    // the load of that catalog, if it is known
}

// internalResults are what the server has said to questions of ours.
type internalResults struct {
	resultValue      []byte
	snapshot         topology.Snapshot
	settingsRow      []byte // of the question about settings
	resultType       string // the result type, of our Describe
	paramDescription string // and the parameters
	errorResponse    []byte // the error that messages of ours were answered
}

// reset readies the cycle for the next batch.
func (c *cycle) reset() {
	*c = cycle{steps: c.steps[:0]}
}

// initialStepCap is room for a usual batch: the messages of the extended protocol and questions
// of ours. maxPooledStepCap is what is kept for another batch.
const (
	initialStepCap    = 9 // and so 1 KB, with what the allocator puts in front
	maxPooledStepCap  = 64
	maxFreeStepSlices = 64 // of those that a loop keeps
)

// getStepSlice returns room for the steps of a cycle.
func (ls *loopState) getStepSlice() []step {
	last := len(ls.freeStepSlices) - 1
	if last < 0 {
		return make([]step, 0, initialStepCap)
	}
	steps := ls.freeStepSlices[last]
	ls.freeStepSlices = ls.freeStepSlices[:last]
	return steps
}

// putStepSlice takes it back. Like endCycle it clears what was used: that points to statements.
func (ls *loopState) putStepSlice(steps []step) {
	if n := cap(steps); n >= initialStepCap && n <= maxPooledStepCap && len(ls.freeStepSlices) < cap(ls.freeStepSlices) {
		clear(steps)
		ls.freeStepSlices = append(ls.freeStepSlices, steps[:0])
	}
}

// releaseBuffers lets go of memory that an idle session should not hold.
func (c *cycle) releaseBuffers(ls *loopState) {
	ls.putStepSlice(c.steps)
	c.steps, c.unresolved = nil, nil
}

// resetForRetry readies the cycle for the same batch on another connection.
func (c *cycle) resetForRetry() {
	kept := c.steps[:0]
	for _, st := range c.steps {
		if st.action != actionConsume && st.size > 0 {
			st.action, st.setsUnnamed, st.suspended = actionForward, false, false
			kept = append(kept, st)
		}
	}
	*c = cycle{steps: kept, batchInfo: c.batchInfo}
}

// pendingStep returns the step that the server's next message belongs to, nil if none.
func (c *cycle) pendingStep() *step {
	if c.nextPending < len(c.steps) {
		return &c.steps[c.nextPending]
	}
	return nil
}

// clientStepsDone reports whether nothing is due any more that counts for the client.
func (c *cycle) clientStepsDone() bool {
	return c.nextPending == len(c.steps) || c.snapshotPrefetched && c.nextPending == len(c.steps)-1
}

// addInternalStep appends a step of our own that the client does not hear of.
func (c *cycle) addInternalStep(st step) {
	st.action, st.setsUnnamed = actionConsume, st.setsUnnamed || st.typ == wire.Query
	c.steps = append(c.steps, st)
}

// queueSteps translates the gathered steps to the messages that go to conn, which
// it appends to s.up. What of a statement is prepared where is settled here: a
// statement is prepared first unless conn has a copy that the session may use
// (resolution.go). front is queries of our own that go first.
func (s *session) queueSteps(conn *backend.Conn, preQueries []string) {
	c := &s.cycle
	needsSentinel := s.batchMayDeallocate() && s.txnStatus != wire.Failed && c.input != inputSkip
	if s.pendingSettings == nil && len(preQueries) == 0 && !c.needsClientNames && !needsSentinel && s.tryPassThrough(conn) {
		first, last := &c.steps[c.nextUnsent], &c.steps[len(c.steps)-1]
		s.serverOut = append(s.serverOut, s.clientIn.Bytes()[first.off:last.off+last.size]...)
		c.nextUnsent = len(c.steps)
		return
	}
	s.queueTranslatedSteps(conn, preQueries, needsSentinel)
}

// tryPassThrough reports whether the gathered steps may go to conn as they lie in the client's buffer, in
// one piece, and notes what they do to its unnamed slot. So it is as long as they name no statement.
func (s *session) tryPassThrough(conn *backend.Conn) bool {
	steps := s.cycle.steps[s.cycle.nextUnsent:]
	if len(steps) == 0 || conn.Statements.Own != nil {
		return false
	}
	unnamedID, next := s.expectedUnnamedID(), steps[0].off
	for i := range steps {
		st := &steps[i]
		if st.off != next || st.form == formMalformed || st.form == formLongParse || st.errorOverride != nil {
			return false
		}
		next += st.size
		switch st.typ {
		case wire.Query:
			st.setsUnnamed, unnamedID = true, 0 // it ends the unnamed statement (exec_simple_query in tcop/postgres.c)
		case wire.Parse:
			if !st.stmt.unnamed {
				return false
			}
			st.setsUnnamed, st.unnamedID, unnamedID = true, st.stmt.id, st.stmt.id
		case wire.Bind:
			if st.stmt == nil || st.stmt.id != unnamedID {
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

// queueTranslatedSteps is splice for steps that have to be translated, or have something in front.
func (s *session) queueTranslatedSteps(conn *backend.Conn, preQueries []string, needsSentinel bool) {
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
		s.queueClientNames(func() {})
	}
	if needsSentinel {
		s.prepareSentinel(conn)
	}
	for i := range unsent {
		s.translateStep(conn, unsent[i])
	}
	c.nextUnsent = len(c.steps)
}

// expectedUnnamedID returns what the connection's unnamed slot will hold when all that was sent has
// been carried out. It is read off the steps that are due, so that what the server skips after an
// error changes nothing.
func (s *session) expectedUnnamedID() uint64 {
	c := &s.cycle
	for i := len(c.steps) - 1; i >= c.nextPending; i-- {
		if st := &c.steps[i]; st.setsUnnamed {
			return st.unnamedID
		}
	}
	return s.serverConn.Statements.Unnamed
}

// translateStep sends one of the client's messages on.
func (s *session) translateStep(conn *backend.Conn, st step) {
	msg := s.clientIn.Bytes()[st.off : st.off+st.size]
	connStmts := &conn.Statements
	switch {
	case st.form == formMalformed:
		s.serverOut = append(s.serverOut, msg...)
	case connStmts.Own != nil:
		s.translateWithClientNames(conn, &st, msg)
	case st.typ == wire.Parse && st.stmt.unnamed:
		s.serverOut = append(s.serverOut, msg...)
		st.setsUnnamed, st.unnamedID = true, st.stmt.id
	case st.typ == wire.Parse && st.form == formDuplicateName:
		_, body, _ := wire.CString(wire.Body(msg)) // it is analysed before its name is found to be taken (exec_parse_message)
		if s.txnStatus == wire.Failed {
			s.queueDuplicateParse(&st, body)
			break
		}
		s.ensurePrepared(conn, st.stmt, st.name)
		s.serverOut = wire.AppendParse(s.serverOut, st.stmt.name, body)
	case st.typ == wire.Parse:
		s.queueParse(conn, st)
		return
	case st.errorOverride != nil:
		s.queueFailingMessage(&st, msg)
	case st.typ == wire.Bind && st.stmt != nil:
		if c := &s.cycle.class; c.Temporary && c.Multi { // an earlier statement of the batch may have hidden a name
			connStmts.Expire(st.stmt.id)
		}
		s.ensurePrepared(conn, st.stmt, st.name)
		if st.stmt.unnamed {
			s.serverOut = append(s.serverOut, msg...)
			break
		}
		portal, rest, _ := wire.CString(wire.Body(msg))
		_, rest, _ = wire.CString(rest)
		s.serverOut = append(wire.AppendBindHead(s.serverOut, portal, st.stmt.name, len(rest)), rest...)
	case st.typ == wire.Describe && st.stmt != nil && s.txnStatus == wire.Failed && !s.isPreparedOnConn(st.stmt, st.name) && st.stmt.paramDescription.Load() != nil:
		st.action = actionRespond // the server would, and cannot prepare it now (exec_describe_statement_message)
	case st.typ == wire.Describe && st.stmt != nil:
		s.ensurePrepared(conn, st.stmt, st.name)
		s.serverOut = wire.AppendTarget(s.serverOut, wire.Describe, st.stmt.name)
	case st.typ == wire.Close && st.targetType == 'S':
		st.action = actionRespond
	case st.typ == wire.Bind || st.typ == wire.Describe && st.targetType == 'S':
		s.closeForeignStatement(conn, []byte(st.name))
		s.serverOut = append(s.serverOut, msg...)
	default:
		s.serverOut = append(s.serverOut, msg...)
	}
	st.setsUnnamed = st.setsUnnamed || st.typ == wire.Query // which ends the unnamed statement (exec_simple_query in tcop/postgres.c)
	s.cycle.steps = append(s.cycle.steps, st)
}

// scratchStatement is what takes a name in a failed transaction.
var scratchStatement = &statement{name: statementPrefix + "taken"}

// queueDuplicateParse has the server answer a Parse of a name that is taken in a failed
// transaction: what has taken the name may not be there, and cannot be prepared. If
// the text can, because it ends the transaction, it takes the name itself.
func (s *session) queueDuplicateParse(st *step, body []byte) {
	s.queueScratchParse(body)
	s.serverOut = wire.AppendParse(s.serverOut, scratchStatement.name, body)
	st.stmt = scratchStatement
}

// queueScratchParse has the server parse a statement that will not be run.
func (s *session) queueScratchParse(body []byte) {
	s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, scratchStatement.name)
	s.cycle.addInternalStep(step{typ: wire.Close, targetType: 'S'})
	s.serverOut = wire.AppendParse(s.serverOut, scratchStatement.name, body)
	s.cycle.addInternalStep(step{typ: wire.Parse})
}

// closeForeignStatement sees to it that a statement which the session does not know is not found
// among those that others have left on conn. What it prepared itself, and was
// too long to be remembered, is on the connection it keeps.
func (s *session) closeForeignStatement(conn *backend.Conn, name []byte) {
	switch {
	case len(name) == 0 && !s.unnamedTooLong && !s.cycle.hasPendingLongParse() && s.expectedUnnamedID() != 0:
		s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, "")
		s.cycle.addInternalStep(step{typ: wire.Close, targetType: 'S', setsUnnamed: true})
	case conn.Statements.Own == nil && bytes.HasPrefix(name, []byte(statementPrefix)):
		if id, err := strconv.ParseUint(string(name[len(statementPrefix):]), 10, 64); err == nil {
			closing := step{typ: wire.Close, targetType: 'S'}
			if conn.Statements.Has(id) {
				conn.Statements.Remove(id)
				closing.stmt = &statement{id: id}
			}
			s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, string(name))
			s.cycle.addInternalStep(closing)
		}
	}
}

// hasPendingLongParse reports whether a Parse of the unnamed statement that is too long
// to be remembered is on its way.
func (c *cycle) hasPendingLongParse() bool {
	for _, st := range c.steps[c.nextPending:] {
		if st.form == formLongParse && st.name == "" {
			return true
		}
	}
	return false
}

// ensurePrepared makes conn know a statement, which the client calls name, in front of the message that uses it.
func (s *session) ensurePrepared(conn *backend.Conn, stmt *statement, name string) {
	switch {
	case stmt.unnamed && s.expectedUnnamedID() != stmt.id:
		s.serverOut = wire.AppendParse(s.serverOut, stmt.name, stmt.body)
		s.cycle.addInternalStep(step{typ: wire.Parse, stmt: stmt, setsUnnamed: true, unnamedID: stmt.id})
	case !stmt.unnamed && !s.isPreparedOnConn(stmt, name):
		s.queueParse(conn, step{typ: wire.Parse, action: actionConsume, stmt: stmt})
	}
}

// evictOldestStatement makes room for one more statement on conn.
func (s *session) evictOldestStatement(conn *backend.Conn) {
	id, ok := conn.Statements.Oldest(s.srv.options().Statements - 1)
	if !ok {
		return
	}
	conn.Statements.Remove(id)
	s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, statementName(id))
	s.cycle.addInternalStep(step{typ: wire.Close, targetType: 'S', stmt: &statement{id: id}})
}

func statementName(id uint64) string { return statementPrefix + itoa(int(id)) }

// undoStep takes back what a step that was never carried out was going to change.
func (s *session) undoStep(st *step) {
	if s.serverConn == nil {
		return
	}
	connStmts := &s.serverConn.Statements
	switch {
	case st.nameChange == namesExposed:
		connStmts.Own = nil
	case st.nameChange == nameAdded:
		delete(connStmts.Own, st.name)
	case st.nameChange == nameRemoved:
		connStmts.Own[st.name] = struct{}{}
	case st.stmt == nil || st.form == formMalformed || st.stmt.unnamed:
	case st.typ == wire.Parse && st.action != actionRespond && st.form != formDuplicateName:
		connStmts.Remove(st.stmt.id)
		if st.action == actionConsume {
			delete(connStmts.Own, st.name)
		}
	case st.typ == wire.Close && st.action == actionConsume:
		connStmts.Add(st.stmt.id)
		connStmts.Expire(st.stmt.id) // when it was prepared is not known any more
	}
}

// endCycle gives back the references of statements that were not prepared after all.
func (s *session) endCycle() {
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		s.traffic.recordStep(st)
		if st.typ == wire.Parse && st.form != formMalformed && st.action != actionConsume && !st.stmt.unnamed && st.form != formDuplicateName && !st.applied {
			s.db.statements.release(st.stmt)
		}
	}
	clear(s.cycle.steps)
	s.cycle.reset()
}

// forgetUnreportedParses forgets the statements of which the client will not hear that they were
// prepared: the answer was kept back and is dropped.
func (s *session) forgetUnreportedParses() {
	for i := range s.cycle.steps {
		if st := &s.cycle.steps[i]; st.typ == wire.Parse && st.applied && st.name != "" {
			s.forgetStatement(st.name)
		}
	}
}

// abandonSteps undoes all steps that are due, up to the one before end, last first.
func (s *session) abandonSteps(end int) {
	for i := end - 1; i >= s.cycle.nextPending; i-- {
		s.undoStep(&s.cycle.steps[i])
	}
	s.cycle.nextPending = end
}
