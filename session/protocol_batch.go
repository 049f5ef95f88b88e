package session

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A batch is the messages that a client sends before it waits for a response: a Query, or
// extended-protocol messages up to a Sync. Each message is tracked in a struct of type step until
// its response arrives. A prepared statement caches its classification (route.Classify), so
// executing it again does not parse the SQL. A batch that is forwarded before it is complete,
// because of a Flush or because it is too long to buffer, goes to the leader.

const (
	// maxHeldBytes limits how many bytes of a batch or its response the proxy buffers so that it
	// can retry the batch on another connection.
	maxHeldBytes = 256 << 10
)

// batch describes one request of a client: a Query, a FunctionCall, or extended-protocol messages
// up to a Sync or Flush.
type batch struct {
	size           int                 // length in bytes, at the front of the client's buffer
	class          route.Class         // combined routing classification of all statements in the batch
	numStatements  int                 // number of statements whose classifications were merged into the class field
	soleStmt       *prepared.Statement // set if all messages refer to this one prepared statement
	lastStmt       *prepared.Statement // the statement of the last message that has one
	statementBytes int                 // total size of the statements that the proxy may have to prepare for the batch
	needsServer    bool                // the proxy cannot respond without a server
	complete       bool                // ends with a Query, FunctionCall or Sync
	// mixesProtocols is set if a Query or FunctionCall follows extended-protocol messages without a
	// Sync. After an error in those messages, the server still waits for a Sync.
	mixesProtocols bool
	endsWithFlush  bool             // the batch ends with a Flush, or was cut off and is handled as if it did
	leadingBegin   bool             // the batch is a BEGIN that was split off the front of a longer request
	split          splitDecision    // whether the batch may be split off its request
	numReads       uint64           // number of reads that the batch executes
	lastKind       route.Kind       // kind of the most recently merged statement
	shownVariables []string         // names of the lsnproxy.* settings that the batch reads with SHOW
	hints          []*variable.Hint // routing hints in the statements' comments
	hasUnhinted    bool             // at least one statement has no routing hint
	setsPolicy     bool             // the batch's routing policy also applies to the rest of its transaction

	cause          *route.Cause // why the batch's first non-read statement must run on the leader
	numLeaderReads uint64       // number of queries that only read, but must run on the leader
	hasWrite       bool         // some statement may write; read-only queries that need the leader do not count
	startsBlocked  bool         // the first statement that the batch executes has been blocked by an administrator
}

