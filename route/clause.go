package route

import "github.com/lsnproxy/lsnproxy/route/internal/lex"

// readWord reads an unquoted word: as a keyword where the grammar treats it as one, and otherwise
// as a name.
func (w *sqlClassifier) readWord(f *parenthesisLevel) {
	if w.cur.Word == lex.WNone {
		w.readIdentifier(f)
		return
	}
	if w.prev.Kind == lex.TDot || w.prev.Word == lex.WAs && f.state != sCTEAs {
		w.cur.Word = lex.WNone // after a dot or AS, any keyword is a label (ColLabel)
		w.readIdentifier(f)
		return
	}
	if f.state == sColumns {
		if w.cur.Word == lex.WSelect {
			w.markNotRead(ReasonUnreadable)
		}
		return
	}
	switch {
	case w.readClauseKeyword(f):
	case !w.cur.Word.Reserved():
		w.readIdentifier(f)
	case f.state == sItem && w.cur.Word != lex.WLateral && w.cur.Word != lex.WOnly:
		// a function with its own syntax, such as CAST or CURRENT_DATE (func_expr_common_subexpr)
		f.state, w.functionInFrom, w.calling = sAfterItem, true, w.next.Kind == lex.TOpen
	}
}

// readClauseKeyword updates the parser state f for the current keyword, such as FROM or WHERE. It
// returns false if the word is not a keyword in this position.
func (w *sqlClassifier) readClauseKeyword(f *parenthesisLevel) bool {
	switch w.cur.Word {
	case lex.WSelect:
		f.query, f.state = true, sExpr
	case lex.WFrom:
		w.readFrom(f)
	case lex.WTable:
		w.readTable(f)
	case lex.WWith:
		if f.fresh {
			f.state = sCTE
		}
	case lex.WWhere, lex.WHaving, lex.WWindow, lex.WUnion, lex.WIntersect, lex.WExcept, lex.WOrder,
		lex.WLimit, lex.WOffset, lex.WFetch, lex.WReturning:
		f.state = sExpr
	case lex.WGroup:
		if !(w.prev.Word == lex.WWithin && w.next.Kind == lex.TOpen) { // the GROUP of an aggregate's WITHIN GROUP does not begin GROUP BY
			f.state = sGroup
		}
	case lex.WFor: // usually a locking clause, but FOR also appears in COLLATION FOR
		switch w.next.Word {
		case lex.WUpdate, lex.WShare, lex.WNo, lex.WKey:
			w.markNotRead(ReasonRowLocking)
		}
	case lex.WInto:
		f.state = sExpr
		w.readInto(f)
	case lex.WOn, lex.WUsing:
		if f.state == sAfterItem {
			f.state = sOn
		} else if w.cur.Word == lex.WUsing && w.class.Reason != ReasonRead {
			w.sourceList = true
		}
	case lex.WEnd, lex.WCase:
		w.trackAtomicBlock()
	default:
		return w.readJoinKeyword(f) || w.readWithOrValuesKeyword(f) || w.readDMLKeyword()
	}
	return true
}

// readFrom begins a FROM list, unless FROM is part of IS DISTINCT FROM or of a function such as
// EXTRACT, whose parentheses contain no SELECT.
func (w *sqlClassifier) readFrom(f *parenthesisLevel) {
	comparison := w.prev.Word == lex.WDistinct && (w.prev2.Word == lex.WIs || w.prev2.Word == lex.WNot)
	if f.query && !comparison {
		f.state = sItem
	}
	w.sourceList = w.sourceList || !f.query && !comparison && !w.target && w.class.Reason != ReasonRead
}

// readTable handles TABLE t, which means SELECT * FROM t, wherever a query may begin. After an
// expression in a select list, the word is a column label instead.
func (w *sqlClassifier) readTable(f *parenthesisLevel) {
	switch w.prev.Word {
	case lex.WUnion, lex.WIntersect, lex.WExcept, lex.WAll, lex.WDistinct:
		f.state = sItem
	default:
		if f.fresh || f.state == sCTENext || f.state == sSearchSet {
			f.state = sItem
		}
	}
}

