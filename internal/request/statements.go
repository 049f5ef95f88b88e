package request

import (
	"bytes"
	"iter"
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/cancel"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The class of a batch with several statements tells neither their order nor which of them it executes.

// ExecutedClasses yields the class of each statement that the batch executes, which the batch's class
// does not tell for several statements. The zero class stands for statements that are not known.
func (r *Request) ExecutedClasses(b *Batch) iter.Seq[route.Class] {
	return func(yield func(route.Class) bool) {
		if r.MayRunCommandInPortal() && !yield(route.Class{}) {
			return
		}
		for i := range r.Steps {
			switch st := &r.Steps[i]; {
			case st.Type == wire.Query:
				text, _, _ := wire.CString(r.StepBody(st))
				text, ok := r.Settings.ReadingOf(sqltext.IsASCII(text)).MaskForCatalog(text)
				if !ok { // one may end the transaction, and another read
					if yield(route.Class{}) {
						yield(route.Class{})
					}
					return
				}
				for part := range route.Statements(text, r.Settings.Syntax.StandardStrings) {
					if !yield(route.Classify(part, r.Settings.Syntax.StandardStrings, r.DB.CatalogOrBuiltin())) {
						return
					}
				}
			case st.Type == wire.Bind && st.Stmt != nil && !yield(r.ClassifyStatement(st.Stmt)), st.Type == wire.FunctionCall && !yield(route.Class{}):
				return
			}
		}
		if !b.Complete && !b.EndsWithFlush {
			yield(route.Class{})
		}
	}
}

// Executes reports whether the batch may execute a statement whose class satisfies a condition.
func (r *Request) Executes(b *Batch, condition func(*route.Class) bool) bool {
	if !b.Class.Multi && b.Complete && b.NumStatements > 0 && !r.MayRunCommandInPortal() { // the Query need not be classified again
		return r.HasBind && condition(&b.Class)
	}
	for class := range r.ExecutedClasses(b) {
		if condition(&class) {
			return true
		}
	}
	return false
}

// FirstStatementKind returns the kind of the first statement that the batch executes, or route.Write if that is not known.
func (r *Request) FirstStatementKind(b *Batch) route.Kind {
	if r.leavesFirstBindUnexecuted() {
		return route.Write
	}
	if b.Class.Ends {
		for class := range r.ExecutedClasses(b) {
			return class.Kind
		}
	}
	return b.Class.Kind
}

// leavesFirstBindUnexecuted reports whether the batch begins with a Bind and goes on with something other than its portal.
// A Bind at the end does not count, because pg8000 sends a Flush before every Execute.
func (r *Request) leavesFirstBindUnexecuted() bool {
	var bind *exchange.Step
	for i := range r.Steps {
		switch st := &r.Steps[i]; {
		case st.Type == wire.Bind && bind == nil:
			bind = st
		case st.Type == wire.Execute && bind != nil:
			return r.portalName(st) != r.portalName(bind)
		case st.Type == wire.Bind, st.Type == wire.Execute, st.IsSimple():
			return bind != nil
		}
	}
	return false
}

// MayExecuteEarlierPortal reports whether the batch has an Execute for a portal other than that of its latest Bind.
func (r *Request) MayExecuteEarlierPortal() bool {
	var bind *exchange.Step
	for i := range r.Steps {
		switch st := &r.Steps[i]; {
		case st.Type == wire.Bind:
			bind = st
		case st.Type == wire.Execute && (bind == nil || r.portalName(st) != r.portalName(bind)):
			return true
		}
	}
	return false
}

// MayReadRows reports whether any statement that the batch executes may read a table.
func (r *Request) MayReadRows(b *Batch) bool { return r.Executes(b, txn.MayTakeSnapshot) }

// MayReadAfterTxnEnds reports whether the batch may end its transaction, and then read a table.
func (r *Request) MayReadAfterTxnEnds(b *Batch) bool {
	if !b.Class.Ends && !r.MayRunCommandInPortal() {
		return false
	}
	ended := false
	for class := range r.ExecutedClasses(b) {
		if ended && txn.MayTakeSnapshot(&class) {
			return true
		}
		ended = ended || class.MayEndTransaction() && class.Reason != route.ReasonSavepoint
	}
	return false
}

// MayRunCommandInPortal reports whether the batch may execute a command that an earlier one has bound.
func (r *Request) MayRunCommandInPortal() bool {
	return r.Txn.MayHaveCommandInPortal() && r.HasExecute && r.UsesPortalAcrossBatches()
}

// FirstText returns the SQL text of the current batch's first statement, or the whole string of a
// Query.
func (r *Request) FirstText() string {
	for i := range r.Steps {
		st := &r.Steps[i]
		var text []byte
		switch {
		case st.Type == wire.Query:
			text, _, _ = wire.CString(r.StepBody(st))
		case (st.Type == wire.Parse || st.Type == wire.Bind) && st.Stmt != nil:
			text, _, _ = wire.CString(st.Stmt.Body)
		default:
			continue
		}
		return string(text)
	}
	return ""
}

// KnowsFirstStatement reports whether the current batch executes its first statement before any other
// message could fail, and whether the proxy can read that statement.
func (r *Request) KnowsFirstStatement() bool {
	steps := r.Steps
	if r.Settings.Syntax.Encoding != route.EncodingASCIISafe || len(steps) == 0 {
		return false
	}
	if steps[0].Type == wire.Query {
		return true
	}
	for len(steps) > 1 && steps[0].Type == wire.Close && steps[0].Form == exchange.FormNormal {
		steps = steps[1:]
	}
	i := 0
	if steps[0].Type == wire.Parse {
		i = 1
	}
	if len(steps) < i+2 || steps[i].Type != wire.Bind || steps[i].Stmt == nil || i > 0 && steps[0].Stmt != steps[i].Stmt {
		return false
	}
	execute := i + 1
	if steps[execute].Type == wire.Describe && len(steps) > execute+1 {
		execute++
	}
	return steps[execute].Type == wire.Execute && r.portalName(&steps[i]) == r.portalName(&steps[execute])
}

// portalName returns the portal name in a Bind or Execute message.
func (r *Request) portalName(st *exchange.Step) string {
	name, _, _ := wire.CString(r.StepBody(st))
	return string(name)
}

// OnlyPrepares reports whether the batch neither binds nor executes a statement.
func (r *Request) OnlyPrepares() bool { return !r.HasBind && !r.HasExecute }

// OnlyParsesOrCloses reports whether the proxy could respond to every message of the batch by
// assuming that its statements are valid.
func (r *Request) OnlyParsesOrCloses() bool {
	for i := range r.Steps {
		st := &r.Steps[i]
		known := st.Type == wire.Parse || st.Type == wire.Close && st.TargetType == 'S' || st.Type == wire.Sync && st.Size == wire.HeaderLen
		if !known || st.Form != exchange.FormNormal {
			return false
		}
	}
	return r.Txn.Status() == wire.InTx
}

// NeedsNoServer reports whether the proxy can respond to a batch without a server.
func (r *Request) NeedsNoServer(b *Batch) bool {
	// A batch that has a Parse but no Sync yet shares a transaction with the messages that follow,
	// so it needs a server. A Close in front of a long message must not be answered early (flushUnlessEarly).
	return !b.needsServer && b.Size > 0 && (b.Complete || b.NumStatements == 0 && (b.EndsWithFlush || r.IsFull()))
}

// TablesRead returns the tables that the current batch reads.
func (r *Request) TablesRead(b *Batch) route.Footprint {
	if !r.HasBind { // preparing a statement reads only catalogs
		return route.Footprint{Known: true}
	}
	return b.Class.Footprint
}

// BindsCommand reports whether the batch binds a statement other than a query.
func (r *Request) BindsCommand() bool {
	return slices.ContainsFunc(r.Steps, func(st exchange.Step) bool {
		return st.Type == wire.Bind && st.Stmt != nil && !route.IsQuery(st.Stmt.SQL())
	})
}

// textScan limits a search through the texts of a batch's prepared statements. A short batch can
// use a long statement thousands of times.
type textScan struct {
	first  *prepared.Statement
	others map[*prepared.Statement]bool
	bytes  int
}

// next returns the text to search for a message that uses st, which is nil if an earlier message used
// it too. ok is false past the limit.
func (t *textScan) next(st *prepared.Statement) (text []byte, ok bool) {
	switch {
	case st == t.first || t.others[st]:
		return nil, true
	case t.first == nil:
		t.first = st
	case t.others == nil:
		t.others = map[*prepared.Statement]bool{st: true}
	default:
		t.others[st] = true
	}
	t.bytes += len(st.SQL())
	return st.SQL(), t.bytes <= sqltext.MaxLen
}

// RecordRecoveryConflict marks the batch's prepared statements as cancelled by a recovery conflict.
func (r *Request) RecordRecoveryConflict() {
	for i := range r.Steps {
		if st := r.Steps[i].Stmt; st != nil {
			st.HadConflict.Store(true)
		}
	}
}

// HadRecoveryConflict reports whether a follower has cancelled one of the batch's statements before.
func (r *Request) HadRecoveryConflict() bool {
	for i := range r.Steps {
		if st := r.Steps[i].Stmt; st != nil && st.HadConflict.Load() {
			return true
		}
	}
	return false
}

// SignalCall returns the parsed call if the batch executes a single call of pg_cancel_backend
// or pg_terminate_backend and nothing else.
func (r *Request) SignalCall(b *Batch) (call route.SignalCall, ok bool) {
	if !b.Complete || !r.Held.OnLeader || r.Txn.ServerStatus() == wire.Failed || r.Settings.Syntax != sqltext.DefaultSyntax {
		return call, false
	}
	var steps []*exchange.Step
	for i := range r.Steps {
		switch st := &r.Steps[i]; st.Type {
		case wire.Query, wire.Bind, wire.Execute, wire.FunctionCall:
			if st.Size == 0 || st.Off+st.Size > r.BatchLen {
				return call, false
			}
			steps = append(steps, st)
		}
	}
	if len(steps) == 1 && steps[0].Type == wire.Query {
		text, _, _ := wire.CString(r.StepBody(steps[0]))
		call, ok = route.ParseSignalCall(text)
		return call, ok && call.PID != 0
	}
	if len(steps) != 2 || steps[0].Type != wire.Bind || steps[0].Stmt == nil || steps[1].Type != wire.Execute {
		return call, false
	}
	bind := r.StepBody(steps[0])
	bound, _, _ := wire.CString(bind)
	executed, _, _ := wire.CString(r.StepBody(steps[1]))
	text, _, _ := wire.CString(steps[0].Stmt.Body)
	if call, ok = route.ParseSignalCall(text); ok && call.PID == 0 {
		call.PID = cancel.ParsePIDFromBind(bind)
	}
	return call, ok && call.PID != 0 && bytes.Equal(bound, executed)
}
