package route

import (
	"bytes"
	"strconv"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// Timely reports whether the text of a statement may use the start time of its transaction: through
// now(), CURRENT_DATE and the like, age() with one argument, or a literal such as 'now' ("Current
// Date/Time" and "Date/Time Input" in PostgreSQL's manual). It does not look inside functions and
// views; Class.Timed covers those. The text ends at its first zero byte, if it has one.
func Timely(text []byte) bool { return findsStartTime(text, true) }

// CallsStartTime is like Timely, but ignores literals. One such as 'today' may be an ordinary word.
func CallsStartTime(text []byte) bool { return findsStartTime(text, false) }

func findsStartTime(text []byte, literals bool) bool {
	if end := bytes.IndexByte(text, 0); end >= 0 {
		text = text[:end]
	}
	// standard_conforming_strings matters only to a text with a backslash.
	return usesStartTime(text, true, literals) || bytes.IndexByte(text, '\\') >= 0 && usesStartTime(text, false, literals)
}

func usesStartTime(text []byte, conforming, literals bool) bool {
	l := lex.Lexer{Src: text, Conforming: conforming}
	var buf [lex.MaxName]byte
	var prev2, prev lex.Token
	var lookahead budget
	is := func(t lex.Token, word string) bool {
		return t.Kind == lex.TWord && bytes.EqualFold(text[t.From:t.To], []byte(word))
	}
	for t, next := l.Next(), l.Next(); t.Kind != lex.TEnd; prev2, prev, t, next = prev, t, next, l.Next() {
		token := text[t.From:t.To]
		switch t.Kind {
		case lex.TUnicode: // Unicode escapes are not decoded, so the identifier may name any function
			return true
		case lex.TString:
			pattern := (is(prev, "like") || prev.Word == lex.WIlike) && next.Kind != lex.TCast
			if literals && (is(next, "uescape") || !pattern && TimelyValue(decodeLiteral(token, conforming))) {
				return true
			}
		case lex.TWord, lex.TQuoted:
			field := prev.Kind == lex.TDot && (prev2.Kind == lex.TClose || prev2.Kind == lex.TCloseBracket || prev2.Kind == lex.TParam)
			if next.Kind != lex.TOpen && t.Word != lex.WReserved && !field {
				continue
			}
			switch string(lex.AppendFoldedIdentifier(buf[:0], token)) {
			case "now", "transaction_timestamp", "current_timestamp", "current_date", "current_time", "localtime", "localtimestamp":
				return true
			case "age":
				if next.Kind != lex.TOpen || hasOneArgument(l, &lookahead) { // (value).age is a call, too
					return true
				}
			}
		}
	}
	return false
}

// hasOneArgument reports whether the argument list at the lexer's position may have just one
// argument. Nested calls scan the same text again, so the work is counted.
func hasOneArgument(l lex.Lexer, work *budget) bool {
	depth, end := 0, int32(-1)
	for range maxArgumentTokens {
		t := l.Next()
		if end < 0 {
			end = t.From
		}
		if !work.spend(1) || !work.spendBytes(int(t.To-end)) {
			break
		}
		end = t.To
		switch t.Kind {
		case lex.TOpen, lex.TOpenBracket:
			depth++
		case lex.TClose, lex.TCloseBracket:
			if depth--; depth < 0 {
				return true
			}
		case lex.TComma:
			if depth == 0 {
				return false
			}
		}
	}
	return true
}

// TimelyValue reports whether a value in text format, such as a parameter, may stand for the start
// time of the transaction if it is converted to a date or time type, or to an array, range or row
// that contains one.
func TimelyValue(value []byte) bool {
	if bytes.IndexByte(value, '\\') >= 0 { // arrays, ranges and rows may escape any character
		value = bytes.ReplaceAll(value, []byte(`\`), nil)
	}
	// For the current element of the value, track whether it has a word such as "today", and how
	// many unknown words it has.
	relative, others := false, 0
	for i := 0; i < len(value); i++ {
		switch c := value[i]; {
		case isLetter(c):
			from := i
			for i+1 < len(value) && isLetter(value[i+1]) {
				i++
			}
			switch classifyDateWord(value[from : i+1]) {
			case relativeDate:
				relative = true
			case otherWord:
				others++
				for i+1 < len(value) && (isLetter(value[i+1]) || bytes.IndexByte([]byte("/_+-0123456789"), value[i+1]) >= 0) {
					i++ // skip the rest of a time zone name such as America/Port-au-Prince
				}
			}
		case bytes.IndexByte([]byte(`,"()[]{}`), c) >= 0:
			if relative && others <= 1 {
				return true
			}
			relative, others = false, 0
		}
	}
	return relative && others <= 1 // one other word may be a time zone
}

func isLetter(c byte) bool { return lex.Lower[c] >= 'a' && lex.Lower[c] <= 'z' }

type dateWord uint8

const (
	otherWord    dateWord = iota
	relativeDate          // depends on the start time of the transaction
	dateModifier          // may accompany a relative date (datetktbl in utils/adt/datetime.c)
)

func classifyDateWord(word []byte) dateWord {
	var buf [lex.MaxName]byte
	switch string(lex.AppendFoldedIdentifier(buf[:0], word)) {
	case "now", "today", "tomorrow", "yesterday":
		return relativeDate
	case "am", "pm", "ad", "bc", "at", "on", "t", "dst", "allballs", "h", "mm", "s",
		"mon", "monday", "tue", "tues", "tuesday", "wed", "weds", "wednesday", "thu", "thur", "thurs", "thursday",
		"fri", "friday", "sat", "saturday", "sun", "sunday":
		return dateModifier
	}
	return otherWord
}

// decodeLiteral returns the value of a string literal. Characters beyond ASCII that are written as
// escapes become 0x80.
func decodeLiteral(literal []byte, conforming bool) []byte {
	if literal[0] == '$' {
		content, _ := unquote(literal)
		return content
	}
	prefix := lex.Lower[literal[0]]
	content := literal[bytes.IndexByte(literal, '\'')+1 : len(literal)-1]
	if !bytes.ContainsAny(content, `\'`) {
		return content
	}
	value := make([]byte, 0, len(content))
	for len(content) > 0 {
		c, n := content[0], 1
		switch {
		case c == '\'' && len(content) > 1 && content[1] == '\'':
			n = 2
		case c == '\'':
			content = skipLiteralContinuation(content[1:])
			continue
		case c != '\\' || len(content) == 1:
		case prefix == 'u' && content[1] == '+':
			c, n = decodeDigits(content, 2, 6, 16)
		case prefix == 'u':
			c, n = decodeDigits(content, 1, 4, 16)
		case prefix == 'e' || !conforming:
			c, n = decodeEscape(content)
		}
		value, content = append(value, c), content[n:]
	}
	return value
}

// skipLiteralContinuation skips the gap between two parts of a string literal that continues on another
// line: white space, comments and the opening quote of the next part.
func skipLiteralContinuation(text []byte) []byte {
	for comment := false; len(text) > 0; text = text[1:] {
		switch c := text[0]; {
		case c == '\'' && !comment:
			return text[1:]
		case c == '-':
			comment = true
		case c == '\n' || c == '\r':
			comment = false
		}
	}
	return nil
}

// decodeEscape decodes the backslash escape that text begins with, and returns its length.
func decodeEscape(text []byte) (c byte, n int) {
	switch c := text[1]; {
	case c == 'x':
		return decodeDigits(text, 2, 2, 16)
	case c == 'u':
		return decodeDigits(text, 2, 4, 16)
	case c == 'U':
		return decodeDigits(text, 2, 8, 16)
	case c >= '0' && c <= '7':
		return decodeDigits(text, 1, 3, 8)
	case bytes.IndexByte([]byte("bfnrtv"), c) >= 0:
		return ' ', 2
	default:
		return c, 2
	}
}

// decodeDigits decodes up to limit digits at text[from:], and returns where they end.
func decodeDigits(text []byte, from, limit, base int) (c byte, end int) {
	for end = min(from+limit, len(text)); end > from; end-- {
		if code, err := strconv.ParseUint(string(text[from:end]), base, 32); err == nil {
			if base == 8 {
				code &= 0xff
			}
			return byte(min(code, 0x80)), end
		}
	}
	return text[1], 2
}
