package login

import (
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// While the proxy cannot read password hashes from the servers, it authenticates a client against
// the hash that it read last. That alone is not enough, because the password may have changed
// since. So the proxy also opens a new server connection with the credentials that it obtained from
// the client, and admits the client only if the server accepts them.

// confirmCachedPasswordHash decides whether to admit a client that was verified against a cached password
// hash, which may be out of date because the lookup failed.
func (at *Attempt) confirmCachedPasswordHash(cred *credential, addKeys func(*auth.Secret)) error {
	secret := auth.NewSecret(at.key.user)
	addKeys(secret)
	if at.Console {
		return at.confirmCachedHashForConsoleUser(cred, secret)
	}
	// The lookup may only have been slow. Repeating it is cheaper than a connection per client.
	_, current, err := at.auth.cache.lookUpAccountAndCredential(&at.client, at.key, true)
	switch {
	case err != nil:
		return err
	case current != nil && !current.outdated && !current.unreadable:
		if current.text != cred.text || current.expired {
			return wrongPasswordError(at, "the password has changed or expired")
		}
		return at.finishAuthentication(current, addKeys)
	}
	method, authenticated, err := at.tryServerLogin(secret)
	if err := checkTrialLoginResult(at, method, authenticated, err); err != nil {
		return err
	}
	addKeys(at.auth.RoleSecret(at.key.user))
	return nil
}

// confirmCachedHashForConsoleUser checks with a server that the cached password hash of a console client is still
// valid. It does not wait for a server to become available. If none is reachable, it accepts a hash
// that was read less than consoleGrace ago.
func (at *Attempt) confirmCachedHashForConsoleUser(cred *credential, secret *auth.Secret) error {
	v := at.auth.env.Board.View()
	if node := PickLeaderOrFollower(v); node != placement.NoNode {
		conn, err := at.auth.env.Pool.Dial(at.client.Task, node, v.Nodes[node].Address, at.newServerLogin(secret))
		method, authenticated := backend.Verdict(err)
		if err == nil {
			method, authenticated = conn.Demanded, true
			conn.Close()
		}
		if authenticated || !clienterr.IsUnreachable(err) {
			return checkTrialLoginResult(at, method, authenticated, err)
		}
	}
	if time.Since(cred.readAt) >= consoleGrace {
		return newCannotVerifyPasswordError("no server can be reached, and the cached password hash has expired")
	}
	return nil
}

// checkTrialLoginResult returns nil if the outcome of a test login to a server shows that the
// server has verified the password and that the role may log in. Otherwise it returns the error for
// the client.
func checkTrialLoginResult(at *Attempt, method auth.Method, authenticated bool, err error) error {
	switch {
	case err != nil && backend.ErrorOf(err).Code == sqlstate.InvalidPassword:
		return wrongPasswordError(at, "the server does not accept the password")
	case err != nil && !(authenticated && backend.Full(err)):
		return clienterr.FromConnect(err)
	case method == "" || method == auth.Cert:
		return newCannotVerifyPasswordError("the monitor cannot read password hashes, and the server does not ask for the password")
	}
	return nil
}

func newCannotVerifyPasswordError(reason string) error {
	return &refusal{&wire.Error{
		Severity: "FATAL", Code: sqlstate.CannotConnectNow, Message: "the proxy cannot verify passwords at the moment",
		Hint: "Try again later. The proxy's log has the reason.",
	}, reason}
}
