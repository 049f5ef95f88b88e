package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A session can outlive its credential: a token expires, a password is changed, a privilege is
// revoked. It then cannot open server connections. Drivers reconnect only when the connection
// closes, so such a session ends with FATAL. The leader decides: a follower may only lag behind a
// change, or have other rules.

// leaderRecheck is how long the leader's acceptance counts while a follower refuses a login.
const leaderRecheck = time.Second

// credentialLostError is the leader's refusal of a session's login.
type credentialLostError struct{ cause error }

func (e *credentialLostError) Error() string { return e.cause.Error() }
func (e *credentialLostError) Unwrap() error { return e.cause }

// isCredentialLost reports whether err, from borrow, ends the session.
func isCredentialLost(err error) bool {
	_, lost := errors.AsType[*credentialLostError](err)
	return lost
}

// refusesLogin reports whether err means that a running server does not accept this login.
func refusesLogin(err error) bool {
	return backend.Keyless(err) || backend.Refused(err) && !backend.Unavailable(err)
}

// checkCredential takes node's refusal of a new connection. It returns a credentialLostError if
// the leader refuses the login, and otherwise the refusal itself.
func (s *session) checkCredential(node int, refused error) error {
	leader := s.srv.board.View().Leader
	switch leader {
	case topology.NoLeader:
		return refused
	case node:
		return &credentialLostError{refused}
	}
	a := s.access
	if !a.leaderTrial.IsReusable(leaderRecheck) {
		a.leaderTrial = s.srv.auth.StartTrial(leader, a.login)
	}
	if _, err := a.leaderTrial.Wait(s.task); refusesLogin(err) {
		return &credentialLostError{err}
	}
	return refused
}
