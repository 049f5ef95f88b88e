// Package lex splits SQL into tokens as PostgreSQL does, without allocating. lex.go has the
// scanner, words.go the keywords, and shape.go removes literals for cache keys.
package lex

import (
	"bytes"
	"strings"
)

// Kind is the kind of a Token.
type Kind uint8

const (
	TEnd      Kind = iota // the end of the text
	TBad                  // a lexical error; the token covers the rest of the text
	TWord                 // an identifier or keyword without quotes
	TQuoted               // "identifier"
	TUnicode              // U&"identifier", whose escapes are not decoded, so its name is not known
	TString               // a string, bit string or dollar-quoted literal
	TNumber               //
	TParam                // a parameter such as $1
	TOperator             // an operator, * included
	TCast                 // the cast operator ::
	TMark                 // one of the punctuation tokens ":=", "=>", ".." and ":"
	TOpen                 // an opening parenthesis
	TClose                // a closing parenthesis
	TOpenBracket
	TCloseBracket
	TComma
	TSemicolon
	TDot
)

// Token is one token of SQL text, given by its byte range in the lexer's input. The Word field
// identifies the keyword, if the token is one.
type Token struct {
	Kind     Kind
	Word     Word
	From, To int32
}

// Lexer splits a text into the same tokens as PostgreSQL's src/backend/parser/scan.l. Where
// versions 14 to 18 differ (14 lets an identifier start directly after a number), it returns TBad,
// which sends the text to the leader.
type Lexer struct {
	Src        []byte // must not contain a zero byte
	Conforming bool   // standard_conforming_strings
	Junk       bool   // set after a lexical error if some PostgreSQL version may still accept the text
	Wasted     int    // after a lexical error, the number of bytes that were scanned in search of a token's end
	pos        int
}

// Character classes, as bit flags.
const (
	cStart    = 1 << iota // may begin an identifier
	cContinue             // may continue an identifier
	cSpace
	cNewline
	cOperator       // op_chars of scan.l
	cNonSQLOperator // an operator character that standard SQL operators do not use
	cDigit
	cShape // may begin a literal, a quoted identifier or a comment
)

var classes [256]uint8

// Lower maps each byte to itself, except that it folds ASCII letters to lower case.
var Lower [256]byte

func init() {
	for i := range classes {
		c := byte(i)
		Lower[i] = c
		switch {
		case c >= 'A' && c <= 'Z':
			Lower[i] = c + 'a' - 'A'
			fallthrough
		case c >= 'a' && c <= 'z', c == '_', c >= 0x80:
			classes[i] = cStart | cContinue
		case c >= '0' && c <= '9':
			classes[i] = cDigit | cContinue
		case c == '$':
			classes[i] = cContinue
		case c == '\n', c == '\r':
			classes[i] = cSpace | cNewline
		case c == ' ', c == '\t', c == '\f', c == '\v': // \v is white space since version 16, and an error before
			classes[i] = cSpace
		case strings.IndexByte("~!@#^&|`?%", c) >= 0:
			classes[i] = cOperator | cNonSQLOperator
		case strings.IndexByte("+-*/<>=", c) >= 0:
			classes[i] = cOperator
		}
		if strings.IndexByte("0123456789'\"$-/", c) >= 0 {
			classes[i] |= cShape
		}
	}
}

// byteAt returns the byte at i, or 0 beyond the end. The text itself has no zero byte.
func (l *Lexer) byteAt(i int) byte {
	if i < len(l.Src) {
		return l.Src[i]
	}
	return 0
}

func (l *Lexer) emit(k Kind, to int) Token {
	t := Token{Kind: k, From: int32(l.pos), To: int32(to)}
	l.pos = to
	return t
}

// emitErrorToken returns a TBad token for the rest of the text.
func (l *Lexer) emitErrorToken() Token { return l.emit(TBad, len(l.Src)) }

// emitErrorAfter is like emitErrorToken, for an error that was found after scanning up to end.
func (l *Lexer) emitErrorAfter(end int) Token {
	l.Wasted = end - l.pos
	return l.emitErrorToken()
}

