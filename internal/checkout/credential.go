package checkout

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
func (k *Checkout) checkLeaderAcceptsLogin(node int, loginErr error) error {
	leader := k.Source.cluster.Board.View().Leader
	switch leader {
	case topology.NoLeader:
		return loginErr
	case node:
		return &clienterr.CredentialLostError{Cause: loginErr}
	}
	a := k.Source.Spec
	if !a.leaderLoginTrial.IsReusable(leaderLoginCacheTTL) {
		a.leaderLoginTrial = k.Source.cluster.Auth.StartTrialLoginToNode(leader, a.Login)
	}
	if _, err := a.leaderLoginTrial.Wait(k.Client.Waiter.Task); clienterr.IsLoginRefused(err) {
		return &clienterr.CredentialLostError{Cause: err}
	}
	return loginErr
}
