package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A session can outlive its credential: an access token expires, a password is changed, or a
// privilege is revoked. The session then cannot open server connections. Drivers reconnect only
// when the connection closes, so such a session ends with FATAL. Only a refusal by the leader
// counts, because a follower may lag behind a change or have other authentication rules.

// leaderLoginCacheTTL is how long the proxy caches whether the leader accepts a session's
// credentials. The proxy tests them on the leader when a follower has refused them.
const leaderLoginCacheTTL = time.Second

// checkLeaderAcceptsLogin is called when a node has refused a new connection with the error loginErr. It
// returns a CredentialLostError if the leader refuses the session's login, and loginErr otherwise.
func (s *session) checkLeaderAcceptsLogin(node int, loginErr error) error {
	leader := s.srv.board.View().Leader
	switch leader {
	case topology.NoLeader:
		return loginErr
	case node:
		return &clienterr.CredentialLostError{Cause: loginErr}
	}
	a := s.connSpec
	if !a.leaderLoginTrial.IsReusable(leaderLoginCacheTTL) {
		a.leaderLoginTrial = s.srv.auth.StartTrialLoginToNode(leader, a.login)
	}
	if _, err := a.leaderLoginTrial.Wait(s.waiter.Task); clienterr.IsLoginRefused(err) {
		return &clienterr.CredentialLostError{Cause: err}
	}
	return loginErr
}
