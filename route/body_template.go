package route

import (
	"regexp"
	"strings"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// queryTemplate is the effect of a PL/pgSQL EXECUTE whose query text is constant except for quoted
// identifiers and literals. Such a query's commands and functions are visible in the source, so the
// proxy need not ask the server for the session state afterwards, which costs milliseconds after
// other dynamic SQL. The query's tables are not known, so it runs on the leader. The connection is
// reset for the next client, as after any user code.

var queryTemplate = effect{reason: ReasonDynamic, userCode: true, nextval: true, unreplicated: true}

var (
	beginsQuery    = regexp.MustCompile(`^\s*(select|insert|update|delete|merge|with|values|table)\s`)
	quotedFormat   = regexp.MustCompile(`%(\d+\$)?[il]|%%`)
	insertedInto   = regexp.MustCompile(`\binto\s+[\w.\x00]+`)
	computedCall   = regexp.MustCompile(`\x00[\w\x00]*\s*(\(|/\*|--)`)
	splitToken     = regexp.MustCompile(`\w\x01+\w|\w\s*\x01[\s\x01]*\(`)
	quoteFunctions = map[string]bool{"quote_ident": true, "quote_literal": true, "quote_nullable": true}
)

// isConstantQueryWithQuotedValues reports whether the expression after EXECUTE, which begins at token i, is a query
// whose text is constant except for quoted identifiers and literals.
func (r *codeAnalyzer) isConstantQueryWithQuotedValues(i int) bool {
	// the query text, with a byte 0 in place of each quoted value and a byte 1 after each constant
	// part
	var text strings.Builder
	for {
		if !r.found.budget.spend(1) || !r.found.budget.spendBytes(len(r.tokenText(i))) {
			return false
		}
		switch {
		case r.tokenKind(i) == lex.TString:
			content, exact := unquote(r.tokenText(i))
			if !exact {
				return false
			}
			text.WriteString(strings.ToLower(string(content)) + "\x01")
			i++
		case r.tokenKind(i+1) == lex.TOpen && quoteFunctions[r.identifierAt(i)]:
			text.WriteByte(0)
			i = r.findClosingParenthesis(i+1) + 1
		case r.tokenKind(i+1) == lex.TOpen && r.identifierAt(i) == "format":
			if !r.found.budget.spend(len(r.tokenText(i+2)) / 2) {
				return false
			}
			pattern := quotedFormat.ReplaceAllString(r.firstArgumentLiteral(i+1), "\x00")
			if pattern == "" || strings.Contains(pattern, "%") {
				return false
			}
			text.WriteString(pattern + "\x01")
			i = r.findClosingParenthesis(i+1) + 1
		default:
			return false
		}
		if string(r.tokenText(i)) != "||" {
			break
		}
		i++
	}
	if !r.found.budget.spend(text.Len() / 2) { // regular expressions are slow
		return false
	}
	next, query := r.identifierAt(i), text.String()
	if splitToken.MatchString(query) { // a token that is split across two concatenated strings would escape the analysis
		return false
	}
	query = strings.ReplaceAll(query, "\x01", "")
	ends := r.tokenKind(i) == lex.TSemicolon || next == "into" || next == "using" || next == "loop"
	return ends && beginsQuery.MatchString(query) && !strings.Contains(query, ";") &&
		!computedCall.MatchString(insertedInto.ReplaceAllString(query, ""))
}