// Next returns the next token. At the end of the text, and after a lexical error, the token has
// kind TEnd.
func (l *Lexer) Next() Token {
	if !l.skipSpace() {
		return l.emitErrorAfter(len(l.Src))
	}
	if l.pos == len(l.Src) {
		return l.emit(TEnd, l.pos)
	}
	c := l.Src[l.pos]
	switch class := classes[c]; {
	case class&cStart != 0:
		return l.scanWord()
	case class&cDigit != 0, c == '.' && classes[l.byteAt(l.pos+1)]&cDigit != 0:
		return l.scanNumber()
	case class&cOperator != 0:
		return l.scanOperator()
	}
	switch c {
	case '\'':
		return l.scanQuoted(TString, l.pos+1, '\'', !l.Conforming, true)
	case '"':
		return l.scanQuoted(TQuoted, l.pos+1, '"', false, true)
	case '$':
		return l.scanDollar()
	case '(':
		return l.emit(TOpen, l.pos+1)
	case ')':
		return l.emit(TClose, l.pos+1)
	case '[':
		return l.emit(TOpenBracket, l.pos+1)
	case ']':
		return l.emit(TCloseBracket, l.pos+1)
	case ',':
		return l.emit(TComma, l.pos+1)
	case ';':
		return l.emit(TSemicolon, l.pos+1)
	case '.':
		if l.byteAt(l.pos+1) == '.' {
			return l.emit(TMark, l.pos+2)
		}
		return l.emit(TDot, l.pos+1)
	case ':':
		switch l.byteAt(l.pos + 1) {
		case ':':
			return l.emit(TCast, l.pos+2)
		case '=':
			return l.emit(TMark, l.pos+2)
		}
		return l.emit(TMark, l.pos+1)
	}
	return l.emitErrorToken()
}

// skipSpace skips white space and comments. It returns false for an unterminated comment.
func (l *Lexer) skipSpace() bool {
	for l.pos < len(l.Src) {
		c := l.Src[l.pos]
		switch {
		case classes[c]&cSpace != 0:
			l.pos++
		case c == '-' && l.byteAt(l.pos+1) == '-':
			l.pos = l.lineEnd(l.pos)
		case c == '/' && l.byteAt(l.pos+1) == '*':
			if !l.skipComment() {
				return false
			}
		default:
			return true
		}
	}
	return true
}

// NextComment returns the content of the next C-style comment, or nil if there is none. The text must
// consist only of white space and comments.
func (l *Lexer) NextComment() []byte {
	for l.pos < len(l.Src) {
		switch from := l.pos; {
		case l.Src[l.pos] == '-':
			l.pos = l.lineEnd(l.pos)
		case l.Src[l.pos] == '/' && l.skipComment():
			return l.Src[from+2 : l.pos-2]
		default:
			l.pos++
		}
	}
	return nil
}

// lineEnd returns the offset of the end of the line that contains offset i.
func (l *Lexer) lineEnd(i int) int {
	for i < len(l.Src) && classes[l.Src[i]]&cNewline == 0 {
		i++
	}
	return i
}

// skipComment skips a C-style comment, which may be nested. It returns false if the comment is
// unterminated.
func (l *Lexer) skipComment() bool {
	depth := 0
	for i := l.pos; i < len(l.Src); {
		switch {
		case l.Src[i] == '/' && l.byteAt(i+1) == '*':
			depth++
			i += 2
		case l.Src[i] == '*' && l.byteAt(i+1) == '/':
			depth--
			i += 2
			if depth == 0 {
				l.pos = i
				return true
			}
		default:
			i++
		}
	}
	return false
}

