package route

import "github.com/lsnproxy/lsnproxy/route/internal/lex"

// First returns the first statement of sql, up to the first semicolon outside quotes and comments.
// It truncates a statement that contains semicolons, such as CREATE RULE.
func First(sql []byte, conforming bool) []byte {
	l := lex.Lexer{Src: sql, Conforming: conforming}
	from := -1
	for {
		switch t := l.Next(); {
		case t.Kind == lex.TEnd || t.Kind == lex.TBad:
			return sql[max(from, 0):]
		case t.Kind != lex.TSemicolon && from < 0:
			from = int(t.From)
		case t.Kind == lex.TSemicolon && from >= 0:
			return sql[from:t.From]
		}
	}
}

// IsQuery reports whether a statement is known to be a query, whose portal takes its snapshot at Bind. Commands
// such as COPY and EXPLAIN take one when they are executed.
func IsQuery(sql []byte) bool {
	switch t := firstToken(sql); t.Word {
	case lex.WSelect, lex.WValues, lex.WTable, lex.WWith:
		return true
	default:
		return t.Kind == lex.TOpen
	}
}

// AnalyzesAtParse reports whether a server is known to analyze the statement when it is prepared, which takes a
// snapshot (analyze_requires_snapshot in parser/analyze.c). Other commands do nothing until they are executed.
func AnalyzesAtParse(sql []byte) bool {
	switch firstToken(sql).Word {
	case lex.WInsert, lex.WUpdate, lex.WDelete, lex.WMerge, lex.WExplain, lex.WCall, lex.WDeclare:
		return true
	}
	return IsQuery(sql)
}

// maxLeadingComments bounds the work of firstToken, which may be called for every Bind of a statement.
const maxLeadingComments = 4 << 10

func firstToken(sql []byte) lex.Token {
	l := lex.Lexer{Src: sql[:min(len(sql), maxLeadingComments)], Conforming: true}
	return l.Next()
}
