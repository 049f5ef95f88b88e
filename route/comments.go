package route

import (
	"iter"
	"slices"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// Comments returns the contents of the /* ... */ comments at the beginning and end of each
// statement in sql.
func Comments(sql []byte, conforming bool) [][]byte {
	return slices.Collect(CommentsSeq(sql, conforming))
}

// CommentsSeq iterates over the comments that Comments returns, without keeping them in memory.
func CommentsSeq(sql []byte, conforming bool) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) { yieldComments(sql, conforming, yield) }
}

func yieldComments(sql []byte, conforming bool, yield func([]byte) bool) {
	l := lex.Lexer{Src: sql, Conforming: conforming}
	for edge, from := true, 0; ; {
		t := l.Next()
		ends := t.Kind == lex.TSemicolon || t.Kind == lex.TEnd
		if edge || ends {
			gap := lex.Lexer{Src: sql[from:t.From]}
			for c := gap.NextComment(); c != nil; c = gap.NextComment() {
				if !yield(c) {
					return
				}
			}
		}
		if t.Kind == lex.TEnd || t.Kind == lex.TBad {
			return
		}
		edge, from = ends, int(t.To)
	}
}
