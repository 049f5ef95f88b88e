package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A session can outlive its credential: a token expires, a password is changed, a privilege is
// revoked. It then cannot open server connections. Drivers reconnect only when the connection
// closes, so such a session ends with FATAL. The leader decides: a follower may only lag behind a
// change, or have other rules.

// leaderLoginCacheTTL is how long the leader's acceptance counts while a follower refuses a login.
const leaderLoginCacheTTL = time.Second

// checkCredential takes node's refusal of a new connection. It returns a CredentialLostError if
// the leader refuses the login, and otherwise the refusal itself.
func (s *session) checkCredential(node int, loginErr error) error {
	leader := s.srv.board.View().Leader
	switch leader {
	case topology.NoLeader:
		return loginErr
	case node:
		return &clienterr.CredentialLostError{Cause: loginErr}
	}
	a := s.connSpec
	if !a.leaderLoginTrial.IsReusable(leaderLoginCacheTTL) {
		a.leaderLoginTrial = s.srv.auth.StartTrial(leader, a.login)
	}
	if _, err := a.leaderLoginTrial.Wait(s.task); clienterr.IsLoginRefused(err) {
		return &clienterr.CredentialLostError{Cause: err}
	}
	return loginErr
}
