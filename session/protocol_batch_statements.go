package session

import (
	"iter"

	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The class of a batch with several statements tells neither their order nor which of them it executes.

// executedClasses yields the class of each statement that the batch executes, which the batch's class
// does not tell for several statements. The zero class stands for statements that are not known.
func (s *session) executedClasses(b *batch) iter.Seq[route.Class] {
	return func(yield func(route.Class) bool) {
		if s.mayRunCommandInPortal() && !yield(route.Class{}) {
			return
		}
		for i := range s.cycle.Steps {
			switch st := &s.cycle.Steps[i]; {
			case st.Type == wire.Query:
				text, _, _ := wire.CString(s.stepBody(st))
				text, ok := s.settings.ReadingOf(sqltext.IsASCII(text)).MaskForCatalog(text)
				if !ok { // one may end the transaction, and another read
					if yield(route.Class{}) {
						yield(route.Class{})
					}
					return
				}
				for part := range route.Statements(text, s.settings.Syntax.StandardStrings) {
					if !yield(route.Classify(part, s.settings.Syntax.StandardStrings, s.db.CatalogOrBuiltin())) {
						return
					}
				}
			case st.Type == wire.Bind && st.Stmt != nil && !yield(s.classifyStatement(st.Stmt)), st.Type == wire.FunctionCall && !yield(route.Class{}):
				return
			}
		}
		if !b.complete && !b.endsWithFlush {
			yield(route.Class{})
		}
	}
}

// batchExecutes reports whether the batch may execute a statement whose class satisfies a condition.
func (s *session) batchExecutes(b *batch, condition func(*route.Class) bool) bool {
	if !b.class.Multi && b.complete && b.numStatements > 0 && !s.mayRunCommandInPortal() { // the Query need not be classified again
		return s.cycle.hasBind && condition(&b.class)
	}
	for class := range s.executedClasses(b) {
		if condition(&class) {
			return true
		}
	}
	return false
}

// firstStatementKind returns the kind of the first statement that the batch executes.
func (s *session) firstStatementKind(b *batch) route.Kind {
	if b.class.Ends {
		for class := range s.executedClasses(b) {
			return class.Kind
		}
	}
	return b.class.Kind
}

// batchMayReadRows reports whether any statement that the batch executes may read a table.
func (s *session) batchMayReadRows(b *batch) bool { return s.batchExecutes(b, txn.MayTakeSnapshot) }

// batchMayReadAfterTxnEnds reports whether the batch may end its transaction, and then read a table.
func (s *session) batchMayReadAfterTxnEnds(b *batch) bool {
	if !b.class.Ends && !s.mayRunCommandInPortal() {
		return false
	}
	ended := false
	for class := range s.executedClasses(b) {
		if ended && txn.MayTakeSnapshot(&class) {
			return true
		}
		ended = ended || class.MayEndTransaction() && class.Reason != route.ReasonSavepoint
	}
	return false
}

// mayRunCommandInPortal reports whether the batch may execute a command that an earlier one has bound.
func (s *session) mayRunCommandInPortal() bool {
	return s.txn.MayHaveCommandInPortal() && s.cycle.hasExecute && s.usesPortalAcrossBatches()
}
