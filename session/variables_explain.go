package session

import (
	"bytes"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// EXPLAIN (LSNPROXY) is answered by a server, and where the statement itself would
// run, as an EXPLAIN without the option: so what is to be explained is placed,
// prepared, described and refused as usual, in whatever protocol and format, and is
// not run. Only the rows are the proxy's.

// explainMark ends the meaning of a prepared statement that is such an EXPLAIN.
const explainMark = "\x00explain"

func (st *statement) isProxyExplain() bool { return strings.HasSuffix(st.parseContext, explainMark) }

// rewriteExplainOption makes an option of PostgreSQL's that says nothing of LSNPROXY in a
// text, in its place so that errors are told to be where they are for the client.
// It reports whether it was there.
func (s *session) rewriteExplainOption(text []byte) bool {
	if !s.syntax.asciiSafe {
		return false
	}
	from, to, ok := route.Explained(text, s.syntax.standardStrings)
	if ok {
		option := text[from:to]
		for i := copy(option, "(COSTS 0"); i < len(option)-1; i++ {
			option[i] = ' '
		}
	}
	return ok
}

// markExplainPortal notes whether a portal is such an EXPLAIN.
func (p *preparedStatements) markExplainPortal(portal []byte, isExplain bool) {
	switch {
	case !isExplain:
		delete(p.explainPortals, string(portal))
	case p.explainPortals == nil:
		p.explainPortals = map[string]bool{string(portal): true}
	default:
		p.explainPortals[string(portal)] = true
	}
}

// executesExplainPortal reports whether an Execute is of such a portal.
func (p *preparedStatements) executesExplainPortal(msg []byte) bool {
	portal, _, ok := wire.CString(wire.Body(msg))
	return ok && p.explainPortals[string(portal)]
}

// writeExplainRows puts the rows of an EXPLAIN (LSNPROXY) in front of its end.
func (s *session) writeExplainRows() {
	for line := range strings.SplitSeq(s.routeDetails(), "\n") { // text is the same in both formats
		s.clientOut.appendMessage(s.serverConn, func(b []byte) []byte { return wire.AppendDataRow(b, line) })
	}
}

// isExplainOptionError reports whether an error is the server's about the option
// (ExplainQuery in commands/explain.c; from PostgreSQL 18 on ParseExplainOptionList in
// commands/explain_state.c).
func isExplainOptionError(msg []byte) bool {
	routine := string(wire.Field(msg, 'R'))
	return bytes.Contains(wire.Field(msg, 'M'), []byte(`"lsnproxy"`)) &&
		(routine == "ExplainQuery" || routine == "ParseExplainOptionList") && string(wire.Field(msg, 'C')) == sqlstate.SyntaxError
}

const explainHint = "Write EXPLAIN (LSNPROXY) statement, without other options and without other statements in the string."
