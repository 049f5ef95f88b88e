package route

import (
	"bytes"
	"slices"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// IsAnalyzedAtParse reports whether a server resolves the names and constants of sql when it prepares
// it, and not each time that it runs it (transformStmt in parser/analyze.c). Such a statement needs a
// snapshot, and is allowed in a transaction block. CREATE TABLE counts because of CREATE TABLE AS.
func IsAnalyzedAtParse(sql []byte) bool {
	l := lex.Lexer{Src: sql, Conforming: true}
	t := l.Next()
	for t.Kind == lex.TSemicolon {
		t = l.Next()
	}
	isOneOf := func(words ...string) bool {
		return t.Kind == lex.TWord && slices.ContainsFunc(words, func(word string) bool { return bytes.EqualFold(sql[t.From:t.To], []byte(word)) })
	}
	if isOneOf("create") {
		t = l.Next()
		return isOneOf("table", "materialized", "temp", "temporary", "local", "global", "unlogged")
	}
	return t.Kind == lex.TOpen || isOneOf("select", "insert", "update", "delete", "with", "merge", "values", "table", "call", "declare", "explain")
}
