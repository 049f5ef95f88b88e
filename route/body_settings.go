package route

import (
	"strings"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// readSet records the setting that SET or RESET changes. Token i follows the command's first word.
func (r *sourceReader) readSet(i int) {
	if r.name(i) == "session" && r.kind(i+1) != lex.TDot {
		switch i++; r.name(i) {
		case "authorization":
			r.recordSettings(settingsChangedBy("session_authorization"))
			return
		case "characteristics":
			r.recordSettings(characteristicSettings, true)
			return
		}
	}
	name := r.dottedName(i)
	switch name {
	case "local", "transaction", "constraints":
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
	r.recordSettings(settingsChangedBy(name))
}

// dottedName returns the name of a setting that begins with token i, in lower case. It returns ""
// if the rest of the name may be computed, as in 'SET app.' || key and 'SET app.user_%s'.
func (r *sourceReader) dottedName(i int) string {
	name := r.name(i)
	for ; r.kind(i+1) == lex.TDot; i += 2 {
		if r.name(i+2) == "" {
			return ""
		}
		name += "." + r.name(i+2)
	}
	if r.depth > 0 && strings.Contains(name, ".") {
		if rest := r.src[r.tokens[i].To:]; len(rest) == 0 && r.name(0) == "set" || len(rest) > 0 && rest[0] == '%' {
			return ""
		}
	}
	return strings.ToLower(name)
}

// readSetConfig records the setting that set_config changes. open is the index of the call's
// opening parenthesis.
func (r *sourceReader) readSetConfig(open int) {
	r.addEffect(effect{reason: ReasonSessionState})
	if !r.lastArgumentIsTrue(open) {
		r.recordSettings(settingsChangedBy(r.constantArgument(open)))
	}
}

// recordSettings records that the code changes the named settings. If ok is false, the settings
// cannot be restored on another connection, so the session must keep its server connection.
func (r *sourceReader) recordSettings(names string, ok bool) {
	if !ok {
		r.addEffect(effect{reason: ReasonSessionState, pin: PinSetting})
		return
	}
	r.addEffect(effect{reason: ReasonSessionState, sets: names})
}

// constantArgument returns the first argument of a call in lower case if it is one string literal
// with at most a cast, and "" otherwise. open is the index of the call's opening parenthesis.
func (r *sourceReader) constantArgument(open int) string {
	end := open + 2
	if r.kind(end) == lex.TCast {
		end += 2
	}
	if r.kind(open+1) != lex.TString || r.kind(end) != lex.TComma && r.kind(end) != lex.TClose {
		return ""
	}
	content, exact := unquote(r.text(open + 1))
	if !exact {
		return ""
	}
	return strings.ToLower(string(content))
}

// maxArgumentTokens bounds the search for the end of a call, so that nested calls do not take
// quadratic time.
const maxArgumentTokens = 1000

// closingParenthesis returns the index of the parenthesis that matches the opening one at the given
// index. It returns the number of tokens if there is none.
func (r *sourceReader) closingParenthesis(open int) int {
	depth := 0
	for i := open; i < min(len(r.tokens), open+maxArgumentTokens); i++ {
		switch r.kind(i) {
		case lex.TOpen:
			depth++
		case lex.TClose:
			if depth--; depth == 0 {
				return i
			}
		}
	}
	return len(r.tokens)
}

// lastArgumentIsTrue reports whether the last argument of a call is the keyword TRUE. open is the
// index of the call's opening parenthesis.
func (r *sourceReader) lastArgumentIsTrue(open int) bool {
	end := r.closingParenthesis(open)
	return r.kind(end) == lex.TClose && r.tokens[end-1].Word == lex.WTrue && r.kind(end-2) == lex.TComma
}
