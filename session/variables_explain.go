package session

import (
	"bytes"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// EXPLAIN (LSNPROXY) is sent as a plain EXPLAIN to the node where the statement itself would run.
// So the statement is routed, prepared, described and checked as usual, in any protocol and format,
// but is not executed. The proxy replaces only the result rows.

// writeExplainRows adds the result rows of an EXPLAIN (LSNPROXY) to the output, before its
// CommandComplete.
func (s *session) writeExplainRows() {
	for line := range strings.SplitSeq(s.routeDetails(), "\n") { // values of type text have the same encoding in text and binary format
		s.front.Out.AppendMessage(s.held.Conn, func(b []byte) []byte { return wire.AppendDataRow(b, line) })
	}
}

// isExplainOptionError reports whether msg is the server's error for the unrecognized EXPLAIN
// option "lsnproxy" (ExplainQuery in commands/explain.c; since PostgreSQL 18,
// ParseExplainOptionList in commands/explain_state.c).
func isExplainOptionError(msg []byte) bool {
	routine := string(wire.Field(msg, 'R'))
	return bytes.Contains(wire.Field(msg, 'M'), []byte(`"lsnproxy"`)) &&
		(routine == "ExplainQuery" || routine == "ParseExplainOptionList") && string(wire.Field(msg, 'C')) == sqlstate.SyntaxError
}

const explainHint = "Use EXPLAIN (LSNPROXY) without other options, and as the only statement in the query string."
