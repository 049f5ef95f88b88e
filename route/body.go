package route

import (
	"bytes"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// The source of a function is split into tokens by the SQL lexer, which PL/pgSQL shares. Analyzing
// the tokens decides where a call is routed, and whether the session must keep its server
// connection. Isolation between clients does not depend on this analysis: see Class.RunsUserCode.

// body is the result of analyzing the source of a function, a DO block or an expression.
type body struct {
	code    codeAnalysis // what the source does outside its string literals
	strings codeAnalysis // what its string literals would do as SQL; used only if the source can run dynamic SQL
}

// allNames returns the names in the code and in the string literals.
func (b *body) allNames() []string { return slices.Concat(b.code.words, b.strings.words) }

// codeAnalysis holds the names, function calls, operators and side effects found in a piece of SQL
// or PL/pgSQL code.
type codeAnalysis struct {
	effect effect   // effect of the commands in the text, such as changed settings, temporary objects and DDL
	calls  []string // distinct names that are followed by a parenthesis
	words  []string // all distinct names

	qualifiers []string // distinct names that are followed by a dot
	fields     []string // distinct names that follow a dot
	operators  []string // distinct operators, up to maxOperators

	templates bool // the text uses EXECUTE on a query that is constant except for quoted values (body_template.go)
	catches   bool // the text has an exception handler

	called map[string]bool // for each name in the text, whether it is followed by a parenthesis somewhere; a qualifier or field is also listed with a zero byte after or before it
	budget *budget
}

const (
	// maxNesting is how deep string literals inside string literals are analyzed.
	maxNesting = 4
	// maxRestarts bounds how often the lexer is restarted after input that is not SQL. Each
	// attempt may scan to the end of the text.
	maxRestarts = 200
	// maxOperators bounds the number of distinct operators that are recorded for a text.
	maxOperators = 100
)

// analyzeFunctionSource analyzes the source code of a function or DO block. If otherLanguage is true, the code
// is neither SQL nor PL/pgSQL: it is then assumed to run dynamic SQL, and its double-quoted tokens
// are treated as string literals.
func analyzeFunctionSource(text string, otherLanguage bool) body {
	return analyzeSource([]byte(text[:min(len(text), maxSource+1)]), otherLanguage, new(budget), new(budget))
}

// analyzeSource implements analyzeFunctionSource. String literals have their own budget, because they
// are only data unless the source runs dynamic SQL.
func analyzeSource(src []byte, otherLanguage bool, code, literals *budget) body {
	if len(src) > maxSource {
		return unanalyzedBody
	}
	b := body{code: codeAnalysis{effect: noEffect, budget: code}, strings: codeAnalysis{effect: noEffect, budget: literals}}
	r := codeAnalyzer{found: &b.code, strings: &b.strings, otherLanguage: otherLanguage, first: true}
	if valid := r.read(src); !valid || otherLanguage {
		b.code.effect = b.code.effect.merge(dynamicSQL)
	}
	b.code.effect.lasting = otherLanguage // the language's interpreter has global variables
	// The server parses the source at each call, perhaps with standard_conforming_strings off.
	// Literals then end elsewhere, so that other words are code.
	if !otherLanguage && bytes.Contains(src, []byte(`\'`)) {
		if tokens, valid := tokenize(src, false, code); valid {
			r.tokens = tokens
			r.readTokens()
		}
	}
	if code.exceeded() {
		return unanalyzedBody
	}
	if literals.exceeded() {
		b.strings = unanalyzedBody.strings
	}
	if Timely(src) {
		b.code.effect.uses |= usesTime
	}
	for _, found := range []*codeAnalysis{&b.code, &b.strings} {
		found.called, found.budget = nil, nil
		if found.effect.manySettings { // their names are lost, so they cannot be queried afterwards
			found.effect.pin |= PinSetting
		}
	}
	return b
}

// dynamicSQL is the effect of running SQL that is computed at run time.
var dynamicSQL = effect{reason: ReasonDynamic, dynamic: true, userCode: true, nextval: true}

// codeAnalyzer analyzes one text: a function body, or a string literal inside a body.
type codeAnalyzer struct {
	found         *codeAnalysis
	strings       *codeAnalysis // collects the names and side effects found inside string literals
	otherLanguage bool
	depth         int  // number of string literals that enclose the text
	first         bool // the text may begin with a command

	src       []byte
	tokens    []lex.Token
	temporary bool // the current command creates a temporary object that outlives the transaction
}

// read analyzes src, and reports whether it consists entirely of valid SQL tokens.
func (r *codeAnalyzer) read(src []byte) (valid bool) {
	r.src = src
	r.tokens, valid = tokenize(src, true, r.found.budget)
	r.readTokens()
	return valid
}

func (r *codeAnalyzer) readTokens() {
	for i, t := range r.tokens {
		if r.found.budget.exceeded() {
			return
		}
		switch t.Kind {
		case lex.TSemicolon:
			r.endCommand()
		case lex.TString:
			r.readLiteral(i)
		case lex.TWord:
			r.readName(i)
		case lex.TQuoted:
			if r.readName(i); r.otherLanguage {
				r.readLiteral(i)
			}
		case lex.TOperator:
			r.readOperator(string(r.tokenText(i)))
		case lex.TUnicode: // Unicode escapes are not decoded, so the identifier may name anything
			r.addEffect(dynamicSQL)
		}
	}
	r.endCommand()
}

// tokenize returns the tokens of src. It skips bytes that begin no token, as in a fragment of a
// statement or in another language. It stops when the budget is exceeded.
func tokenize(src []byte, conforming bool, work *budget) (tokens []lex.Token, valid bool) {
	from := 0
	for restarts := range maxRestarts {
		l := lex.Lexer{Src: src[from:], Conforming: conforming}
		t := l.Next()
		for ; t.Kind != lex.TEnd && t.Kind != lex.TBad; t = l.Next() {
			if !work.spend(1) {
				return nil, false
			}
			t.From, t.To = t.From+int32(from), t.To+int32(from)
			tokens = append(tokens, t)
		}
		if t.Kind == lex.TEnd {
			return tokens, restarts == 0
		}
		if !work.spend(1) || !work.spendBytes(l.Wasted) {
			return nil, false
		}
		tokens = append(tokens, lex.Token{Kind: lex.TBad})
		from += int(t.From) + 1
	}
	return tokens, false
}

// tokenKind returns the kind of token i, or lex.TEnd if i is out of range.
func (r *codeAnalyzer) tokenKind(i int) lex.Kind {
	if i < 0 || i >= len(r.tokens) {
		return lex.TEnd
	}
	return r.tokens[i].Kind
}

// tokenText returns token i as it is written.
func (r *codeAnalyzer) tokenText(i int) []byte {
	if r.tokenKind(i) == lex.TEnd {
		return nil
	}
	return r.src[r.tokens[i].From:r.tokens[i].To]
}

// identifierAt returns the identifier or keyword that token i stands for, or "" for any other token.
func (r *codeAnalyzer) identifierAt(i int) string {
	if k := r.tokenKind(i); k != lex.TWord && k != lex.TQuoted {
		return ""
	}
	return string(lex.AppendFoldedIdentifier(nil, r.tokenText(i)))
}

func (r *codeAnalyzer) addEffect(e effect) {
	r.found.budget.spendBytes(r.found.effect.mergeCost(e))
	r.found.effect = r.found.effect.merge(e)
}

// readOperator records an operator. A source with too many distinct operators counts as dynamic
// SQL.
func (r *codeAnalyzer) readOperator(operator string) {
	if operator == "!=" { // as in PostgreSQL's scanner
		operator = "<>"
	}
	switch {
	case slices.Contains(r.found.operators, operator):
	case len(r.found.operators) == maxOperators:
		r.addEffect(dynamicSQL)
	default:
		r.found.operators = append(r.found.operators, operator)
	}
}

// readLiteral analyzes the content of string literal i as SQL.
func (r *codeAnalyzer) readLiteral(i int) {
	if r.depth == maxNesting || !r.strings.budget.spendBytes(len(r.tokenText(i))) {
		return
	}
	appended := string(r.tokenText(i-1)) == "||"
	inner := codeAnalyzer{found: r.strings, strings: r.strings, depth: r.depth + 1, first: !appended}
	content, _ := unquote(r.tokenText(i))
	inner.read(content)
}

// unquote returns the content of a string literal. exact is false if the literal has backslash
// escapes, of which only the common ones are decoded.
func unquote(literal []byte) (content []byte, exact bool) {
	if literal[0] == '$' {
		tag := 2 + bytes.IndexByte(literal[1:], '$')
		return literal[tag : len(literal)-tag], true
	}
	quote := literal[len(literal)-1:]
	prefix := bytes.Index(literal, quote)
	content = literal[prefix+1 : len(literal)-1]
	exact = prefix == 0 || bytes.IndexByte(content, '\\') < 0
	if !exact {
		content = []byte(escapeReplacer.Replace(string(content)))
	}
	return bytes.ReplaceAll(content, bytes.Repeat(quote, 2), quote), exact
}

var escapeReplacer = strings.NewReplacer(`\\`, `\`, `\n`, "\n", `\r`, "\r", `\t`, "\t", `\'`, "''")

// readName records the identifier or keyword at token i, and any side effect that it implies, such
// as a changed setting.
func (r *codeAnalyzer) readName(i int) {
	name, call := r.identifierAt(i), r.tokenKind(i+1) == lex.TOpen
	switch {
	case name == "": // a long name whose truncation is not known may name anything
		r.addEffect(dynamicSQL)
		return
	case name == "set_config" && call:
		r.readSetConfig(i + 1)
		return
	case name == "current_setting" && call:
		r.readCurrentSetting(i + 1)
	case strings.HasPrefix(name, "pg_temp"):
		r.addEffect(effect{reason: ReasonSessionState, pin: PinTemporary, temporary: true})
	case r.tokenKind(i) == lex.TWord:
		r.readKeyword(i, name)
	}
	r.found.addWord(name, call)
	if r.tokenKind(i+1) == lex.TDot && !r.found.called[name+"\x00"] {
		r.found.called[name+"\x00"], r.found.qualifiers = true, append(r.found.qualifiers, name)
	}
	if r.tokenKind(i-1) == lex.TDot && !r.found.called["\x00"+name] {
		r.found.called["\x00"+name], r.found.fields = true, append(r.found.fields, name)
	}
}

func (c *codeAnalysis) addWord(word string, call bool) {
	if c.called == nil {
		c.called = make(map[string]bool)
	}
	called, known := c.called[word]
	if !known {
		c.words = append(c.words, word)
	}
	if call && !called {
		c.calls = append(c.calls, word)
	}
	c.called[word] = called || call
}

// readKeyword records the side effect of the word at token i, if it is a keyword such as EXECUTE or
// TEMP, or begins a command.
func (r *codeAnalyzer) readKeyword(i int, word string) {
	switch previous := r.identifierAt(i - 1); {
	case word == "execute" && r.isConstantQueryWithQuotedValues(i+1):
		r.addEffect(queryTemplate)
		r.found.templates = true
	case word == "execute" && r.tokenKind(i-1) != lex.TDot: // also matches the EXECUTE in RETURN QUERY, FOR ... IN and OPEN ... FOR
		// at the very start this is the SQL command EXECUTE, since a PL/pgSQL body would begin with
		// a block
		if r.addEffect(dynamicSQL); i == 0 && r.first {
			r.addEffect(effect{reason: ReasonSessionState, prepared: true})
		}
	case word == "temp" || word == "temporary":
		switch previous {
		case "create", "replace", "local", "global", "into":
			r.temporary = true
			r.addEffect(effect{reason: ReasonRead, temporary: true})
		}
	case word == "drop" && previous == "commit": // ON COMMIT DROP
		r.temporary = false
	case word == "when" && previous == "exception":
		r.found.catches = true
	case word == "hold" && previous == "with":
		r.addEffect(effect{reason: ReasonSessionState, pin: PinCursor})
	case r.beginsCommand(i):
		r.readCommand(i, word)
	}
}

// beginsCommand reports whether word i may be the first word of a command.
func (r *codeAnalyzer) beginsCommand(i int) bool {
	switch r.tokenKind(i + 1) {
	case lex.TMark, lex.TDot, lex.TComma, lex.TClose, lex.TSemicolon, lex.TOpen, lex.TOpenBracket, lex.TCast:
		return false // the word is a variable, a column or a function
	}
	if string(r.tokenText(i+1)) == "=" {
		return false
	}
	switch r.identifierAt(i - 1) {
	case "begin", "then", "else", "loop", "atomic", "as", "do":
		return true
	}
	return i == 0 && r.first || r.tokenKind(i-1) == lex.TSemicolon
}

// readCommand records the session state that the command beginning with word i creates or removes.
func (r *codeAnalyzer) readCommand(i int, word string) {
	switch word {
	case "set", "reset":
		r.readSet(i + 1)
	case "do": // the nested block is a string literal, in any language
		if r.tokenKind(i+1) == lex.TString || r.identifierAt(i+1) == "language" {
			r.addEffect(dynamicSQL)
		}
	case "prepare":
		r.addEffect(effect{reason: ReasonSessionState, pin: PinPrepared, prepared: true})
	case "deallocate":
		r.addEffect(effect{reason: ReasonSessionState, frees: PinPrepared, prepared: true})
	case "discard":
		r.addEffect(effect{reason: ReasonSessionState, frees: ^PinNone, prepared: true})
	case "open":
		r.addEffect(effect{reason: ReasonRead, uses: opensCursor})
	case "show":
		r.readShow(i + 1)
	case "close":
		r.addEffect(effect{reason: ReasonRead, frees: PinCursor})
	case "unlisten":
		r.addEffect(effect{reason: ReasonSessionState, frees: PinListen})
	case "listen":
		r.addEffect(effect{reason: ReasonSessionState, pin: PinListen})
	case "load":
		if r.tokenKind(i+1) != lex.TWord { // otherwise "load" is a column, as in THEN load END
			r.addEffect(effect{reason: ReasonSessionState, pin: PinLibrary})
		}
	case "create", "alter", "drop":
		temporary := false
		for j := i + 1; j <= i+4; j++ {
			temporary = temporary || r.identifierAt(j) == "temp" || r.identifierAt(j) == "temporary"
		}
		object := r.identifierAt(i + 1)
		defaults := word == "alter" && (object == "role" || object == "user" || object == "database")
		r.addEffect(effect{reason: ReasonUtility, schema: !temporary, defaults: defaults})
		if word == "drop" {
			r.addEffect(effect{reason: ReasonUtility, frees: PinTemporary})
		}
	}
}

// endCommand is called at the end of each command. If the command created a temporary object
// without ON COMMIT DROP, it records that the session must keep its server connection.
func (r *codeAnalyzer) endCommand() {
	if r.temporary {
		r.addEffect(effect{reason: ReasonSessionState, pin: PinTemporary})
	}
	r.temporary = false
}