// scanWord reads an identifier, a keyword, or a quoted token with a prefix, such as E'...'.
func (l *Lexer) scanWord() Token {
	c, quote := Lower[l.Src[l.pos]], l.byteAt(l.pos+1)
	switch {
	case quote == '\'' && c == 'e':
		return l.scanQuoted(TString, l.pos+2, '\'', true, true)
	case quote == '\'' && (c == 'b' || c == 'x'):
		return l.scanQuoted(TString, l.pos+2, '\'', false, false)
	case quote == '\'' && c == 'n': // N'...' is the keyword NCHAR and a string
		return l.emit(TWord, l.pos+1)
	case quote == '&' && c == 'u' && l.byteAt(l.pos+2) == '\'':
		if !l.Conforming { // scan.l rejects U&'...' in this mode
			return l.emitErrorToken()
		}
		return l.scanQuoted(TString, l.pos+3, '\'', false, true)
	case quote == '&' && c == 'u' && l.byteAt(l.pos+2) == '"':
		return l.scanQuoted(TUnicode, l.pos+3, '"', false, true)
	}
	var buf [maxKeyword]byte
	i := l.pos
	for ; i < len(l.Src) && classes[l.Src[i]]&cContinue != 0; i++ {
		if n := i - l.pos; n < len(buf) {
			buf[n] = Lower[l.Src[i]]
		}
	}
	n := i - l.pos
	t := l.emit(TWord, i)
	if n <= maxKeyword {
		t.Word = lookUpKeyword(buf[:n])
	}
	return t
}

// scanQuoted reads a literal or quoted identifier whose content begins at offset i. If the argument
// "escapes" is true, a backslash escapes the next byte. If "doubled" is true, two quotes stand for
// one; it is false for bit strings.
func (l *Lexer) scanQuoted(k Kind, i int, quote byte, escapes, doubled bool) Token {
	for i < len(l.Src) {
		switch c := l.Src[i]; {
		case c == quote && doubled && l.byteAt(i+1) == quote:
			i += 2
		case c == quote:
			next := 0
			if k == TString {
				next = l.findLiteralContinuation(i + 1)
			}
			if next == 0 {
				return l.emit(k, i+1)
			}
			i = next
		case c == '\\' && escapes:
			i += 2
		default:
			i++
		}
	}
	return l.emitErrorAfter(len(l.Src))
}

// findLiteralContinuation returns the offset at which a string literal that ended before i continues, or
// 0 if it does not. A literal continues after another quote if only white space, -- comments and at
// least one newline lie in between.
func (l *Lexer) findLiteralContinuation(i int) int {
	newline := false
	for i < len(l.Src) {
		switch c := l.Src[i]; {
		case classes[c]&cNewline != 0:
			newline = true
			i++
		case classes[c]&cSpace != 0 && c != '\v':
			i++
		case c == '-' && l.byteAt(i+1) == '-':
			i = l.lineEnd(i)
		case c == '\'' && newline:
			return i + 1
		default:
			return 0
		}
	}
	return 0
}

// scanDollar reads a parameter or a dollar-quoted string.
func (l *Lexer) scanDollar() Token {
	i := l.pos + 1
	if classes[l.byteAt(i)]&cDigit != 0 {
		for classes[l.byteAt(i)]&cDigit != 0 {
			i++
		}
		return l.endNumber(TParam, i)
	}
	for i < len(l.Src) && classes[l.Src[i]]&cContinue != 0 && l.Src[i] != '$' {
		i++
	}
	if l.byteAt(i) != '$' {
		return l.emitErrorAfter(i)
	}
	tag := l.Src[l.pos : i+1]
	n := bytes.Index(l.Src[i+1:], tag)
	if n < 0 {
		return l.emitErrorAfter(len(l.Src))
	}
	return l.emit(TString, i+1+n+len(tag))
}

// scanNumber reads an integer (with the prefixes and underscores of PostgreSQL 16) or a decimal,
// with or without an exponent.
func (l *Lexer) scanNumber() Token {
	i := l.pos
	if l.Src[i] == '0' {
		if digits := radixDigits(Lower[l.byteAt(i+1)]); digits != "" {
			for i += 2; strings.IndexByte(digits, Lower[l.byteAt(i)]) >= 0; i++ {
			}
			return l.endNumber(TNumber, i)
		}
	}
	i = l.skipDigits(i)
	if l.byteAt(i) == '.' && l.byteAt(i+1) != '.' {
		i = l.skipDigits(i + 1)
	}
	if Lower[l.byteAt(i)] == 'e' {
		j := i + 1
		if c := l.byteAt(j); c == '+' || c == '-' {
			j++
		}
		if classes[l.byteAt(j)]&cDigit != 0 {
			i = l.skipDigits(j)
		}
	}
	return l.endNumber(TNumber, i)
}

