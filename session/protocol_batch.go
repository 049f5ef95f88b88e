package session

import (
	"bytes"
	"encoding/binary"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A batch is what a client sends before it waits for an answer: a Query, or the extended
// protocol's messages up to a Sync. Each message becomes a step. What a statement is
// (route.Classify) is kept with a prepared statement, so that to execute it again costs nothing.
// A batch that is not complete when it is sent on, because of a Flush or because it is too long
// to hold, goes to the leader.

const (
	// BufferSize is the size of the engine's buffers that sessions expect.
	BufferSize = 16 << 10
	// maxHeldBytes is how much of a batch or of an answer is kept back at most, so
	// that it can be sent again, elsewhere.
	maxHeldBytes = 256 << 10
	// maxQueryLen is the longest statement text that is read to the end before it
	// is sent on. A longer one goes to the leader unread.
	maxQueryLen = 4 << 20
	// maxParseLen is maxQueryLen for a Parse. It is larger because a statement that is not kept pins
	// its session to the one connection that has it.
	maxParseLen = 32 << 20
)

// batch is what is sent to a server in one go: a Query, a FunctionCall, or the
// extended protocol's messages up to a Sync.
type batch struct {
	size           int              // bytes at the front of the client's buffer
	class          route.Class      // of all its statements together
	numStatements  int              // statements looked at
	soleStmt       *statement       // that all of these are, if they are one that is prepared
	needsServer    bool             // a server has something to do
	complete       bool             // ends in what the server answers with ReadyForQuery
	mixesProtocols bool             // an error in front of the Query at its end leaves it open
	endsWithFlush  bool             // ends in a Flush, or in front of what may be a copy's data
	leadingBegin   bool             // is only a BEGIN at the start of what the client has sent (control.go)
	numReads       uint64           // statements that it runs which are reads
	lastKind       route.Kind       // of the statement that was merged last
	shownVariables []string         // variables of ours that SHOW asks for: their values have to be in place
	hints          []*variable.Hint // of its statements
	hasUnhinted    bool             // one of them has none
	setsPolicy     bool             // its policy is that of its transaction from then on
}

// readBatch reads until a whole batch is in the buffer, or as much of one as is
// looked at before it is sent on. It appends the batch's steps to the cycle.
func (s *session) readBatch() (batch, error) {
	b := batch{}
	for {
		if s.clientBytesToSkip > 0 {
			if s.clientIn.Len() == 0 {
				if err := s.readClient(); err != nil {
					return b, err
				}
			}
			s.discardSkippedInput()
			continue
		}
		data := s.clientIn.Bytes()[b.size:]
		typ, size, ok, err := s.parseClientHeader(data)
		if (err != nil || ok && isCopyMessage(typ)) && b.size > 0 { // a copy that the batch begins may want it, and an error ends all
			b.endsWithFlush = true
			return b, nil
		}
		if err != nil {
			return b, err
		}
		if ok && isCopyMessage(typ) {
			s.clientBytesToSkip = size
			continue
		}
		if ok && (typ == wire.Parse || typ == wire.Bind) && s.endsWithBegin(&b) {
			return b, nil
		}
		if ok && size <= len(data) {
			if typ == wire.Flush && size == wire.HeaderLen {
				b.size += size
				b.endsWithFlush = true
				return b, nil
			}
			if err := s.addMessage(&b, typ, data[:size]); err != nil {
				return b, err
			}
			if b.complete {
				return b, nil
			}
			continue
		}
		if b.size > 0 && b.size >= maxHeldBytes || ok && size > maxBufferedLen(typ) || b.needsServer && s.clientStalled() {
			return b, nil
		}
		if err := s.growAndReadClient(b.size + max(size, wire.HeaderLen)); err != nil {
			return b, err
		}
		s.cancelled = false // it came before there was anything to cancel
	}
}

// partialBatchTimeout is how long the rest of a batch is waited for before its beginning is
// sent on. It is longer than a network takes for the next packet.
const partialBatchTimeout = 250 * time.Millisecond

// clientStalled reports whether the client has stopped in the middle of a batch. It may
// wait for an error: a server tells of one at once, and not with the Sync.
func (s *session) clientStalled() bool {
	if s.client.Readable() {
		return false
	}
	end := time.Now().Add(partialBatchTimeout)
	for {
		switch cause := s.task.Wait(end, reactor.Interest{Conn: s.client}); {
		case cause&(reactor.Ready|reactor.Closed) != 0:
			return false
		case cause&reactor.Deadline != 0:
			return true
		}
	}
}

// maxBufferedLen is how long a message may be to be read whole before it is sent on.
func maxBufferedLen(typ byte) int {
	switch typ {
	case wire.Query:
		return maxQueryLen
	case wire.Parse:
		return maxParseLen
	}
	return maxHeldBytes
}

// growAndReadClient reads more from the client, making room for need bytes.
func (s *session) growAndReadClient(need int) error {
	if s.clientIn.Attached() && need > s.clientIn.Cap() {
		s.releaseBuffer(s.clientIn.Swap(make([]byte, roundUpBufferSize(need))))
	}
	if s.clientIn.Attached() && len(s.clientIn.Space()) == 0 {
		s.releaseBuffer(s.clientIn.Swap(make([]byte, 2*s.clientIn.Cap())))
	}
	return s.readClient()
}

// roundUpBufferSize returns the next power of two, at least twice BufferSize.
func roundUpBufferSize(n int) int {
	size := 2 * BufferSize
	for size < n {
		size *= 2
	}
	return size
}

// releaseBuffer returns memory to the loop if it was borrowed there; larger memory
// is left to the garbage collector.
func (s *session) releaseBuffer(mem []byte) {
	if cap(mem) == BufferSize {
		s.loop.Return(mem)
	}
}

// addMessage takes one whole message into the batch. A message that belongs to no
// request is dropped or refused as PostgresMain (tcop/postgres.c) does.
func (s *session) addMessage(b *batch, typ byte, msg []byte) error {
	st := step{typ: typ, off: b.size, size: len(msg)}
	b.size += len(msg)
	switch typ {
	case wire.Query, wire.FunctionCall:
		b.mixesProtocols = len(s.cycle.steps) > s.cycle.nextPending
	}
	switch typ {
	case wire.Query:
		if text, _, ok := wire.CString(wire.Body(msg)); ok {
			if s.rewriteExplainOption(text) {
				st.purpose = purposeExplain
			}
			b.mergeClass(s.classifyText(text))
			b.countRead()
			b.addHint(variable.ParseHint(text))
		} else {
			b.mergeClass(malformedClass)
		}
		if (s.unnamed != nil || s.unnamedTooLong || b.mixesProtocols) && !s.isWellFormedQuery(wire.Body(msg)) { // it matters to an unnamed statement
			st.form = formMaybeUnreadable
		}
		b.needsServer, b.complete = true, true
		s.cycle.hasBind, s.cycle.hasExecute = true, true
	case wire.FunctionCall:
		b.mergeClass(classifyFunctionCall(wire.Body(msg)))
		b.needsServer, b.complete = true, true
		s.cycle.hasBind, s.cycle.hasExecute = true, true
	case wire.Sync:
		b.complete = true
		b.needsServer = b.needsServer || len(msg) != wire.HeaderLen
	case wire.Flush: // with a body, which it must not have
		return s.addMalformed(b, st)
	case wire.Parse:
		return s.addParse(b, st, msg)
	case wire.Bind:
		return s.addBind(b, st, msg)
	case wire.Describe, wire.Close:
		return s.addDescribeOrClose(b, st, msg)
	case wire.Execute:
		b.needsServer, s.cycle.hasExecute = true, true
		s.cycle.unexecutedPortals--
		if s.unexecutedBinds != nil {
			b.mergeClass(s.unexecutedBinds.class)
		}
		if s.explainPortals != nil && s.executesExplainPortal(msg) {
			st.purpose = purposeExplain
		}
	case wire.CopyData, wire.CopyDone, wire.CopyFail:
		return nil // the rest of a copy that has failed
	case wire.Terminate:
		return errSessionEnded
	}
	s.cycle.steps = append(s.cycle.steps, st)
	return nil
}

// addParse looks up or makes the statement that a Parse is about.
func (s *session) addParse(b *batch, st step, msg []byte) error {
	name, body, ok := wire.CString(wire.Body(msg))
	if !ok {
		return s.addMalformed(b, st)
	}
	mark := ""
	text, _, ok := wire.CString(body)
	if ok && s.rewriteExplainOption(text) {
		mark = explainMark
	}
	if len(name) == 0 {
		st.stmt = s.unnamedStatementFor(mark, body)
	} else {
		st.name = string(name)
		if existing := s.lookupStatement(name); existing != nil {
			st.stmt, st.form = existing, formDuplicateName
			b.mergeClass(s.classifyText(text)) // SQL may have deallocated what has taken the name
		} else {
			parseContext := s.currentParseContext()
			if changesParseContext(&b.class) || changesParseContext(&s.cycle.class) {
				parseContext = s.privateParseContext()
			}
			st.stmt = s.db.statements.acquire(parseContext+mark, s.settings, body, s.db.ChangeCount())
		}
		s.cycle.parsedAt = backend.Tick()
	}
	s.mergeStatement(b, st.stmt)
	b.needsServer = b.needsServer || st.form == formDuplicateName || s.txnLost || s.txnStatus == wire.Failed || !s.isParseAccepted(st.stmt) || !s.mustWaitForLeaderConn()
	s.cycle.steps = append(s.cycle.steps, st)
	return nil
}

func (s *session) addBind(b *batch, st step, msg []byte) error {
	portal, rest, ok := wire.CString(wire.Body(msg))
	name, _, ok2 := wire.CString(rest)
	if !ok || !ok2 {
		return s.addMalformed(b, st)
	}
	st.name = s.loopState.stmtNames.intern(name)
	st.stmt = s.lookupStatement(name)
	if st.stmt != nil {
		s.mergeStatement(b, st.stmt)
		b.countRead()
		if s.explainPortals != nil || st.stmt.isProxyExplain() {
			s.markExplainPortal(portal, st.stmt.isProxyExplain())
		}
	} else {
		b.mergeClass(route.Class{}) // the server will say that it does not exist
	}
	b.needsServer, s.cycle.hasBind = true, true
	s.cycle.unexecutedPortals++
	s.cycle.steps = append(s.cycle.steps, st)
	return nil
}

func (s *session) addDescribeOrClose(b *batch, st step, msg []byte) error {
	body := wire.Body(msg)
	if len(body) < 2 {
		return s.addMalformed(b, st)
	}
	st.targetType = body[0]
	name, rest, ok := wire.CString(body[1:])
	if !ok || len(rest) > 0 {
		return s.addMalformed(b, st)
	}
	if st.targetType == 'S' {
		st.name = string(name)
		st.stmt = s.lookupStatement(name)
		if st.typ == wire.Describe && st.stmt != nil {
			s.mergeStatement(b, st.stmt)
		}
	}
	if st.typ == wire.Describe || st.targetType != 'S' {
		b.needsServer = true
	}
	s.cycle.steps = append(s.cycle.steps, st)
	return nil
}

// classifyFunctionCall is the class of a FunctionCall: what it calls is known by number
// only, so it is a write, and unless it is a function on large objects it may
// have taken or let go of a lock, and changed settings.
func classifyFunctionCall(body []byte) route.Class {
	if len(body) >= 4 {
		switch binary.BigEndian.Uint32(body) {
		// lo_creat, lo_create, lo_open, lo_close, loread, lowrite, lo_lseek,
		// lo_tell, lo_truncate, their twins for 64 bits, and lo_unlink (pg_proc.dat)
		case 957, 715, 952, 953, 954, 955, 956, 958, 1004, 3170, 3171, 3172, 964:
			return route.Class{}
		case 2078: // set_config: which one is not looked at
			return route.Class{Pin: route.PinSetting}
		}
	}
	return route.Class{Pin: route.PinLock, Frees: route.PinLock, Sets: route.AnySetting, Nextval: true}
}

// malformedClass is the class of a message that the server will refuse.
var malformedClass = route.Class{Reason: route.ReasonUnreadable}

// addMalformed takes in a malformed message as it is: the server says what is wrong.
func (s *session) addMalformed(b *batch, st step) error {
	st.form = formMalformed
	b.mergeClass(malformedClass)
	b.needsServer = true
	s.cycle.steps = append(s.cycle.steps, st)
	return nil
}

// lookupStatement finds what a statement name stands for at this place in the stream:
// messages whose answers are still due count.
func (s *session) lookupStatement(name []byte) *statement {
	for i := len(s.cycle.steps) - 1; i >= s.cycle.nextPending; i-- {
		st := &s.cycle.steps[i]
		if st.action == actionConsume || st.form == formMalformed || st.name != string(name) {
			continue
		}
		switch {
		case st.typ == wire.Parse && st.form == formLongParse:
			return nil
		case st.typ == wire.Parse && st.form != formDuplicateName:
			return st.stmt
		case st.typ == wire.Close && st.targetType == 'S':
			return nil
		}
	}
	if len(name) == 0 {
		return s.unnamed
	}
	return s.statements[string(name)]
}

// unreadableClass is the class of a text that cannot be read: it may do and leave anything.
var unreadableClass = route.Class{
	Reason: route.ReasonUnreadable, Pin: route.PinUnread, CopyIn: true, Prepared: route.PreparedAny, Currval: true, Nextval: true,
}

// classifyText reads a statement's text. In an encoding whose characters may
// contain ASCII bytes it cannot be read, unless it has no other bytes: all such
// characters begin with one that is not ASCII.
func (s *session) classifyText(text []byte) route.Class {
	if !s.syntax.asciiSafe && bytes.ContainsFunc(text, func(r rune) bool { return r >= utf8.RuneSelf }) {
		return unreadableClass
	}
	names := s.db.CatalogOrBuiltin()
	c := route.Classify(text, s.syntax.standardStrings, names)
	s.addSessionEffects(&c, text, names)
	return c
}

func (s *session) classifyStatement(st *statement) route.Class {
	if s.syntax != defaultSyntax {
		c := s.classifyText(st.text())
		s.db.CatalogOrBuiltin().ApplyParameterTypes(&c, st.parameterTypes())
		return c
	}
	names := s.db.CatalogOrBuiltin()
	c := st.classFor(names).class
	s.addSessionEffects(&c, st.text(), names)
	return c
}

// addSessionEffects adds to the class of a text what depends on the session.
func (s *session) addSessionEffects(c *route.Class, text []byte, names *route.Catalog) {
	s.markUnknownEffects(c, text, names)
	s.mergeExecutedClasses(c)
	if c.Dynamic { // the server is asked what it has left
		c.Sets = route.Union(c.Sets, route.AnySetting)
	}
}

// markUnknownEffects says that a statement may leave in the session anything that the server
// can be asked for, if a function is called that is not known, or while nothing
// is known of the triggers and views of what it names. That is looked up meanwhile.
// names is what it was read by: a load may have ended since, and then that one tells.
func (s *session) markUnknownEffects(c *route.Class, text []byte, names *route.Catalog) {
	if c.Unseen != "" {
		s.db.LoadRelations(c)
	} else if c.Reason == route.ReasonUnknownRelation && s.pins&route.PinTemporary == 0 && s.db.Catalog() != nil {
		s.db.ReloadForRelation() // it may have been made past this proxy
	}
	if !c.Unknown() && !s.lacksRelationInfo(c) {
		return
	}
	if s.nextCatalogMayResolve(c) || s.db.CatalogOrBuiltin() != names {
		if s.cycle.unresolved == nil {
			s.cycle.unresolved = make(map[string]unresolvedInfo)
		}
		s.cycle.unresolved[string(text)] = unresolvedInfo{standardStrings: s.syntax.standardStrings, changesSchema: c.Schema, changesDefaults: c.Defaults}
	}
	c.Sets = route.Union(c.Sets, route.AnySetting)
}

// lacksRelationInfo reports whether nothing is known of the triggers and views of what a
// statement names.
func (s *session) lacksRelationInfo(c *route.Class) bool {
	switch {
	case c.Bare, c.Reason == route.ReasonTransaction, c.Reason == route.ReasonSavepoint, c.Reason == route.ReasonSetting:
		return false
	}
	return c.Kind == route.Write && (c.Unseen != "" || s.db.Catalog() == nil) || s.ranDDL && (c.Kind == route.Write || c.Kind == route.Read)
}

// mergeClass takes one more statement's class into the batch's. One statement keeps its class, and
// several reads are a read.
func (b *batch) mergeClass(c route.Class) {
	b.numStatements++
	b.soleStmt, b.lastKind = nil, c.Kind
	if c.Kind == route.Own {
		c.Kind = route.Read
		if !slices.Contains(b.shownVariables, c.Name) {
			b.shownVariables = append(b.shownVariables, c.Name)
		}
	}
	switch before := b.class; {
	case b.numStatements == 1:
		b.class = c
	case before == c: // Parse and Bind of one statement, most of all
	case isReadKind(before.Kind) && isReadKind(c.Kind):
		b.class = route.Join(before, c)
		b.class.Kind, b.class.Reason, b.class.Multi = route.Read, route.ReasonRead, false
	default:
		b.class = route.Join(before, c)
	}
}

// mergeStatement is merge for a message about a prepared statement. Most batches are about one, with
// several messages.
func (s *session) mergeStatement(b *batch, st *statement) {
	if b.soleStmt == st {
		b.numStatements++
		return
	}
	b.mergeClass(s.classifyStatement(st))
	b.addHint(st.hint)
	if b.numStatements == 1 && b.class.Prepared == route.PreparedNone { // else it may mean another thing the next time
		b.soleStmt = st
	}
}

// countRead counts the statement that was merged last, if it is a read. Empty statements, which pools
// send as health checks, and SHOW of the proxy's variables are not.
func (b *batch) countRead() {
	if b.lastKind == route.Read {
		b.numReads++
	}
}

func isReadKind(k route.Kind) bool { return k == route.Read || k == route.Empty }

func newProtocolError(text string) error {
	return &wire.Error{Severity: "FATAL", Code: sqlstate.ProtocolViolation, Message: text}
}
