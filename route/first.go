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

// AnalyzesAtParse reports whether a server analyzes the statement when it is prepared, which takes a snapshot
// (analyze_requires_snapshot in parser/analyze.c). Other commands, such as COPY, do nothing until they are
// executed. It may return false for CREATE TABLE AS.
func AnalyzesAtParse(sql []byte) bool {
	l := lex.Lexer{Src: sql, Conforming: true}
	t := l.Next()
	switch t.Word {
	case lex.WSelect, lex.WValues, lex.WTable, lex.WWith, lex.WInsert, lex.WUpdate, lex.WDelete, lex.WMerge, lex.WExplain, lex.WCall, lex.WDeclare:
		return true
	}
	return t.Kind == lex.TOpen
}