// radixDigits returns the valid digits after the prefix 0x, 0o or 0b, whose letter is c. It returns
// "" for any other byte.
func radixDigits(c byte) string {
	switch c {
	case 'x':
		return "0123456789abcdef_"
	case 'o':
		return "01234567_"
	case 'b':
		return "01_"
	}
	return ""
}

func (l *Lexer) skipDigits(i int) int {
	for classes[l.byteAt(i)]&cDigit != 0 || l.byteAt(i) == '_' && classes[l.byteAt(i+1)]&cDigit != 0 {
		i++
	}
	return i
}

// endNumber ends a number or parameter at i. It returns TBad if an identifier begins there, which
// is the error "trailing junk" since PostgreSQL 15 and two tokens in 14.
func (l *Lexer) endNumber(k Kind, i int) Token {
	if classes[l.byteAt(i)]&cStart != 0 {
		l.Junk = true
		return l.emitErrorAfter(i)
	}
	return l.emit(k, i)
}

// scanOperator reads the longest run of operator characters. As the {operator} rule in scan.l does,
// it stops at the start of a comment, and leaves out trailing + and - if the operator has only
// standard SQL characters.
func (l *Lexer) scanOperator() Token {
	i, foreign := l.pos, false
	for i < len(l.Src) {
		c, next := l.Src[i], l.byteAt(i+1)
		class := classes[c]
		if class&cOperator == 0 {
			break
		}
		if c == '/' && next == '*' || c == '-' && next == '-' {
			break
		}
		foreign = foreign || class&cNonSQLOperator != 0
		i++
	}
	if i-l.pos > 2*MaxName { // unrealistically long, and slow to split
		l.Junk = true
		return l.emitErrorAfter(i)
	}
	for i > l.pos+1 && !foreign && (l.Src[i-1] == '+' || l.Src[i-1] == '-') {
		i--
	}
	if string(l.Src[l.pos:i]) == "=>" {
		return l.emit(TMark, i)
	}
	if i-l.pos > MaxName {
		return l.emitErrorToken()
	}
	return l.emit(TOperator, i)
}

// MaxName is the maximum length of an identifier in bytes: NAMEDATALEN minus 1.
const MaxName = 63

// AppendFoldedIdentifier appends to dst the name that an identifier in SQL text stands for: a quoted
// identifier loses its double quotes, an unquoted one has its ASCII letters lowered, and a long one
// is truncated to MaxName bytes. A server truncates at a character boundary of its own encoding. So
// if a long name has other characters than ASCII before that point, the name is not known, and
// nothing is appended. Callers must assume that such an identifier names anything.
func AppendFoldedIdentifier(dst, written []byte) []byte {
	quoted := written[0] == '"'
	if !quoted && len(written) <= MaxName {
		for _, c := range written {
			dst = append(dst, Lower[c])
		}
		return dst
	}
	if quoted {
		written = written[1 : len(written)-1]
	}
	start, i := len(dst), 0
	for ; i < len(written) && len(dst)-start < MaxName; i++ {
		c := written[i]
		if !quoted {
			c = Lower[c]
		} else if c == '"' {
			i++ // skip the second of two quotes
		}
		dst = append(dst, c)
	}
	if i < len(written) && !IsASCII(dst[start:]) {
		return dst[:start]
	}
	return dst
}

// IsASCII reports whether text has only ASCII characters, which are the same in every encoding.
func IsASCII[T string | []byte](text T) bool {
	for i := range len(text) {
		if text[i] >= 0x80 {
			return false
		}
	}
	return true
}

// IsIdentifierByte reports whether c may be part of an identifier without quotes. A dollar sign does not count,
// because it may end a dollar quote.
func IsIdentifierByte(c byte) bool { return classes[c]&cContinue != 0 && c != '$' }