// readInto handles INTO, which means SELECT INTO unless it follows INSERT or MERGE.
func (w *sqlClassifier) readInto(f *parenthesisLevel) {
	if !f.query && (w.prev.Word == lex.WInsert || w.prev.Word == lex.WMerge) {
		w.target = true
		return
	}
	w.markNotRead(ReasonSelectInto)
	w.class.Schema = w.class.Schema || f.query
	switch w.next.Word {
	case lex.WTemp, lex.WTemporary, lex.WLocal, lex.WGlobal: // the word could also be the table's name; assume the keyword
		w.addPin(PinTemporary)
	}
}

// readJoinKeyword handles the keywords of joins, which cannot be aliases, and reports whether the
// current word is one.
func (w *sqlClassifier) readJoinKeyword(f *parenthesisLevel) bool {
	if f.state != sAfterItem && f.state != sOn {
		return false
	}
	switch w.cur.Word {
	case lex.WJoin:
		if f.state == sOn && w.next.Kind == lex.TOpen && !w.isJoinKeyword() {
			return false
		}
		f.state = sItem
	case lex.WTablesample:
		f.state = sSample
	case lex.WLeft, lex.WRight: // LEFT and RIGHT are also functions
		return w.next.Kind != lex.TOpen
	case lex.WInner, lex.WCross, lex.WFull, lex.WNatural, lex.WOuter:
	default:
		return false
	}
	return true
}

// isJoinKeyword reports whether the word JOIN, inside the condition of another join, begins a new
// join. Otherwise it is a call of a function named "join". The previous token tells the two cases
// apart.
func (w *sqlClassifier) isJoinKeyword() bool {
	switch w.prev.Word {
	case lex.WInner, lex.WCross, lex.WFull, lex.WNatural, lex.WOuter, lex.WLeft, lex.WRight,
		lex.WEnd, lex.WNull, lex.WTrue, lex.WFalse:
		return true
	default:
		return w.endsOperand(w.prev)
	}
}

// readWithOrValuesKeyword handles the keywords of WITH, VALUES and ROWS FROM, and reports whether
// the current word is one.
func (w *sqlClassifier) readWithOrValuesKeyword(f *parenthesisLevel) bool {
	switch w.cur.Word {
	case lex.WRecursive:
		if f.state != sCTE || w.next.Kind == lex.TOpen || w.next.Word == lex.WAs {
			return false
		}
		f.recursive = true
	case lex.WMaterialized:
		return f.state == sCTEAs
	case lex.WSearch, lex.WCycle:
		if f.state != sCTENext && f.state != sSearchSet {
			return false
		}
		f.state = sSearch
	case lex.WSet:
		if f.state != sSearch {
			return false
		}
		f.state = sSearchSet
	case lex.WValues:
		if w.next.Kind != lex.TOpen || f.state == sAfterItem || f.state == sCTE { // an alias or a query's name, with its columns
			return false
		}
		f.state = sExpr
	case lex.WRows:
		return f.state == sItem && w.next.Word == lex.WFrom
	default:
		return false
	}
	return true
}

// readDMLKeyword handles INSERT, UPDATE, DELETE and MERGE, and reports whether the current word is
// one of them. They are also valid names, but rare ones, so they count as writes in any position.
func (w *sqlClassifier) readDMLKeyword() bool {
	switch w.cur.Word {
	case lex.WInsert, lex.WUpdate, lex.WDelete, lex.WMerge:
		w.markNotRead(ReasonModifyingCTE)
		w.target = w.cur.Word == lex.WUpdate && w.next.Word != lex.WSet || w.cur.Word == lex.WDelete
		return true
	default:
		return false
	}
}

// trackAtomicBlock counts CASE and END inside BEGIN ATOMIC, to find the END of the function body.
func (w *sqlClassifier) trackAtomicBlock() {
	switch {
	case w.atomic == 0:
	case w.cur.Word == lex.WCase:
		w.atomic++
	default:
		w.atomic--
	}
}
