package session

import (
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// While a client's transaction has not begun on any server (an optimistic transaction), the proxy
// responds to its transaction commands itself. It does so only for messages that a server would
// certainly accept. Anything else goes to a server, which reports any error.

// parseTxnControl returns the current batch's BEGIN, COMMIT or ROLLBACK, if the proxy can respond
// to it without a server.
func (s *session) parseTxnControl(b *batch) (route.Control, bool) {
	if !s.isSingleParameterlessCommand(b) {
		return route.Control{}, false
	}
	return route.ParseControl([]byte(s.batchText()))
}

// isSingleParameterlessCommand reports whether the current batch runs one statement once, in ASCII and without
// parameters. Close messages may precede the statement.
func (s *session) isSingleParameterlessCommand(b *batch) bool {
	steps := s.cycle.Steps
	if b.mixesProtocols || b.class.Multi || b.size+b.statementBytes > txn.MaxBytes || !b.complete && !b.leadingBegin {
		return false
	}
	take := func(typ byte) (st *step) {
		if len(steps) > 0 && steps[0].Type == typ && steps[0].Form != exchange.FormMalformed {
			st, steps = &steps[0], steps[1:]
		}
		return st
	}
	if query := take(wire.Query); query != nil {
		text, rest, ok := wire.CString(s.stepBody(query))
		return ok && len(rest) == 0 && sqltext.IsASCII(text)
	}
	for st := take(wire.Close); st != nil; st = take(wire.Close) {
		if st.TargetType != 'S' && st.TargetType != 'P' || !sqltext.IsASCII(s.stepBody(st)) {
			return false
		}
	}
	parse, bind, describe, execute, sync := take(wire.Parse), take(wire.Bind), take(wire.Describe), take(wire.Execute), take(wire.Sync)
	if len(steps) > 0 || bind == nil || bind.Stmt == nil || execute == nil || sync != nil && sync.Size != wire.HeaderLen ||
		parse != nil && (parse.Form == exchange.FormDuplicateName || parse.Stmt != bind.Stmt) || describe != nil && string(s.stepBody(describe)) != "P\x00" {
		return false
	}
	portal, rest, _ := wire.CString(s.stepBody(bind))
	name, values, _ := wire.CString(rest)
	run := s.stepBody(execute)
	return len(portal) == 0 && sqltext.IsASCII(name) && bindHasNoParams(values) && len(run) == 5 && run[0] == 0 &&
		sqltext.IsASCII(bind.Stmt.Body) && string(bind.Stmt.Body[len(bind.Stmt.SQL()):]) == "\x00\x00\x00"
}

// bindHasNoParams reports whether the rest of a Bind message, after the names, has no parameters and at
// most one format code for parameters and for results.
func bindHasNoParams(rest []byte) bool {
	skipFormats := func() bool {
		switch {
		case len(rest) >= 2 && string(rest[:2]) == "\x00\x00":
			rest = rest[2:]
		case len(rest) >= 4 && string(rest[:3]) == "\x00\x01\x00" && rest[3] <= 1:
			rest = rest[4:]
		default:
			return false
		}
		return true
	}
	if !skipFormats() || len(rest) < 2 || rest[0]|rest[1] != 0 {
		return false
	}
	rest = rest[2:]
	return skipFormats() && len(rest) == 0
}

// detectLeadingBegin reports whether the messages read so far are a BEGIN that the proxy can respond to
// before it reads the rest of the request, and sets b.leadingBegin accordingly. Drivers send BEGIN
// together with the first query, which can then be routed separately.
func (s *session) detectLeadingBegin(b *batch) bool {
	if b.class.Reason != route.ReasonTransaction || !s.cycle.hasExecute || !s.mayDeferBegin(&b.class) || s.policy.Session.Advise ||
		len(s.cursors) > 0 || b.class.Kind == route.Begin && !s.policy.Session.Optimistic {
		return false
	}
	b.leadingBegin = true
	_, ok := s.parseTxnControl(b)
	b.leadingBegin = ok && s.maySplitRequest(b, b.class.Kind == route.BeginReadOnly)
	return b.leadingBegin
}

// respondToTxnControl responds to a BEGIN, COMMIT, ROLLBACK or savepoint command without a server.
// The caller must have checked the batch with isSingleParameterlessCommand, and applied it to the transaction.
func (s *session) respondToTxnControl(b *batch, tag string) error {
	c := &s.cycle
	if s.txn.IsOpen() {
		entry := s.batchEntry(&b.class)
		s.linkMessagesToPortals(b)
		s.txn.Record().AddBatch(entry, c.portalEvents())
	} else {
		s.portalPurposes = nil
	}
	reply := func(typ byte) {
		s.front.Out.AppendMessage(nil, func(p []byte) []byte { return wire.AppendEmpty(p, typ) })
	}
	for i := range c.Steps {
		switch st := &c.Steps[i]; st.Type {
		case wire.Close:
			if reply(wire.CloseComplete); st.TargetType == 'S' {
				s.statements.Forget(st.Name)
			}
		case wire.Parse:
			s.completeParse(st)
			reply(wire.ParseComplete)
		case wire.Bind:
			reply(wire.BindComplete)
		case wire.Describe:
			reply(wire.NoData)
		case wire.Query:
			s.statements.Unnamed = nil // a Query drops the unnamed statement (exec_simple_query in tcop/postgres.c)
			fallthrough
		case wire.Execute:
			s.front.Out.AppendMessage(nil, func(p []byte) []byte { return wire.AppendCommandComplete(p, tag) })
		}
	}
	c.ConsumeBatch(&s.front.In)
	c.MarkAnswered()
	if b.leadingBegin {
		return s.flushToClient()
	}
	return s.sendReadyForQuery()
}
