package request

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

// ParseTxnControl returns the current batch's BEGIN, COMMIT or ROLLBACK, if the proxy can respond
// to it without a server.
func (r *Request) ParseTxnControl(b *Batch) (route.Control, bool) {
	if !r.isSingleParameterlessCommand(b) {
		return route.Control{}, false
	}
	return route.ParseControl([]byte(r.FirstText()))
}

// isSingleParameterlessCommand reports whether the current batch runs one statement once, in ASCII and without
// parameters. Close messages may precede the statement.
func (r *Request) isSingleParameterlessCommand(b *Batch) bool {
	steps := r.Steps
	if b.MixesProtocols || b.Class.Multi || b.Size+b.statementBytes > txn.MaxBytes || !b.Complete && !b.LeadingBegin {
		return false
	}
	take := func(typ byte) (st *exchange.Step) {
		if len(steps) > 0 && steps[0].Type == typ && steps[0].Form != exchange.FormMalformed {
			st, steps = &steps[0], steps[1:]
		}
		return st
	}
	if query := take(wire.Query); query != nil {
		text, rest, ok := wire.CString(r.StepBody(query))
		return ok && len(rest) == 0 && sqltext.IsASCII(text)
	}
	for st := take(wire.Close); st != nil; st = take(wire.Close) {
		if st.TargetType != 'S' && st.TargetType != 'P' || !sqltext.IsASCII(r.StepBody(st)) {
			return false
		}
	}
	parse, bind, describe, execute, sync := take(wire.Parse), take(wire.Bind), take(wire.Describe), take(wire.Execute), take(wire.Sync)
	if len(steps) > 0 || bind == nil || bind.Stmt == nil || execute == nil || sync != nil && sync.Size != wire.HeaderLen ||
		parse != nil && (parse.Form == exchange.FormDuplicateName || parse.Stmt != bind.Stmt) || describe != nil && string(r.StepBody(describe)) != "P\x00" {
		return false
	}
	portal, rest, _ := wire.CString(r.StepBody(bind))
	name, values, _ := wire.CString(rest)
	run := r.StepBody(execute)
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

// ApplyTxnControl applies the batch to the transaction if it is a COMMIT, ROLLBACK or savepoint command that the proxy can
// respond to, and returns its command tag. Otherwise it returns "".
func (r *Request) ApplyTxnControl(b *Batch) (tag string) {
	class := &b.Class
	if class.Savepoint != route.SavepointNone && r.isSingleParameterlessCommand(b) {
		return r.Txn.ExecuteSavepoint(class)
	}
	if class.Kind != route.Commit && class.Kind != route.Rollback {
		return ""
	}
	control, ok := r.ParseTxnControl(b)
	if !ok {
		return ""
	}
	if r.Txn.Status() == wire.Failed {
		control.Tag = "ROLLBACK"
	}
	r.Txn.End()
	return control.Tag
}

// ExecutesNothing reports whether a batch of an optimistic transaction leaves nothing on its server
// that a later batch could need. That is so if it only prepares or describes statements, or if the
// transaction has failed and the batch cannot end it.
func (r *Request) ExecutesNothing(b *Batch) bool {
	if !b.Complete && !b.EndsWithFlush || r.Txn.Record().NeedsServer() {
		return false
	}
	staysFailed := !b.Class.MayEndTransaction() || b.Class.Savepoint == route.SavepointDefine || b.Class.Savepoint == route.SavepointRelease
	return !r.HasBind && !r.HasExecute || r.Txn.Status() == wire.Failed && staysFailed
}
