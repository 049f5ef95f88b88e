package session

import "github.com/lsnproxy/lsnproxy/route"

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
