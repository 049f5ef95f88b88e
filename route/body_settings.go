package route

import (
	"bytes"
	"strings"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// readSet records the setting that SET or RESET changes. Token i follows the command's first word.
func (r *codeAnalyzer) readSet(i int) {
	if r.identifierAt(i) == "session" && r.tokenKind(i+1) != lex.TDot {
		switch i++; r.identifierAt(i) {
		case "authorization":
			r.recordChangedSettings(settingsChangedBy("session_authorization"))
			return
		case "characteristics":
			r.recordChangedSettings(characteristicSettings, true)
			return
		}
	}
	name := r.dottedName(i)
	local := name == "local"
	if local {
		name = r.dottedName(i + 1)
	}
	switch name {
	case "transaction", "constraints":
		return
	case "time":
		name = "timezone"
	case "names":
		name = "client_encoding"
	case "schema":
		name = "search_path"
	case "xml":
		name = "xmloption"
	}
	if r.identifierAt(i-1) == "reset" || r.hasDefaultValue(i+1) {
		r.addEffect(effect{reason: ReasonRead, resets: resetOf(name)})
	}
	if local {
		r.recordLocalSetting(name)
		return
	}
	r.recordChangedSettings(settingsChangedBy(name))
}

// hasDefaultValue reports whether a SET may give DEFAULT as the value, or TIME ZONE LOCAL, which means the same.
// The search begins at token i.
func (r *codeAnalyzer) hasDefaultValue(i int) bool {
	const maxTokensToValue = 12 // enough for a name of six parts
	for j := i; j < min(len(r.tokens), i+maxTokensToValue) && r.tokenKind(j) != lex.TSemicolon; j++ {
		if word := r.tokens[j].Word; word == lex.WDefault || word == lex.WLocal && r.tokens[j-1].Word == lex.WZone {
			return true
		}
	}
	return false
}

// recordLocalSetting records that the code changes a setting for the transaction.
func (r *codeAnalyzer) recordLocalSetting(name string) {
	if isConstantSetting(name) {
		r.addEffect(effect{reason: ReasonRead, constants: true})
	}
}

// dottedName returns the name of a setting that begins with token i, in lower case. It returns ""
// if the rest of the name may be computed, as in 'SET app.' || key and 'SET app.user_%s'.
func (r *codeAnalyzer) dottedName(i int) string {
	name := r.identifierAt(i)
	for ; r.tokenKind(i+1) == lex.TDot; i += 2 {
		if r.identifierAt(i+2) == "" || len(name) > lex.MaxName {
			return ""
		}
		name += "." + r.identifierAt(i+2)
	}
	if r.depth > 0 && strings.Contains(name, ".") {
		if rest := r.src[r.tokens[i].To:]; len(rest) == 0 && r.identifierAt(0) == "set" || len(rest) > 0 && rest[0] == '%' {
			return ""
		}
	}
	return strings.ToLower(name)
}

// readSetConfig records the setting that set_config changes. open is the index of the call's
// opening parenthesis.
func (r *codeAnalyzer) readSetConfig(open int) {
	r.addEffect(effect{reason: ReasonSessionState})
	name := r.firstArgumentLiteral(open)
	if r.passesNull(open) {
		r.addEffect(effect{reason: ReasonRead, resets: resetOf(name)})
	}
	if r.lastArgumentIsTrue(open) {
		r.recordLocalSetting(name)
	} else {
		r.recordChangedSettings(settingsChangedBy(name))
	}
}

// readCurrentSetting records the setting that current_setting reads. open is the index of the call's
// opening parenthesis.
func (r *codeAnalyzer) readCurrentSetting(open int) {
	name := r.firstArgumentLiteral(open)
	_, independent := nodeIndependentSettings[name]
	switch {
	case isCustomSetting(name):
		r.addEffect(effect{reason: ReasonRead, reads: name})
	case isModeSetting(name):
		r.addEffect(effect{reason: ReasonRead, uses: usesModes})
	case independent:
	case r.tokenKind(open+1) == lex.TString && bytes.IndexByte(r.tokenText(open+1), '.') >= 0: // as in 'app.' || key
	default:
		r.addEffect(effect{reason: ReasonNodeSpecific})
	}
}

// readShow records whether SHOW reads a mode of the transaction. Token i follows that word.
func (r *codeAnalyzer) readShow(i int) {
	if name := r.dottedName(i); isModeSetting(name) || name == "transaction" || name == "transaction_read_only" {
		r.addEffect(effect{reason: ReasonRead, uses: usesModes})
	}
}

// recordChangedSettings records that the code changes the named settings. If ok is false, the settings
// cannot be restored on another connection, so the session must keep its server connection.
func (r *codeAnalyzer) recordChangedSettings(names string, ok bool) {
	if !ok {
		r.addEffect(effect{reason: ReasonSessionState, pin: PinSetting})
		return
	}
	r.addEffect(effect{reason: ReasonSessionState, sets: names})
}

// firstArgumentLiteral returns the first argument of a call in lower case if it is one string literal
// with at most a cast, and "" otherwise. open is the index of the call's opening parenthesis.
func (r *codeAnalyzer) firstArgumentLiteral(open int) string {
	end := open + 2
	if r.tokenKind(end) == lex.TCast {
		end += 2
	}
	if r.tokenKind(open+1) != lex.TString || r.tokenKind(end) != lex.TComma && r.tokenKind(end) != lex.TClose {
		return ""
	}
	content, exact := unquote(r.tokenText(open + 1))
	if !exact {
		return ""
	}
	return strings.ToLower(string(content))
}

// maxArgumentTokens bounds the search for the end of a call, so that nested calls do not take
// quadratic time.
const maxArgumentTokens = 1000

// findClosingParenthesis returns the index of the parenthesis that matches the opening one at the given
// index. It returns the number of tokens if there is none.
func (r *codeAnalyzer) findClosingParenthesis(open int) int {
	depth := 0
	for i := open; i < min(len(r.tokens), open+maxArgumentTokens); i++ {
		switch r.tokenKind(i) {
		case lex.TOpen:
			depth++
		case lex.TClose:
			if depth--; depth == 0 {
				r.found.budget.spendBytes(i - open)
				return i
			}
		}
	}
	r.found.budget.spendBytes(maxArgumentTokens)
	return len(r.tokens)
}

// passesNull reports whether a later argument of a call begins with the keyword NULL, which makes set_config reset
// the setting. open is the index of the call's opening parenthesis.
func (r *codeAnalyzer) passesNull(open int) bool {
	for i, end := open+1, r.findClosingParenthesis(open); i < end; i++ {
		if r.tokens[i].Word == lex.WNull && r.tokens[i-1].Kind == lex.TComma {
			return true
		}
	}
	return false
}

// lastArgumentIsTrue reports whether the last argument of a call is the keyword TRUE. open is the
// index of the call's opening parenthesis.
func (r *codeAnalyzer) lastArgumentIsTrue(open int) bool {
	end := r.findClosingParenthesis(open)
	return r.tokenKind(end) == lex.TClose && r.tokens[end-1].Word == lex.WTrue && r.tokenKind(end-2) == lex.TComma
}
