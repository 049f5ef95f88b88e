package route

import "github.com/lsnproxy/lsnproxy/route/internal/lex"

// Comments returns the contents of the /* ... */ comments at the beginning and end of each
// statement in sql.
func Comments(sql []byte, conforming bool) (all [][]byte) {
	l := lex.Lexer{Src: sql, Conforming: conforming}
	for edge, from := true, 0; ; {
		t := l.Next()
		ends := t.Kind == lex.TSemicolon || t.Kind == lex.TEnd
		if edge || ends {
			gap := lex.Lexer{Src: sql[from:t.From]}
			for c := gap.NextComment(); c != nil; c = gap.NextComment() {
				all = append(all, c)
			}
		}
		if t.Kind == lex.TEnd || t.Kind == lex.TBad {
			return all
		}
		edge, from = ends, int(t.To)
	}
}
