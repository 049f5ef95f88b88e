package route

import (
	"bytes"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// readIdentifier reads a name, or one part of a qualified name.
func (w *sqlClassifier) readIdentifier(f *parenthesisLevel) {
	if w.prev.Kind != lex.TDot || w.prev2.Kind != lex.TWord && w.prev2.Kind != lex.TQuoted {
		// remember the token before the name; it is a dot if the name is a field, as in (x).name or
		// $1.name
		w.before = w.prev
	}
	w.checkNameForImplicitCalls(f)
	if w.next.Kind == lex.TDot {
		w.readSchemaQualifier()
		return
	}
	if w.target {
		w.target = false
		e, ok := w.cat.relations[string(w.foldedName(w.cur))]
		if !ok {
			w.recordUnloadedRelation(w.foldedName(w.cur))
		}
		w.class.Nextval = w.class.Nextval || !ok || e.nextval || e.writeNextval || w.cat.writeEffects[string(w.foldedName(w.cur))].nextval
		w.class.UserCode = w.class.UserCode || !ok || e.userCode || w.cat.anyWriteRunsCode
		return // a following parenthesis lists columns, and is not a call
	}
	switch f.state {
	case sColumns, sCTEAs:
	case sAfterItem: // an alias; a following parenthesis lists its columns
	case sCTE:
		w.cur.Word = lex.WNone // the name may be a keyword such as MATERIALIZED
		f.name, f.state = span{w.cur.From, w.cur.To}, sCTEAs
		if f.recursive {
			w.addCTE(f.name)
		}
	case sItem, sSample:
		if w.next.Kind == lex.TOpen {
			w.functionInFrom = true
			w.readCall(f)
		} else {
			w.readRelation()
		}
		f.state = sAfterItem
	default:
		// After :: and AS the name is a type, and the parenthesis has its modifiers.
		if w.next.Kind == lex.TOpen && w.before.Kind != lex.TCast && w.before.Word != lex.WAs {
			w.readCall(f)
		}
	}
}

// checkNameForImplicitCalls checks whether the current name can run code without an explicit call, and
// records that code's side effects. The name may be a relation with triggers, a type with casts or
// constraints, or a function called in column notation (value.f).
func (w *sqlClassifier) checkNameForImplicitCalls(f *parenthesisLevel) {
	if w.anyNameIsTarget {
		w.recordUnloadedRelation(w.foldedName(w.cur))
	}
	column := w.isColumnReference(f)
	if len(w.cat.writeEffects) > 0 && !column {
		if e, ok := w.cat.writeEffects[string(w.implicitCallKey())]; ok {
			w.writeEffect = w.mergeEffects(w.writeEffect, e)
		}
	}
	dotted := w.prev.Kind == lex.TDot && w.next.Kind != lex.TOpen
	if len(w.cat.types) > 0 && (!column || dotted) {
		switch e, ok := w.cat.types[string(w.implicitCallKey())]; {
		case ok && column: // value.type is a cast
			w.applyFieldAccessEffect(e)
		case ok:
			w.applyEffect(e)
		}
	}
	if len(w.cat.columns) > 0 && dotted {
		switch e, ok := w.cat.columns[string(w.implicitCallKey())]; {
		case ok && e.ofRow:
			w.applyEffect(e.effect)
		case ok:
			w.applyFieldAccessEffect(e.effect)
		}
	}
}

// implicitCallKey returns the key under which the current name is looked up in the tables that list
// only objects with side effects. A miss there means that the name is harmless, so a name that
// cannot be compared with the Catalog's is looked up by its outline.
func (w *sqlClassifier) implicitCallKey() []byte {
	name := w.foldedName(w.cur)
	switch {
	case len(name) == 0:
		return append(w.name[:0], anyOutline...)
	case w.cat.hasNonASCIINames && !lex.IsASCII(name):
		var buf [lex.MaxName + 1]byte
		return append(w.name[:0], w.cat.appendImplicitCallKey(buf[:0], name)...)
	}
	return name
}

// isColumnReference reports whether the current name, because of its position in a query or a data
// modification, can name neither a type nor a relation.
func (w *sqlClassifier) isColumnReference(f *parenthesisLevel) bool {
	switch {
	case !w.evaluates, w.target, w.sourceList, f.state == sItem, w.next.Kind == lex.TString, w.next.Kind == lex.TOpen,
		w.class.Reason == ReasonUtility, w.class.Prepared != PreparedNone:
		return false
	}
	switch w.before.Word {
	case lex.WSelect, lex.WDistinct, lex.WWhere, lex.WAnd, lex.WOr, lex.WNot, lex.WOn, lex.WBy, lex.WSet:
		return true
	}
	return w.before.Kind == lex.TComma || w.before.Kind == lex.TOpen || w.before.Kind == lex.TOperator
}

// applyFieldAccessEffect records the side effects e of an expression x.name, which may mean the
// call name(x) for an x that is not a table row. If x is a plain identifier, that is possible only
// if x is the alias of a function in FROM. The side effects are then set aside until the whole
// statement has been read.
func (w *sqlClassifier) applyFieldAccessEffect(e effect) {
	if w.before.Kind == lex.TDot {
		w.applyEffect(e)
	} else {
		w.fields = w.mergeEffects(w.fields, e)
	}
}

// readSchemaQualifier handles the schema part of a qualified name. After pg_temp, the session must keep
// its server connection. After information_schema, the statement is assumed to read any table.
func (w *sqlClassifier) readSchemaQualifier() {
	switch name := w.foldedName(w.cur); {
	case bytes.HasPrefix(name, []byte("pg_temp")):
		w.markNotRead(ReasonSessionState)
		w.addPin(PinTemporary)
	case string(name) == "information_schema":
		w.class.Footprint = Footprint{}
	}
}

// readRelation reads the last part of a relation's name.
func (w *sqlClassifier) readRelation() {
	name := w.foldedName(w.cur)
	if w.prev.Kind != lex.TDot && w.isCTE(name) {
		return
	}
	w.recordTableRead(name)
	if e, ok := w.cat.relations[string(name)]; ok {
		w.applyEffect(e)
		return
	}
	w.recordUnloadedRelation(name) // matters only if the statement turns out to write
	if !w.cat.tables.has(name) {
		w.markNotRead(ReasonUnknownRelation)
		w.addPinsIfNameIsMasked(w.cat.relationPins)
	}
}

// addPinsIfNameIsMasked handles the current name, which is not in the Catalog. If it is masked, no later
// Catalog will have it either, and it may mean any object whose name has the same outline.
func (w *sqlClassifier) addPinsIfNameIsMasked(pins pinsByOutline) {
	if bytes.IndexByte(w.text(w.cur), maskByte) >= 0 {
		w.applyEffect(pins.of(w.foldedName(w.cur)))
	}
}

// isCTE reports whether name, already unquoted or lower-cased, belongs to a WITH item that is in
// scope.
func (w *sqlClassifier) isCTE(name []byte) bool {
	if w.nctes == 0 || len(name) == 0 || bytes.IndexByte(name, maskByte) >= 0 {
		return false
	}
	var buf [lex.MaxName]byte
	for _, s := range w.ctes[:w.nctes] {
		// Folding takes time, and cannot match if the lengths differ by more than the quotes.
		if written := int(s.to - s.from); written < len(name) || len(name) < lex.MaxName && written > 2*len(name)+2 {
			continue
		}
		if w.budget.spendBytes(len(name)) && bytes.Equal(name, lex.AppendFoldedIdentifier(buf[:0], w.lex.Src[s.from:s.to])) {
			return true
		}
	}
	return false
}

// readCall reads the last part of a function's name, or a keyword that looks like a function call.
func (w *sqlClassifier) readCall(f *parenthesisLevel) {
	name := w.foldedName(w.cur)
	e, ok := w.cat.functions[string(name)]
	w.callsUserCode = w.callsUserCode || e.userCode || !ok && w.cur.Word == lex.WNone
	switch {
	case ok:
		if string(name) == "age" && hasOneArgument(w.lex, &w.budget) { // age(xid) counts all transactions
			w.class.Footprint = Footprint{}
		}
		setsOnly := e.arg == argLocal && !e.userCode && (w.class.Reason == ReasonRead || w.class.SetsOnly)
		w.applyEffect(e)
		w.class.SetsOnly = w.class.SetsOnly || setsOnly
		w.class.Nextval = w.class.Nextval || e.nextval
		w.dynamic = w.dynamic || e.dynamic
	case w.isKeywordBeforeParenthesis(f):
		return
	default:
		w.markNotRead(ReasonUnknownFunction)
		w.addPinsIfNameIsMasked(w.cat.functionPins)
		w.class.Nextval = true
		if w.isCallEvaluatedAtRunTime() {
			w.class.Sets = w.mergeSettings(w.class.Sets, AnySetting)
		}
	}
	w.calling, w.arg = true, e.arg
}

// isCallEvaluatedAtRunTime reports whether the current name is a function that is called when the statement
// runs. The name precedes a parenthesis but is not a known function. It is not a call if the
// parenthesis holds columns, types or options, or if the name is a type used as a cast.
func (w *sqlClassifier) isCallEvaluatedAtRunTime() bool {
	if !w.evaluates || w.endsOperand(w.before) || w.cur.Word == lex.WInsert || w.cur.Word == lex.WSet {
		return false
	}
	switch w.before.Word {
	case lex.WInto, lex.WExecute, lex.WPrepare:
		return false
	case lex.WOn:
		return !w.currentTokenIsOneOf("conflict")
	case lex.WTo: // INTERVAL '1' DAY TO SECOND (2)
		return !w.currentTokenIsOneOf("second")
	}
	_, conversion := w.cat.typeNames[string(w.foldedName(w.cur))]
	return !conversion
}

// isKeywordBeforeParenthesis reports whether the current word, which is not a known function, precedes a
// parenthesis as part of SQL syntax. Words such as COALESCE, which can never name a function, are
// in the Catalog instead.
func (w *sqlClassifier) isKeywordBeforeParenthesis(f *parenthesisLevel) bool {
	if w.class.Reason == ReasonDML && w.prev.Word == lex.WOn && w.currentTokenIsOneOf("conflict") { // the conflict target of INSERT ... ON CONFLICT
		return true
	}
	switch w.cur.Word {
	case lex.WOver, lex.WFilter:
		return w.prev.Kind == lex.TClose && w.tail == tailCall
	case lex.WIlike, lex.WEscape:
		return w.isInfixOperator()
	case lex.WOperator: // OPERATOR(...) syntax; its content is checked at the closing parenthesis
		return true
	case lex.WColumns: // COLUMNS of JSON_TABLE, after the path or the path's name
		return w.prev.Kind == lex.TString || w.prev2.Word == lex.WAs
	case lex.WBy:
		return w.prev.Word == lex.WOrder || w.prev.Word == lex.WGroup || w.prev.Word == lex.WPartition
	case lex.WFirst, lex.WNext:
		return w.prev.Word == lex.WFetch
	case lex.WZone:
		return w.prev.Word == lex.WTime
	case lex.WSets:
		return w.prev.Word == lex.WGrouping
	case lex.WVarying: // a type modifier, as in CHARACTER VARYING (10)
		return w.prev.Kind == lex.TWord && !w.prev.Word.Reserved()
	case lex.WCube, lex.WRollup:
		begins := w.prev.Kind == lex.TComma || w.prev.Kind == lex.TOpen ||
			w.prev.Word == lex.WBy || w.prev.Word == lex.WAll || w.prev.Word == lex.WDistinct
		return f.state == sGroup && begins
	default:
		return false
	}
}

// isInfixOperator reports whether the current word follows an operand, perhaps with NOT in between,
// and so can only be an infix operator.
func (w *sqlClassifier) isInfixOperator() bool {
	if w.prev.Word == lex.WNot {
		return w.endsOperand(w.prev2)
	}
	return w.endsOperand(w.prev)
}

// endsOperand reports whether t, a token just before the current word, ends an operand. A function
// call cannot directly follow such a token.
func (w *sqlClassifier) endsOperand(t lex.Token) bool {
	switch t.Kind {
	case lex.TString, lex.TNumber, lex.TParam, lex.TQuoted, lex.TCloseBracket:
		return true
	case lex.TClose:
		return w.tail != tailPrefix
	case lex.TWord:
		return t.Word == lex.WNone
	default:
		return false
	}
}

// applyEffectOfOwnText is applyEffect for code in the statement itself. The Catalog does not know its settings,
// so they are always listed.
func (w *sqlClassifier) applyEffectOfOwnText(e effect) {
	w.class.Sets, e.sets = w.mergeSettings(w.class.Sets, e.sets), ""
	w.applyEffect(e)
}

func (w *sqlClassifier) applyEffect(e effect) { w.applyEffectAt(w.cur, e) }

func (w *sqlClassifier) applyEffectAt(t lex.Token, e effect) {
	if e.reason != ReasonRead {
		w.markNotReadAt(t, e.reason)
	}
	if sets := w.mergeSettings(w.class.Sets, e.sets); len(sets) <= max(maxObjectSettingsLen, len(w.class.Sets)) {
		w.class.Sets = sets
	} else {
		e.dynamic, e.userCode = true, true
	}
	w.addPin(e.pin)
	w.class.Frees |= e.frees
	w.class.Schema = w.class.Schema || e.schema
	if e.currval {
		w.class.Currval, w.class.ScopedPin = true, w.class.ScopedPin&^PinSequence
	}
	if e.scopedPin != PinNone {
		w.addScopedPins(e.scopedPin, e.schemas)
	}
	w.class.addUses(e.uses)
	if e.prepared {
		w.class.Prepared = PreparedAny
	}
	w.class.Defaults = w.class.Defaults || e.defaults
	w.class.Signals = w.class.Signals || e.signals
	w.class.UserCode = w.class.UserCode || e.userCode
	w.class.Lasting = w.class.Lasting || e.lasting || e.dynamic && w.cat.native
	w.class.Dynamic = w.class.Dynamic || e.dynamic
	w.class.Temporary = w.class.Temporary || e.temporary
	w.class.Constants = w.class.Constants || e.constants
	if e.resets != "" && w.budget.spendBytes(mergeCost(w.class.Resets, e.resets)) {
		w.class.Resets = unionOfResets(w.class.Resets, e.resets)
	}
	w.class.Locks = w.class.Locks || e.locks
	w.class.Unreplicated = w.class.Unreplicated || e.unreplicated
	if e.hiddenReads {
		w.class.Footprint = Footprint{}
	}
	w.class.Reads = w.mergeSettings(w.class.Reads, e.reads)
}

// mergeEffects returns the union of two effects, and counts the work. The first may be the zero value.
func (w *sqlClassifier) mergeEffects(a, b effect) effect {
	if !w.budget.spendBytes(a.mergeCost(b)) {
		return a
	}
	return a.orNoEffect().merge(b)
}

// foldedName returns the identifier that t stands for: without its quotes if it is quoted, and
// otherwise in lower case. The result is valid only until the next call.
func (w *sqlClassifier) foldedName(t lex.Token) []byte {
	return lex.AppendFoldedIdentifier(w.name[:0], w.text(t))
}
