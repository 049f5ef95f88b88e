package request

import (
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A blocked statement fails at its Query or Bind message. If it is the first statement of a request,
// the proxy responds without a server. Later in a pipeline, the proxy sends a message that fails in
// its place and replaces the error. The server then skips the rest and aborts the transaction, as
// after any error.

// markIfStatementBlocked marks a Query or Bind message as blocked if its SQL contains a statement that the
// administrator has blocked. It returns true if it marked the message.
func (r *Request) markIfStatementBlocked(st *exchange.Step, text []byte, class *route.Class, fingerprint route.Fingerprint) bool {
	if r.Loop.Blocked.IsEmpty() {
		return false
	}
	blocked := r.Loop.Blocked.Has(fingerprint) && isBlockable(class)
	if !blocked && class.Multi && st.Type == wire.Query {
		fingerprint, blocked = r.findBlockedStatement(r.Settings.Syntax.Masked(text))
	}
	if !blocked {
		return false
	}
	st.Form = exchange.FormBlocked
	if r.Blocked == route.Unparsable { // the server skips everything after the first error
		r.Blocked = fingerprint
	}
	return true
}

// findBlockedStatement returns the fingerprint of the first blocked statement in a multi-statement query
// string.
func (r *Request) findBlockedStatement(text []byte) (route.Fingerprint, bool) {
	for part := range route.Statements(text, r.Settings.Syntax.StandardStrings) {
		if f := route.FingerprintOf(part, r.Settings.Syntax.StandardStrings); r.Loop.Blocked.Has(f) {
			if class := route.Classify(part, r.Settings.Syntax.StandardStrings, nil); isBlockable(&class) {
				return f, true
			}
		}
	}
	return route.Unparsable, false
}

// isBlockable reports whether a statement may be blocked. A client must always be able to end its
// transaction.
func isBlockable(class *route.Class) bool {
	return class.Reason != route.ReasonTransaction && class.Reason != route.ReasonSavepoint && class.Kind != route.Empty
}

// BlockedError returns the client's error for a blocked statement.
func BlockedError(f route.Fingerprint) *wire.Error {
	return &wire.Error{
		Code: sqlstate.InsufficientPrivilege, Message: "statement is blocked by the administrator",
		Detail: "The proxy blocks statements with the fingerprint " + f.String() + ".", Hint: "Ask the administrator of the proxy to unblock it.",
	}
}
