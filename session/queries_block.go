package session

import (
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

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
func (s *Server) SetBlocked(fingerprints []string) error { return s.blocked.Set(fingerprints) }

// queueFailureForBlockedStatement replaces a blocked Query or Bind message with a message that is certain to fail
// on the server, and queues the replacement.
func (s *session) queueFailureForBlockedStatement(st *exchange.Step, msg []byte) {
	if st.Type == wire.Query {
		s.req.Out = wire.AppendQuery(s.req.Out, "statement blocked by lsnproxy") // deliberately invalid SQL, so that the server reports an error
		return
	}
	portal, rest, _ := wire.CString(wire.Body(msg))
	_, rest, _ = wire.CString(rest)
	s.req.Out = append(wire.AppendBindHead(s.req.Out, portal, prepared.MissingName, len(rest)), rest...)
}
