package route

import (
	"bytes"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// givenValueWords lists the words that SetsOnlyGivenValues accepts. It has no type whose input depends on
// the time, as 'now' does.
var givenValueWords = strings.Fields(`select pg_catalog set_config true false null cast as
	text varchar bool boolean int integer bigint uuid`)

// maxGivenValuesText bounds the work of SetsOnlyGivenValues, which may be called for every Bind of a statement.
const maxGivenValuesText = 1 << 10

// SetsOnlyGivenValues reports whether a query only passes parameters and literals to set_config, and so sets
// the same values whenever it runs with the same parameters.
func SetsOnlyGivenValues(sql []byte) bool {
	// The meaning of a backslash or a non-ASCII byte depends on settings.
	if len(sql) > maxGivenValuesText || slices.ContainsFunc(sql, func(c byte) bool { return c == '\\' || c >= utf8.RuneSelf }) {
		return false
	}
	l, depth, afterAs := lex.Lexer{Src: sql, Conforming: true}, 0, false
	var buf [16]byte
	for t := l.Next(); t.Kind != lex.TEnd; t = l.Next() {
		switch t.Kind {
		case lex.TParam, lex.TString, lex.TNumber, lex.TCast, lex.TComma, lex.TDot, lex.TSemicolon:
		case lex.TOpen:
			depth++
		case lex.TClose:
			depth--
		case lex.TWord, lex.TQuoted:
			isAlias := afterAs && depth == 0
			if !isAlias && !slices.Contains(givenValueWords, string(lex.AppendFoldedIdentifier(buf[:0], sql[t.From:t.To]))) {
				return false
			}
		default:
			return false
		}
		afterAs = t.Word == lex.WAs
	}
	return true
}

// LocalSettingsSetBy returns the names of the settings that the calls of set_config in a query change. It reports false unless each
// call has a literal name and ends in TRUE, and SHOW can return the setting's value.
func LocalSettingsSetBy(sql []byte) (names []string, ok bool) {
	if bytes.IndexByte(sql, '\\') >= 0 { // where a literal ends depends on a setting
		return nil, false
	}
	r := codeAnalyzer{found: &codeAnalysis{budget: new(budget)}, src: sql}
	if r.tokens, ok = tokenize(sql, true, r.found.budget); !ok {
		return nil, false
	}
	for i := range r.tokens {
		if r.tokenKind(i+1) != lex.TOpen || r.identifierAt(i) != "set_config" {
			continue
		}
		name, restorable := settingsChangedBy(r.firstArgumentLiteral(i + 1))
		if !restorable || strings.Contains(name, " ") || strings.HasPrefix(name, "transaction_") || !r.lastArgumentIsTrue(i+1) || r.found.budget.exceeded() {
			return nil, false
		}
		names = append(names, name)
	}
	return names, len(names) > 0
}
