package route

import (
	"strings"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// sqlClassifier classifies SQL in one pass, without building a parse tree. It tracks only the outline of a
// query: which parenthesis is a subquery, where FROM and WITH lists are, and whether an identifier
// is a relation, an alias or a function. Everything else is treated as expressions, in which an
// identifier before a parenthesis is a call. It need only be right about texts that some PostgreSQL
// version accepts, because all others fail on every server. So each of its rules relies on a rule
// of src/backend/parser/gram.y.
type sqlClassifier struct {
	lex                    lex.Lexer
	cat                    *Catalog
	prev2, prev, cur, next lex.Token
	before                 lex.Token // the token that precedes the current name and its schema qualifier, if any

	budget        budget // the work on the whole text
	literalBudget budget // the work on string literals that may be run as SQL
	unseen        []byte // the statement's Class.Unseen
	class         Class
	writeEffect   effect // side effects, such as triggers, of writing the relations named so far
	depth         int    // nesting depth of parentheses and brackets; frames[depth] is the current frame
	frames        [maxDepth]parenthesisLevel
	ctes          [maxCTEs]span // the WITH names that are in scope
	nctes         int

	target           bool    // the next name is the relation that the statement writes
	anyNameIsTarget  bool    // any name in the statement may be a relation that it writes
	onlyQueries      bool    // the statement is a query that writes none of the relations that it names
	evaluates        bool    // the following expressions are evaluated when the statement runs
	calling          bool    // the next parenthesis holds the arguments of a call
	arg              argRule // whether the next parenthesis holds the arguments of set_config or current_setting
	tail             tail    // what may follow the most recently closed parenthesis
	atomic           int     // inside BEGIN ATOMIC: the number of ENDs still expected
	dynamic          bool    // the statement calls a function that runs dynamic SQL
	callsUserCode    bool    // a function or operator that is user code, or unknown, has been read
	dependsOnLiteral bool    // the class depends on the value of a literal
	name             [lex.MaxName]byte

	// side effects of expressions x.name, which apply only if x turns out to be the alias of a
	// function in FROM
	fields         effect
	functionInFrom bool
	// the FROM or USING clause of an UPDATE, DELETE or MERGE has begun, so any later name may be a
	// relation
	sourceList bool

	// the text defines a view, a policy or a domain, so the names of the tables that it reads are
	// not recorded
	definitionText bool

	obstacles *[]followerReadBlocker // if not nil, collects the constructs that require the leader
}

const (
	maxDepth = 100
	maxCTEs  = 32
)

// span is the byte range of a name in the SQL text.
type span struct{ from, to int32 }

// parenthesisLevel is the classifier's state for one level of parentheses.
type parenthesisLevel struct {
	state     state
	arg       argRule
	fresh     bool // no token has been read yet at this level of parentheses
	query     bool // this level has a SELECT, so FROM begins a list of relations
	recursive bool // the WITH clause at this level is WITH RECURSIVE
	body      bool // these parentheses enclose the query of a WITH item
	tail      tail
	commas    int8 // number of commas so far, up to 3
	ctes      int8 // number of WITH names in scope at the opening parenthesis
	name      span // name of the current WITH item, or of the setting passed to set_config
}

// tail says what may follow a closing parenthesis.
type tail uint8

const (
	tailOperand tail = iota // whatever may follow an operand
	// anything that may follow an operand, and also OVER or FILTER; used after a call's arguments,
	// WITHIN GROUP (...) and FILTER (...)
	tailCall
	tailPrefix   // an expression follows, as after DISTINCT ON (...)
	tailOperator // an expression follows, as after OPERATOR (...)
)

// state says which part of a query the classifier expects next at one level of parentheses.
type state uint8

const (
	sExpr      state = iota // expressions
	sGroup                  // expressions in GROUP BY
	sItem                   // a relation, function or subquery of a FROM list
	sSample                 // the method of a TABLESAMPLE
	sAfterItem              // after a FROM item: its alias, a join or a comma
	sOn                     // after ON or USING: expressions, a join or a comma
	sColumns                // a list of column names, perhaps with types
	sCTE                    // the name of a WITH item
	sCTEAs                  // the tokens between a WITH item's name and its query
	sCTENext                // a comma, or the statement that WITH belongs to
	sSearch                 // SEARCH or CYCLE of a WITH item, up to SET
	sSearchSet              // SEARCH or CYCLE of a WITH item, from SET on
)

func (w *sqlClassifier) advance() {
	w.prev2, w.prev, w.cur, w.next = w.prev, w.cur, w.next, w.lex.Next()
}

func (w *sqlClassifier) currentFrame() *parenthesisLevel { return &w.frames[min(w.depth, maxDepth-1)] }

// markNotRead records why the statement is not a read. Only the first reason is kept.
func (w *sqlClassifier) markNotRead(r Reason) { w.markNotReadAt(w.cur, r) }

func (w *sqlClassifier) markNotReadAt(t lex.Token, r Reason) {
	switch r {
	case ReasonUnreadable, ReasonUnknownFunction, ReasonUnknownRelation:
		w.class.UserCode = true
	}
	switch r {
	case ReasonRelation, ReasonNodeSpecific, ReasonSessionState, ReasonVolatile, ReasonLocking:
	default:
		w.onlyQueries = false
	}
	replacesSetConfig := w.class.SetsOnly && r != w.class.Reason // which alone does not need the leader
	w.class.SetsOnly = false
	if w.obstacles != nil {
		w.recordFollowerReadBlocker(t, r)
	}
	if w.class.Reason == ReasonRead || replacesSetConfig {
		w.class.Reason, w.class.At = r, int(t.From)
	}
}

func (w *sqlClassifier) addPin(p Pin) {
	w.class.Pin |= p
	w.class.ScopedPin &^= p
	w.class.Temporary = w.class.Temporary || p&PinTemporary != 0
}

// atEnd reports whether the statement ends before the current token.
func (w *sqlClassifier) atEnd() bool {
	switch w.cur.Kind {
	case lex.TEnd, lex.TBad:
		return true
	case lex.TSemicolon: // semicolons inside CREATE RULE and BEGIN ATOMIC do not end the statement
		return w.depth == 0 && w.atomic == 0
	default:
		return false
	}
}

// readToEnd reads to the end of the statement.
func (w *sqlClassifier) readToEnd() {
	for !w.atEnd() {
		w.readToken()
	}
	if w.depth != 0 {
		w.markNotRead(ReasonUnreadable)
	}
}

// readParenthesized reads from an opening parenthesis through the matching closing one.
func (w *sqlClassifier) readParenthesized() {
	for depth := w.depth; !w.atEnd(); {
		w.readToken()
		if w.depth <= depth {
			return
		}
	}
}

// readToken reads one token.
func (w *sqlClassifier) readToken() {
	f := w.currentFrame()
	switch w.cur.Kind {
	case lex.TWord:
		w.readWord(f)
	case lex.TQuoted:
		w.readIdentifier(f)
	case lex.TUnicode:
		w.markNotRead(ReasonUnreadable)
		w.addPin(PinUnread)
		if f.state == sItem {
			f.state = sAfterItem
		}
	case lex.TString:
		if f.arg != argNone && f.commas == 0 && w.prev.Kind == lex.TOpen && w.text(w.cur)[0] == '\'' {
			f.name = span{w.cur.From + 1, w.cur.To - 1}
		}
	case lex.TOperator:
		w.readOperator()
	case lex.TOpen, lex.TOpenBracket:
		w.openParenthesis(f)
	case lex.TClose, lex.TCloseBracket:
		w.closeParenthesis(f)
	case lex.TComma:
		w.readComma(f)
	}
	f.fresh = false
	w.advance()
}

func (w *sqlClassifier) readOperator() {
	e, known := w.cat.operators[string(w.text(w.cur))]
	if e.reason != ReasonRead {
		w.markNotRead(ReasonOperator)
	}
	w.class.UserCode = w.class.UserCode || e.userCode || !known
	w.class.Lasting = w.class.Lasting || e.lasting
	w.callsUserCode = w.callsUserCode || e.userCode || !known
	w.class.addUses(e.uses)
	w.class.Constants = w.class.Constants || e.constants || includesConstantSetting(e.sets)
	w.class.Reads = w.mergeSettings(w.class.Reads, e.reads)
	if e.hiddenReads {
		w.class.Footprint = Footprint{}
	}
}

// text returns the source text of t. If t is a literal, it also records that the classification
// depends on the literal's value, and so must not be cached.
func (w *sqlClassifier) text(t lex.Token) []byte {
	w.dependsOnLiteral = w.dependsOnLiteral || t.Kind == lex.TString || t.Kind == lex.TNumber
	return w.lex.Src[t.From:t.To]
}

// openParenthesis enters a parenthesis or bracket.
func (w *sqlClassifier) openParenthesis(f *parenthesisLevel) {
	child := parenthesisLevel{fresh: true, arg: w.arg, ctes: int8(w.nctes)}
	switch {
	case w.calling || w.prev.Word == lex.WGroup || w.prev.Word == lex.WFilter:
		child.tail = tailCall
	case w.prev.Word == lex.WOn && w.prev2.Word == lex.WDistinct:
		child.tail = tailPrefix
	case w.prev.Word == lex.WOperator:
		child.tail = tailOperator
	}
	switch {
	case w.calling, w.cur.Kind == lex.TOpenBracket:
	case f.state == sItem: // a subquery, or a join in parentheses
		child.state, f.state = sItem, sAfterItem
	case f.state == sAfterItem && w.followsAlias(), f.state == sColumns:
		child.state = sColumns
	case f.state == sCTEAs && (w.prev.Word == lex.WAs || w.prev.Word == lex.WMaterialized):
		child.body, f.state = true, sCTENext
	case f.state == sCTEAs:
		child.state = sColumns
	case f.state == sGroup && w.prev.Word == lex.WSets:
		child.state = sGroup
	}
	w.calling, w.arg = false, argNone
	w.depth++
	if w.depth >= maxDepth {
		w.markNotRead(ReasonUnreadable)
		child = parenthesisLevel{}
	}
	*w.currentFrame() = child
}

// followsAlias reports whether the current parenthesis, after a FROM item, follows an alias or a
// bare AS, and so lists the item's columns.
func (w *sqlClassifier) followsAlias() bool {
	switch {
	case w.prev.Kind == lex.TQuoted, w.prev.Word == lex.WAs:
		return true
	default:
		return w.prev.Kind == lex.TWord && !w.prev.Word.Reserved() && w.prev.Word != lex.WRepeatable
	}
}

// closeParenthesis leaves a parenthesis or bracket.
func (w *sqlClassifier) closeParenthesis(f *parenthesisLevel) {
	if w.depth == 0 {
		w.markNotRead(ReasonUnreadable)
		return
	}
	w.checkSettingArgument(f)
	if f.arg == argLocal {
		name := strings.ToLower(string(w.lex.Src[f.name.from:f.name.to]))
		w.class.Constants = w.class.Constants || isConstantSetting(name)
		w.class.SetsComputedName = w.class.SetsComputedName || name == ""
		if f.commas != 2 || w.prev.Word != lex.WTrue || w.prev2.Kind != lex.TComma {
			w.recordSettingChange(name)
		} else if name == "seed" || name == "" { // the seed outlasts the transaction, so the connection needs a reset
			w.class.UserCode = true
		} else if isCustomSetting(name) {
			w.class.Local, w.class.Name = true, w.mergeSettings(w.class.Name, name)
		} else if name == "role" || name == "search_path" {
			w.class.Local = true
		}
	}
	if f.tail == tailOperator {
		w.checkOperatorSyntax(f)
	}
	w.nctes, w.tail = int(f.ctes), f.tail
	w.depth--
	if parent := w.currentFrame(); f.body && !parent.recursive {
		w.addCTE(parent.name)
	}
}

// checkOperatorSyntax checks that OPERATOR (...) contains an operator. Otherwise it is a call of an
// unknown function with that name.
func (w *sqlClassifier) checkOperatorSyntax(f *parenthesisLevel) {
	star := w.prev2.Kind == lex.TOpen && string(w.text(w.prev)) == "*"
	if w.prev.Kind != lex.TOperator || star {
		w.markNotRead(ReasonUnknownFunction)
	}
	f.tail = tailPrefix
}

// addCTE brings the name of a WITH item into scope.
func (w *sqlClassifier) addCTE(name span) {
	if w.nctes < maxCTEs { // WITH names beyond the limit are treated as ordinary relations
		w.ctes[w.nctes] = name
		w.nctes++
	}
}

func (w *sqlClassifier) readComma(f *parenthesisLevel) {
	f.commas = min(f.commas+1, 3)
	switch f.state {
	case sAfterItem, sOn:
		f.state = sItem
	case sCTENext, sSearchSet:
		f.state = sCTE
	}
	w.checkSettingArgument(f)
}

// checkSettingArgument checks the first argument of current_setting or set_config, which ends at
// the current token. It must be a single string literal, optionally with the ::text that PostgreSQL
// adds when it prints an expression.
func (w *sqlClassifier) checkSettingArgument(f *parenthesisLevel) {
	last := w.prev
	if w.prev2.Kind == lex.TCast && string(w.foldedName(w.prev)) == "text" {
		last = lex.Token{To: w.prev2.From}
	}
	plain := f.name.to > 0 && last.To == f.name.to+1
	switch {
	case f.arg == argLocal && f.commas == 1 && !plain:
		f.name = span{}
	case f.arg == argSetting:
		f.arg = argNone
		if !plain || !w.isNodeIndependentSetting(w.lex.Src[f.name.from:f.name.to]) {
			w.markNotReadAt(w.prev, ReasonNodeSpecific)
		}
	}
}

// isNodeIndependentSetting reports whether a follower may read the named setting, in any letter
// case. It records the read of a custom setting.
func (w *sqlClassifier) isNodeIndependentSetting(name []byte) bool {
	if len(name) > lex.MaxName {
		return false
	}
	for i, c := range name {
		w.name[i] = lex.Lower[c]
	}
	if _, ok := nodeIndependentSettings[string(w.name[:len(name)])]; ok {
		w.class.ReadsModes = w.class.ReadsModes || isModeSetting(string(w.name[:len(name)]))
		return true
	}
	return w.recordSettingRead(string(w.name[:len(name)]))
}
