package route

import (
	"bytes"
	"fmt"
	"iter"
	"strconv"
	"strings"
	"sync"
	"unicode"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// Fingerprint identifies the statements that have the same normalized text (see [Normalize]). It is
// the 64-bit FNV-1a hash of that text, so it is the same in every process. Operators keep
// fingerprints to block statements, so a change to the normalized text is a breaking change.
type Fingerprint uint64

// Unparsable is the fingerprint of every text that cannot be split into tokens.
const Unparsable Fingerprint = 0

// String returns the fingerprint as 16 hexadecimal digits.
func (f Fingerprint) String() string { return fmt.Sprintf("%016x", uint64(f)) }

// ParseFingerprint is the inverse of [Fingerprint.String]. It rejects Unparsable, which identifies
// no statement.
func ParseFingerprint(text string) (Fingerprint, error) {
	n, err := strconv.ParseUint(text, 16, 64)
	if err != nil || len(text) != 16 || Fingerprint(n) == Unparsable {
		return Unparsable, fmt.Errorf("invalid fingerprint %q: expected 16 hexadecimal digits, as listed by SHOW QUERIES", text)
	}
	return Fingerprint(n), nil
}

// MaxNormalized is the length in bytes after which Normalize truncates its text. The fingerprint
// covers the whole text.
const MaxNormalized = 1000

// Normalize returns sql without its values, and the fingerprint of the result. It removes comments,
// folds case and spacing, and replaces each literal and parameter with a question mark. In the lists
// of IN, ARRAY and VALUES it drops each element that repeats the previous one. The text is valid
// UTF-8 without control characters. It is empty if the fingerprint is Unparsable.
//
// The arguments are as for [Classify].
func Normalize(sql []byte, conforming bool) (string, Fingerprint) {
	n := normalizers.Get().(*normalizer)
	defer n.release()
	if !n.normalize(sql, conforming) {
		return "", Unparsable
	}
	text := string(n.out[:min(len(n.out), MaxNormalized)])
	if len(n.out) > MaxNormalized {
		text += "..."
	}
	return replaceUnprintable(text), hashText(n.out)
}

// FingerprintOf returns the fingerprint that Normalize would return, without allocating.
func FingerprintOf(sql []byte, conforming bool) Fingerprint {
	n := normalizers.Get().(*normalizer)
	defer n.release()
	if !n.normalize(sql, conforming) {
		return Unparsable
	}
	return hashText(n.out)
}

// Statements iterates over the parts of sql between its semicolons. It stops at a lexical error.
func Statements(sql []byte, conforming bool) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		l, from := lex.Lexer{Src: sql, Conforming: conforming}, int32(0)
		for {
			switch t := l.Next(); t.Kind {
			case lex.TBad:
				return
			case lex.TSemicolon, lex.TEnd:
				if !yield(sql[from:t.From]) || t.Kind == lex.TEnd {
					return
				}
				from = t.To
			}
		}
	}
}

func hashText(text []byte) Fingerprint {
	hash := uint64(14695981039346656037)
	for _, c := range text {
		hash = (hash ^ uint64(c)) * 1099511628211
	}
	return Fingerprint(max(hash, 1))
}

// replaceUnprintable replaces control characters and invalid UTF-8, which a quoted identifier may contain.
func replaceUnprintable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return unicode.ReplacementChar
		}
		return r
	}, text)
}

// normalizer builds the normalized text of one query string.
type normalizer struct {
	src    []byte
	out    []byte
	groups []group // a stack: one entry for the statement, and one for each open parenthesis or bracket

	prev      lex.Token
	first     lex.Token // the first token of the current statement
	inSet     bool      // in the SET clause of a command that changes a setting
	hideWords bool      // identifiers stand for values here, as in SET name = value
}

// group is a statement, or the inside of a pair of parentheses or brackets.
type group struct {
	list     listKind
	from     int // offset in the output at which the list's current element begins
	previous struct{ from, to int }
}

type listKind uint8

const (
	notList     listKind = iota
	elementList          // the elements of IN or ARRAY
	rowList              // the rows of VALUES
)

var normalizers = sync.Pool{New: func() any { return new(normalizer) }}

// release returns n to the pool, unless a long text has made it large.
func (n *normalizer) release() {
	if n.src = nil; cap(n.out) <= 64<<10 && cap(n.groups) <= 1<<10 {
		normalizers.Put(n)
	}
}

// maxGroups bounds the nesting of parentheses. PostgreSQL's parser has the same limit (YYMAXDEPTH).
const maxGroups = 10000

// normalize writes the normalized text to n.out. It returns false for a lexical error.
func (n *normalizer) normalize(sql []byte, conforming bool) bool {
	*n = normalizer{src: sql, out: n.out[:0], groups: append(n.groups[:0], group{})}
	if bytes.IndexByte(sql, 0) >= 0 {
		return false
	}
	l := lex.Lexer{Src: sql, Conforming: conforming}
	for t, next := l.Next(), l.Next(); t.Kind != lex.TEnd; t, next = next, l.Next() {
		switch {
		case t.Kind == lex.TBad || len(n.groups) > maxGroups:
			return false
		case t.Kind == lex.TSemicolon:
			*n = normalizer{src: sql, out: n.out, groups: append(n.groups[:0], group{})}
		case next.Kind == lex.TNumber && n.isSign(t):
		default:
			n.addToken(t)
		}
	}
	return true
}

