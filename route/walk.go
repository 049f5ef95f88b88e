package route

import (
	"strings"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// The walker follows the skeleton of a query: which parenthesis is a subquery,
// where a FROM list or a WITH list stands, which identifier is a relation, an
// alias or a function. Everything between is one soup of expressions in which
// an identifier before a parenthesis is a call. It need only be right about
// texts some PostgreSQL accepts, for all others fail on every server; so each
// rule below leans on a rule of src/backend/parser/gram.y.
type walker struct {
	lex                    lex.Lexer
	cat                    *Catalog
	prev2, prev, cur, next lex.Token
	before                 lex.Token // what stood before the present (qualified) name

	class       Class
	writeEffect effect // what the relations named leave behind when they are written
	depth       int    // of parentheses and brackets; frames[depth] is the present one
	frames      [maxDepth]frame
	ctes        [maxCTEs]span // names of WITH that can be seen from here
	nctes       int

	target           bool    // the next name is that of a relation to be written
	anyNameIsTarget  bool    // any name may be
	evaluates        bool    // expressions that follow are computed when the statement runs
	calling          bool    // the next parenthesis holds the arguments of a call
	arg              argRule // of that call
	tail             tail    // what the parenthesis closed last was
	atomic           int     // inside BEGIN ATOMIC ... END: open ENDs
	dynamic          bool    // a function that runs dynamic SQL is called
	dependsOnLiteral bool    // what a literal says has counted
	name             [lex.MaxName]byte

	fields         effect // of the names x.name that are calls if x is the alias of a function
	functionInFrom bool
	sourceList     bool // FROM or USING of a data modification has begun: any later name may be a relation

	definitionText bool // the text is that of a view, a policy or a domain, whose relations need no keys
}

const (
	maxDepth = 100
	maxCTEs  = 32
)

// span is src[from:to], a name as it was written.
type span struct{ from, to int32 }

// frame is one level of parentheses.
type frame struct {
	state     state
	arg       argRule
	fresh     bool // nothing has been read in it yet
	query     bool // a SELECT has: FROM begins a list
	recursive bool // its WITH is WITH RECURSIVE
	body      bool // it is the query of a WITH item
	tail      tail
	commas    int8 // as many as have been read, up to 3
	ctes      int8 // how many names of WITH could be seen before it
	name      span // the WITH item that is being read in it, or the setting in the arguments of set_config
}

// tail is what may stand behind a parenthesis.
type tail uint8

const (
	tailOperand  tail = iota // what follows an operand
	tailCall                 // the same, or OVER and FILTER: arguments, WITHIN GROUP, FILTER
	tailPrefix               // an expression: DISTINCT ON
	tailOperator             // an expression: OPERATOR
)

// state is what may stand next in a frame.
type state uint8

const (
	sExpr      state = iota // expressions
	sGroup                  // the same in GROUP BY
	sItem                   // a relation, function or subquery of a FROM list
	sSample                 // the method of a TABLESAMPLE
	sAfterItem              // behind such an item: its alias, or a join, or a comma
	sOn                     // the same behind ON or USING: expressions, a join, or a comma
	sColumns                // a list of column names, perhaps with types
	sCTE                    // the name of a WITH item
	sCTEAs                  // what is between the name and the query
	sCTENext                // a comma, or the statement that WITH belongs to
	sSearch                 // SEARCH or CYCLE of a WITH item, as far as SET
	sSearchSet              // and from SET on
)

func (w *walker) advance() {
	w.prev2, w.prev, w.cur, w.next = w.prev, w.cur, w.next, w.lex.Next()
}

func (w *walker) frame() *frame { return &w.frames[min(w.depth, maxDepth-1)] }

// markNotRead notes why the statement is not a read; the first reason stays.
func (w *walker) markNotRead(r Reason) { w.markNotReadAt(w.cur, r) }

func (w *walker) markNotReadAt(t lex.Token, r Reason) {
	switch r {
	case ReasonUnreadable, ReasonUnknownFunction, ReasonUnknownRelation:
		w.class.UserCode = true
	}
	w.class.SetsOnly = false
	if w.class.Reason == ReasonRead {
		w.class.Reason, w.class.At = r, int(t.From)
	}
}

func (w *walker) addPin(p Pin) {
	w.class.Pin |= p
	w.class.Temporary = w.class.Temporary || p&PinTemporary != 0
}

// atEnd reports whether the statement ends before the present token.
func (w *walker) atEnd() bool {
	switch w.cur.Kind {
	case lex.TEnd, lex.TBad:
		return true
	case lex.TSemicolon: // those of CREATE RULE and BEGIN ATOMIC do not end it
		return w.depth == 0 && w.atomic == 0
	default:
		return false
	}
}

// readToEnd reads to the end of the statement.
func (w *walker) readToEnd() {
	for !w.atEnd() {
		w.readToken()
	}
	if w.depth != 0 {
		w.markNotRead(ReasonUnreadable)
	}
}

// readParenthesized reads from an opening parenthesis to behind the closing one.
func (w *walker) readParenthesized() {
	for depth := w.depth; !w.atEnd(); {
		w.readToken()
		if w.depth <= depth {
			return
		}
	}
}

// readToken reads one token.
func (w *walker) readToken() {
	f := w.frame()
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

func (w *walker) readOperator() {
	e, known := w.cat.operators[string(w.text(w.cur))]
	if e.reason != ReasonRead {
		w.markNotRead(ReasonOperator)
	}
	w.class.UserCode = w.class.UserCode || e.userCode || !known
	w.class.Timed = w.class.Timed || e.timed
	if e.hiddenReads {
		w.class.Footprint = Footprint{}
	}
}

// text is what a token says. If it is a literal that is asked, the class depends on it (see known).
func (w *walker) text(t lex.Token) []byte {
	w.dependsOnLiteral = w.dependsOnLiteral || t.Kind == lex.TString || t.Kind == lex.TNumber
	return w.lex.Src[t.From:t.To]
}

// openParenthesis enters a parenthesis or bracket.
func (w *walker) openParenthesis(f *frame) {
	child := frame{fresh: true, arg: w.arg, ctes: int8(w.nctes)}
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
		child = frame{}
	}
	*w.frame() = child
}

// followsAlias reports whether the parenthesis behind an item of a FROM list holds its
// columns: behind an alias, or behind AS without one.
func (w *walker) followsAlias() bool {
	switch {
	case w.prev.Kind == lex.TQuoted, w.prev.Word == lex.WAs:
		return true
	default:
		return w.prev.Kind == lex.TWord && !w.prev.Word.Reserved() && w.prev.Word != lex.WRepeatable
	}
}

// closeParenthesis leaves a parenthesis or bracket.
func (w *walker) closeParenthesis(f *frame) {
	if w.depth == 0 {
		w.markNotRead(ReasonUnreadable)
		return
	}
	w.checkSettingArgument(f)
	if f.arg == argLocal {
		name := strings.ToLower(string(w.lex.Src[f.name.from:f.name.to]))
		if f.commas != 2 || w.prev.Word != lex.WTrue || w.prev2.Kind != lex.TComma {
			w.recordSettingChange(name)
		} else if isCustomSetting(name) {
			w.class.Local, w.class.Name = true, Union(w.class.Name, name)
		}
	}
	if f.tail == tailOperator {
		w.checkOperatorSyntax(f)
	}
	w.nctes, w.tail = int(f.ctes), f.tail
	w.depth--
	if parent := w.frame(); f.body && !parent.recursive {
		w.addCTE(parent.name)
	}
}

// checkOperatorSyntax makes sure that OPERATOR (...) holds an operator: the word could be the
// name of a function, if of none that is known.
func (w *walker) checkOperatorSyntax(f *frame) {
	star := w.prev2.Kind == lex.TOpen && string(w.text(w.prev)) == "*"
	if w.prev.Kind != lex.TOperator || star {
		w.markNotRead(ReasonUnknownFunction)
	}
	f.tail = tailPrefix
}

// addCTE makes the name of a WITH item visible.
func (w *walker) addCTE(name span) {
	if w.nctes < maxCTEs { // beyond, they are relations not known
		w.ctes[w.nctes] = name
		w.nctes++
	}
}

func (w *walker) readComma(f *frame) {
	f.commas = min(f.commas+1, 3)
	switch f.state {
	case sAfterItem, sOn:
		f.state = sItem
	case sCTENext, sSearchSet:
		f.state = sCTE
	}
	w.checkSettingArgument(f)
}

// checkSettingArgument looks at the first argument of current_setting and set_config, which
// ends here: whether it is a string and nothing else, but for the type that
// PostgreSQL itself puts behind it when it prints an expression.
func (w *walker) checkSettingArgument(f *frame) {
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

// isNodeIndependentSetting reports whether the setting, in any case, is one of nodeIndependentSettings.
func (w *walker) isNodeIndependentSetting(name []byte) bool {
	if len(name) > lex.MaxName {
		return false
	}
	for i, c := range name {
		w.name[i] = lex.Lower[c]
	}
	if _, ok := nodeIndependentSettings[string(w.name[:len(name)])]; ok {
		return true
	}
	return w.recordSettingRead(string(w.name[:len(name)]))
}
