package session

import (
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A blocked statement fails at its Query or Bind message. If it is the first statement of a request,
// the proxy responds without a server. Later in a pipeline, the proxy sends a message that fails in
// its place and replaces the error. The server then skips the rest and aborts the transaction, as
// after any error.

// blockedSet is an immutable set of the fingerprints of statements that the administrator has
// blocked.
type blockedSet map[route.Fingerprint]struct{}

// ParseFingerprint validates a fingerprint as [Server.Queries] lists it, and returns its canonical
// spelling.
func ParseFingerprint(text string) (string, error) {
	f, err := route.ParseFingerprint(text)
	if err != nil {
		return "", err
	}
	return f.String(), nil
}

// SetBlocked replaces the set of blocked statements. They fail with SQLSTATE 42501 in every
// database; those that are already running continue. Transaction control commands are never blocked.
// If a fingerprint is invalid, the set stays as it was.
func (s *Server) SetBlocked(fingerprints []string) error {
	set := make(blockedSet)
	for _, text := range fingerprints {
		f, err := route.ParseFingerprint(text)
		if err != nil {
			return err
		}
		set[f] = struct{}{}
	}
	if len(set) == 0 {
		s.blocked.Store(nil)
	} else {
		s.blocked.Store(&set)
	}
	return nil
}

func (s *Server) isBlocked(f route.Fingerprint) bool {
	set := s.blocked.Load()
	if set == nil {
		return false
	}
	_, ok := (*set)[f]
	return ok
}

// markIfStatementBlocked marks a Query or Bind message as blocked if its SQL contains a statement that the
// administrator has blocked. It returns true if it marked the message.
func (s *session) markIfStatementBlocked(st *step, text []byte, class *route.Class, fingerprint route.Fingerprint) bool {
	if s.srv.blocked.Load() == nil {
		return false
	}
	blocked := s.srv.isBlocked(fingerprint) && isBlockable(class)
	if !blocked && class.Multi && st.Type == wire.Query {
		fingerprint, blocked = s.findBlockedStatement(s.settings.Syntax.Masked(text))
	}
	if !blocked {
		return false
	}
	st.Form = exchange.FormBlocked
	if s.cycle.blocked == route.Unparsable { // the server skips everything after the first error
		s.cycle.blocked = fingerprint
	}
	return true
}

// findBlockedStatement returns the fingerprint of the first blocked statement in a multi-statement query
// string.
func (s *session) findBlockedStatement(text []byte) (route.Fingerprint, bool) {
	for part := range route.Statements(text, s.settings.Syntax.StandardStrings) {
		if f := route.FingerprintOf(part, s.settings.Syntax.StandardStrings); s.srv.isBlocked(f) {
			if class := route.Classify(part, s.settings.Syntax.StandardStrings, nil); isBlockable(&class) {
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

// queueFailureForBlockedStatement replaces a blocked Query or Bind message with a message that is certain to fail
// on the server, and queues the replacement.
func (s *session) queueFailureForBlockedStatement(st *step, msg []byte) {
	if st.Type == wire.Query {
		s.cycle.Out = wire.AppendQuery(s.cycle.Out, "statement blocked by lsnproxy") // deliberately invalid SQL, so that the server reports an error
		return
	}
	portal, rest, _ := wire.CString(wire.Body(msg))
	_, rest, _ = wire.CString(rest)
	s.cycle.Out = append(wire.AppendBindHead(s.cycle.Out, portal, prepared.MissingName, len(rest)), rest...)
}

func blockedError(f route.Fingerprint) *wire.Error {
	return &wire.Error{
		Code: sqlstate.InsufficientPrivilege, Message: "statement is blocked by the administrator",
		Detail: "The proxy blocks statements with the fingerprint " + f.String() + ".", Hint: "Ask the administrator of the proxy to unblock it.",
	}
}