// readBatch reads from the client until the buffer holds a complete batch, or the part of a batch
// that must be forwarded now. It appends each message to s.cycle.Steps, the queue of messages that
// await a response.
func (s *session) readBatch() (batch, error) {
	b := batch{}
	for {
		if s.front.BytesToSkip > 0 {
			if s.front.In.Len() == 0 {
				if err := s.front.Read(); err != nil {
					return b, err
				}
			}
			s.front.DiscardSkipped()
			continue
		}
		data := s.front.In.Bytes()[b.size:]
		typ, size, ok, err := exchange.ClientHeader(data)
		if exchange.MustFollowEarlierMessages(typ, ok, err) && b.size > 0 {
			b.endsWithFlush = true
			return b, nil
		}
		if err != nil {
			return b, err
		}
		if ok && exchange.IsCopyMessage(typ) {
			s.front.BytesToSkip = size
			continue
		}
		if ok && (typ == wire.Parse || typ == wire.Bind) {
			if s.detectLeadingBegin(&b) {
				return b, nil
			}
			if s.mustSplitFollowerTxnBatch(&b, typ, size) {
				b.endsWithFlush = true
				return b, nil
			}
			data = s.front.In.Bytes()[b.size:] // both may have read more
		}
		if ok && s.mustStreamMessage(data, typ, size) || s.cycle.IsFull() || ok && b.mustBeCutBefore(typ) {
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
		if b.size > 0 && b.size >= maxHeldBytes || b.needsServer && s.front.IsStalled() {
			return b, nil
		}
		if err := s.front.GrowAndRead(b.size + max(size, wire.HeaderLen)); err == errSessionEnded && s.cycle.hasExecute {
			return b, nil // the client is gone, but an Execute of COMMIT needs no Sync
		} else if err != nil {
			return b, err
		}
		s.waiter.Cancelled = false // ignore a cancel request that arrived before there was a query to cancel
	}
}

// addMessage adds one complete client message to the batch. It ignores COPY messages outside a
// COPY, as PostgresMain in tcop/postgres.c does, and returns errSessionEnded for Terminate.
func (s *session) addMessage(b *batch, typ byte, msg []byte) error {
	st := step{Type: typ, Off: b.size, Size: len(msg)}
	b.size += len(msg)
	switch typ {
	case wire.Query, wire.FunctionCall:
		b.mixesProtocols = s.cycle.HasPending()
	}
	switch typ {
	case wire.Query:
		if text, _, ok := wire.CString(wire.Body(msg)); ok {
			if s.rewriteExplainOption(text) {
				st.Purpose = exchange.PurposeExplain
			}
			class, fingerprint := s.classifyAndFingerprintSQL(text)
			if name := variable.ShownBy(&class); name != "" {
				st.Purpose, st.Name = exchange.PurposeShowVariable, name
			}
			s.attachStatsEntryOrBlock(b, &st, text, &class, fingerprint)
			b.mergeClass(class)
			b.countLastStatementIfRead()
			b.addHint(variable.ParseHint(s.settings.Syntax.Masked(text)))
		} else {
			b.mergeClass(malformedClass)
		}
		// A malformed Query does not drop the unnamed statement.
		if (s.statements.Unnamed != nil || s.statements.UnnamedTooLong || b.mixesProtocols) && st.Form != exchange.FormBlocked && !s.settings.IsWellFormedQuery(wire.Body(msg)) {
			st.Form = exchange.FormMaybeUnreadable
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
	case wire.Flush: // a Flush gets here only if it has a body, which is invalid
		return s.addMalformedMessage(b, st)
	case wire.Parse:
		return s.addParse(b, st, msg)
	case wire.Bind:
		return s.addBind(b, st, msg)
	case wire.Describe, wire.Close:
		return s.addDescribeOrClose(b, st, msg)
	case wire.Execute:
		b.needsServer, s.cycle.hasExecute = true, true
		s.cycle.unexecutedPortals--
		if class := s.txn.UnexecutedClass(); class != nil {
			b.mergeClass(*class)
		}
		if s.portalPurposes != nil {
			portal, _, _ := wire.CString(wire.Body(msg))
			p := s.portalPurposes[string(portalKey(portal))]
			st.Purpose, st.Name = p.purpose, p.variable
		}
	case wire.CopyData, wire.CopyDone, wire.CopyFail:
		return nil // leftover messages of a failed COPY
	case wire.Terminate:
		return errSessionEnded
	}
	s.cycle.Add(st)
	return nil
}

// addParse adds a Parse message to the batch, and looks up or creates its statement.
func (s *session) addParse(b *batch, st step, msg []byte) error {
	name, body, ok := wire.CString(wire.Body(msg))
	if !ok {
		return s.addMalformedMessage(b, st)
	}
	mark := ""
	text, _, ok := wire.CString(body)
	if ok && s.rewriteExplainOption(text) {
		mark = prepared.ExplainMark
	}
	if len(name) == 0 {
		st.Stmt = s.statements.ParseUnnamed(mark, body, s.db.ChangeCount(), s.txn.IsOpen() || len(s.cycle.Steps) > 0)
	} else {
		st.Name = string(name)
		if existing := s.lookupStatement(name); existing != nil {
			st.Stmt, st.Form = existing, exchange.FormDuplicateName
			b.mergeClass(s.classifySQL(text)) // the name is in use, but the Parse still succeeds if DEALLOCATE has removed the old statement
		} else {
			st.Stmt, st.FollowsSet = s.acquireStatementForParse(b, mark, text, body)
		}
		s.cycle.parsedAt = backend.Tick()
	}
	if st.Form != exchange.FormDuplicateName {
		st.Stmt.RecordSyntax(s.settings.Syntax)
	}
	syntaxMayChange := clientsettings.MaySet(&b.class, clientsettings.StandardStrings) || clientsettings.MaySet(&s.cycle.class, clientsettings.StandardStrings)
	s.addStatementToBatch(b, st.Stmt)
	if syntaxMayChange && bytes.IndexByte(text, '\\') >= 0 { // the server has not reported yet how it reads a backslash
		other := s.settings.ReadingOf(st.Stmt.ASCII)
		other.StandardStrings = !other.StandardStrings
		b.mergeClass(st.Stmt.ClassifyAs(s.db.CatalogOrBuiltin(), other).Class)
	}
	// If no connection is free, the proxy responds to a Parse that a server has accepted before, and sends it at the first Bind.
	// pgbench needs this: it blocks on a Parse while its other clients' open transactions hold all server connections.
	b.needsServer = b.needsServer || st.Form == exchange.FormDuplicateName || s.txn.IsLost() || s.txn.Status() == wire.Failed ||
		!st.Stmt.IsAccepted(s.connSpec.fingerprint, s.db.Generation()) || !s.mustWaitForLeaderConn()
	s.cycle.Add(st)
	return nil
}

func (s *session) addBind(b *batch, st step, msg []byte) error {
	portal, rest, ok := wire.CString(wire.Body(msg))
	name, _, ok2 := wire.CString(rest)
	if !ok || !ok2 {
		return s.addMalformedMessage(b, st)
	}
	st.Name = s.loopState.stmtNames.Intern(name)
	st.Stmt = s.lookupStatement(name)
	if st.Stmt != nil {
		s.addStatementToBatch(b, st.Stmt)
		b.countLastStatementIfRead()
		s.attachStatsEntryToBind(b, &st)
	} else {
		b.mergeClass(route.Class{}) // the server will report that the statement does not exist
	}
	s.recordPortalPurpose(portal, st.Stmt, b.lastKind)
	b.needsServer, s.cycle.hasBind = true, true
	s.cycle.unexecutedPortals++
	s.cycle.Add(st)
	return nil
}

func (s *session) addDescribeOrClose(b *batch, st step, msg []byte) error {
	body := wire.Body(msg)
	if len(body) < 2 {
		return s.addMalformedMessage(b, st)
	}
	st.TargetType = body[0]
	name, rest, ok := wire.CString(body[1:])
	if !ok || len(rest) > 0 {
		return s.addMalformedMessage(b, st)
	}
	if st.TargetType == 'S' {
		st.Name = string(name)
		st.Stmt = s.lookupStatement(name)
		if st.Type == wire.Describe && st.Stmt != nil {
			s.addStatementToBatch(b, st.Stmt)
		}
	}
	if st.Type == wire.Close && st.TargetType == 'P' {
		delete(s.portalPurposes, string(portalKey(name)))
	}
	if st.Type == wire.Describe || st.TargetType != 'S' {
		b.needsServer = true
	}
	s.cycle.Add(st)
	return nil
}

// classifyFunctionCall returns the class of a FunctionCall message. Only the function's OID is
// known, so the call counts as a write. Except for the large-object functions and set_config, it
// may also acquire or release locks, change settings and call nextval.
func classifyFunctionCall(body []byte) route.Class {
	if len(body) >= 4 {
		switch binary.BigEndian.Uint32(body) {
		// lo_creat, lo_create, lo_open, lo_close, loread, lowrite, lo_lseek, lo_tell, lo_truncate,
		// their 64-bit variants, and lo_unlink (pg_proc.dat)
		case 957, 715, 952, 953, 954, 955, 956, 958, 1004, 3170, 3171, 3172, 964:
			return route.Class{Footprint: route.LargeObjects()}
		case 2078: // set_config; its arguments are not inspected
			return route.Class{Pin: route.PinSetting}
		}
	}
	return route.Class{Pin: route.PinLock, Frees: route.PinLock, Sets: route.AnySetting, Nextval: true}
}

// malformedClass is the class of a malformed message, which the server will reject.
var malformedClass = route.Class{Reason: route.ReasonUnreadable}

// addMalformedMessage adds a malformed message to the batch unchanged, so that the server reports the
// error.
func (s *session) addMalformedMessage(b *batch, st step) error {
	st.Form = exchange.FormMalformed
	b.mergeClass(malformedClass)
	b.needsServer = true
	s.cycle.Add(st)
	return nil
}

// lookupStatement returns the statement that name refers to at this point in the client's message
// stream, or nil. It takes into account Parse and Close messages whose responses are pending.
func (s *session) lookupStatement(name []byte) *prepared.Statement {
	return s.cycle.FindStatement(name, &s.statements)
}

// mergeClass merges the classification of one more statement into the batch's classification.
func (b *batch) mergeClass(c route.Class) {
	b.numStatements++
	b.soleStmt, b.lastKind = nil, c.Kind
	if c.Kind == route.Own && !slices.Contains(b.shownVariables, c.Name) {
		b.shownVariables = append(b.shownVariables, c.Name)
	}
	sqltext.Merge(&b.class, &c, b.numStatements == 1)
}

// addStatementToBatch merges a prepared statement's classification and routing hint into the batch. Most
// batches have several messages for a single statement, which is then classified only once.
func (s *session) addStatementToBatch(b *batch, st *prepared.Statement) {
	if b.lastStmt != st {
		b.lastStmt, b.statementBytes = st, b.statementBytes+len(st.Body)
	}
	if b.soleStmt == st {
		b.numStatements++
		return
	}
	class, hint := s.classifyStatementWithHint(st)
	b.mergeClass(class)
	b.addHint(hint)
	if b.numStatements == 1 && b.class.Prepared == route.PreparedNone { // do not cache the class of EXECUTE or DEALLOCATE, whose target may be a different statement next time
		b.soleStmt = st
	}
}

// countLastStatementIfRead increments numReads if the most recently merged statement is a read. Empty statements,
// which client pools send as health checks, and SHOW of the proxy's variables do not count.
func (b *batch) countLastStatementIfRead() {
	if b.lastKind == route.Read {
		b.numReads++
	}
}

func newProtocolError(text string) error {
	return &wire.Error{Severity: "FATAL", Code: sqlstate.ProtocolViolation, Message: text}
}