// isSign reports whether t, which precedes a number, is the sign of that number.
func (n *normalizer) isSign(t lex.Token) bool {
	if t.Kind != lex.TOperator || t.To-t.From != 1 || n.src[t.From] != '-' && n.src[t.From] != '+' {
		return false
	}
	switch n.prev.Kind {
	case lex.TOperator, lex.TOpen, lex.TOpenBracket, lex.TComma, lex.TMark:
		return true
	}
	return n.prev.Word.Reserved() && n.prev.Word != lex.WEnd || n.isWord(n.prev, "between")
}

func (n *normalizer) addToken(t lex.Token) {
	if n.first.Kind == lex.TEnd {
		if n.first = t; len(n.out) > 0 {
			n.out = append(n.out, "; "...)
		}
	}
	g := &n.groups[len(n.groups)-1]
	closes := t.Kind == lex.TClose || t.Kind == lex.TCloseBracket
	if g.list == elementList && (t.Kind == lex.TComma || closes) {
		n.endListElement(g)
	} else if g.list == rowList && t.Kind != lex.TComma && t.Kind != lex.TOpen {
		g.list = notList
	}
	if n.needsSpace(t) {
		n.out = append(n.out, ' ')
	}
	if g.list == elementList && n.prev.Kind == lex.TComma || g.list == rowList && t.Kind == lex.TOpen {
		g.from = len(n.out)
	}
	if n.isValue(t) {
		n.out = append(n.out, '?')
		t = lex.Token{Kind: lex.TParam}
	} else {
		n.appendText(t)
	}
	switch {
	case t.Kind == lex.TOpen || t.Kind == lex.TOpenBracket:
		n.groups = append(n.groups, group{list: n.listKindOpenedBy(t, g), from: len(n.out)})
	case closes && len(n.groups) > 1:
		n.groups = n.groups[:len(n.groups)-1]
		if g = &n.groups[len(n.groups)-1]; g.list == rowList {
			n.endListElement(g)
		}
	case t.Word == lex.WValues:
		*g = group{list: rowList}
	case t.Word == lex.WSelect: // IN (SELECT ...) has no list
		g.list = notList
	}
	n.trackSetClause(t)
	n.prev = t
}

// listKindOpenedBy returns the kind of list that the parenthesis or bracket t begins inside outer.
func (n *normalizer) listKindOpenedBy(t lex.Token, outer *group) listKind {
	nestedArray := outer.list == elementList && (n.prev.Kind == lex.TOpenBracket || n.prev.Kind == lex.TComma)
	if t.Kind == lex.TOpen && n.isWord(n.prev, "in") || t.Kind == lex.TOpenBracket && (n.prev.Word == lex.WArray || nestedArray) {
		return elementList
	}
	return notList
}

// endListElement ends the current element of a list, and drops it if it repeats the previous one.
func (n *normalizer) endListElement(g *group) {
	element := n.out[min(g.from, len(n.out)):]
	if len(element) > 0 && bytes.Equal(element, n.out[g.previous.from:g.previous.to]) {
		n.out = n.out[:g.previous.to]
		return
	}
	g.previous.from, g.previous.to = len(n.out)-len(element), len(n.out)
}

// trackSetClause tracks, token by token, whether the normalizer is inside the value of a SET
// clause. Identifiers there are values, and are replaced like literals.
func (n *normalizer) trackSetClause(t lex.Token) {
	switch {
	case t.Word == lex.WSet:
		n.inSet = n.first.Word == lex.WSet || n.first.Word == lex.WAlter || n.first.Word == lex.WCreate
	case !n.inSet:
	case t.Word == lex.WTo || t.Kind == lex.TOperator:
		n.hideWords = true
	case t.Kind == lex.TOpen || t.Word == lex.WAs: // a list of options or a function body begins, which ends the SET clause
		n.inSet, n.hideWords = false, false
	}
}

// isValue reports whether t is a literal or a parameter, or an identifier that stands for a string.
func (n *normalizer) isValue(t lex.Token) bool {
	switch t.Kind {
	case lex.TString, lex.TNumber, lex.TParam:
		return true
	case lex.TWord, lex.TQuoted, lex.TUnicode:
		if t.Word == lex.WTrue || t.Word == lex.WFalse || t.Word == lex.WNull {
			return n.prev.Word != lex.WIs && n.prev.Word != lex.WNot
		}
		// A server rejects a password that lacks its single quotes, but it is still a password.
		isDDL := n.first.Word == lex.WCreate || n.first.Word == lex.WAlter
		return n.hideWords && t.Word != lex.WAs || isDDL && n.isWord(n.prev, "password")
	}
	return false
}

func (n *normalizer) isWord(t lex.Token, word string) bool {
	return t.Kind == lex.TWord && int(t.To-t.From) == len(word) && bytes.EqualFold(n.src[t.From:t.To], []byte(word))
}

func (n *normalizer) appendText(t lex.Token) {
	from := len(n.out)
	n.out = append(n.out, n.src[t.From:t.To]...)
	if t.Kind == lex.TWord {
		for i, c := range n.out[from:] {
			n.out[from+i] = lex.Lower[c]
		}
	}
}

// needsSpace reports whether a space goes between the previous token and t.
func (n *normalizer) needsSpace(t lex.Token) bool {
	switch n.prev.Kind {
	case lex.TEnd, lex.TOpen, lex.TOpenBracket, lex.TDot, lex.TCast:
		return false
	}
	switch t.Kind {
	case lex.TComma, lex.TClose, lex.TCloseBracket, lex.TDot, lex.TCast:
		return false
	case lex.TOpenBracket:
		return n.prev.Kind == lex.TComma
	case lex.TOpen:
		return n.prev.Kind != lex.TWord || n.prev.Word != lex.WNone
	}
	return true
}
