package route

import (
	"bytes"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// Explained reports whether sql is a single EXPLAIN (LSNPROXY) statement, and returns the byte
// range of "(LSNPROXY)". LSNPROXY must be the only option. Any other form is sent to a server,
// which rejects the unknown option.
func Explained(sql []byte, conforming bool) (from, to int, ok bool) {
	if !mayBeginWithExplain(sql) {
		return 0, 0, false
	}
	l := lex.Lexer{Src: sql, Conforming: conforming}
	reads := func(t lex.Token, word string) bool {
		return t.Kind == lex.TWord && bytes.EqualFold(sql[t.From:t.To], []byte(word))
	}
	explain, open, option, end := l.Next(), l.Next(), l.Next(), l.Next()
	if !reads(explain, "explain") || open.Kind != lex.TOpen || !reads(option, "lsnproxy") || end.Kind != lex.TClose {
		return 0, 0, false
	}
	for over := false; ; {
		switch t := l.Next(); {
		case t.Kind == lex.TEnd:
			return int(open.From), int(end.To), true
		case t.Kind == lex.TSemicolon:
			over = true
		case over || t.Kind == lex.TBad:
			return 0, 0, false
		}
	}
}

// mayBeginWithExplain reports whether sql may begin with EXPLAIN, perhaps after a comment. The first letter
// rules out nearly all statements.
func mayBeginWithExplain(sql []byte) bool {
	for _, c := range sql {
		switch c {
		case ' ', '\t', '\n', '\r', '\f', '\v':
		case 'e', 'E', '/', '-':
			return true
		default:
			return false
		}
	}
	return false
}
