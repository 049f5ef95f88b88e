package login

import (
	"crypto/hmac"
	"crypto/sha256"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// This file has the checks that log in to a server to find out whether it accepts a role's password
// or SCRAM keys.

// tryServerLogin logs in to a server as the client's role, using only the given credentials. It returns
// the authentication method that the server required and whether authentication succeeded. Both
// results are valid even if the server then refuses the login.
func (at *Attempt) tryServerLogin(secret *auth.Secret) (method auth.Method, authenticated bool, err error) {
	a := at.auth
	at.client.Task.Offload(func() { a.verifySlots <- struct{}{} })
	defer func() { <-a.verifySlots }()
	err = at.withLeaderOrFollowerConn(at.newServerLogin(secret), func(conn *backend.Conn) { method, authenticated = conn.Demanded, true })
	if err != nil {
		method, authenticated = backend.Verdict(err)
	}
	return method, authenticated, err
}

// withLeaderOrFollowerConn logs in to the leader or, if there is none, to a usable follower. It
// passes the connection to the callback and then closes it. It does not retry after a refusal, not
// even for too many connections, because a direct client would get that error at once too.
func (at *Attempt) withLeaderOrFollowerConn(login backend.Login, use func(*backend.Conn)) error {
	var refused error
	err := at.client.Host.OnAnyNode(func(node int) error {
		conn, err := at.auth.env.Pool.Dial(at.client.Task, node, at.auth.env.Board.View().Nodes[node].Address, login)
		if err == nil {
			use(conn)
			conn.Close()
		}
		if err != nil && (!clienterr.IsUnreachable(err) || backend.Full(err)) {
			refused, err = err, nil
		}
		return err
	})
	if refused != nil {
		return refused
	}
	return err
}

// ProbeLogin opens a new server connection with the given login and closes it, so that a server
// decides whether the client may log in at all. It returns the error for the client if the server
// refuses.
func (at *Attempt) ProbeLogin(login backend.Login) error {
	if err := at.withLeaderOrFollowerConn(login, func(*backend.Conn) {}); err != nil {
		return clienterr.FromConnect(err)
	}
	return nil
}

// newServerLogin returns the settings for logging in to a server with the given credentials and with
// the client's user, database and replication mode.
func (at *Attempt) newServerLogin(secret *auth.Secret) backend.Login {
	login := backend.Login{User: at.key.user, Database: at.key.database, Secret: secret, TLS: at.auth.config.Load().ServerTLS}
	switch {
	case at.Replication == LogicalReplication:
		login.Params = []wire.Param{{Name: "replication", Value: "database"}}
	case at.Replication == PhysicalReplication:
		login.Params = []wire.Param{{Name: "replication", Value: "true"}}
	}
	return login
}

// confirmPasswordHashWithServer logs in to a server to confirm the password hash that the client was verified
// against, unless a server has confirmed that hash before. The hash may differ from the one that
// the server uses, and reusing a pooled connection would not reveal that. On success the addKeys
// callback stores the client's keys in the role's credentials, so that the role's sessions can log
// in to servers.
func (at *Attempt) confirmPasswordHashWithServer(cred *credential, addKeys func(*auth.Secret)) error {
	if cred.outdated {
		return at.confirmCachedPasswordHash(cred, addKeys)
	}
	// No confirmation is needed for console users or for clients with a forced server role, because
	// neither logs in to a server under its own role. It is also not needed for a configured
	// cleartext password, which the proxy already uses for server logins.
	if at.Console || at.hasForcedUser() || cred.Method() == auth.Password {
		return nil
	}
	a := at.auth
	a.mu.Lock()
	known := a.getOrCreateRoleStateLocked(at.key.user).confirmedHash == cred.text
	a.mu.Unlock()
	if known {
		return nil
	}
	fresh := auth.NewSecret(at.key.user)
	addKeys(fresh)
	switch _, authenticated, err := at.tryServerLogin(fresh); {
	case err != nil && backend.ErrorOf(err).Code == sqlstate.InvalidPassword:
		return wrongPasswordError(at, "the server rejected the password that the client was verified with")
	case err != nil && !backend.Full(err):
		return clienterr.FromConnect(err)
	case !authenticated: // the server was full before it asked for a password; the next login tries again
		return nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	r := a.getOrCreateRoleStateLocked(at.key.user)
	r.confirmedHash = cred.text
	addKeys(r.secret)
	return nil
}

// authenticateCleartext asks the client for its password, and verifies it against the configured
// password or else by logging in to a server. Such a login proves the password only if the server
// asks for it. The argument says whether the connection is safe for a cleartext password; if it is
// not, remote clients are refused.
func (at *Attempt) authenticateCleartext(connIsSecure bool) error {
	if !connIsSecure && !at.local {
		return &refusal{&wire.Error{
			Severity: "FATAL", Code: sqlstate.InvalidAuthorization, Message: "the proxy cannot check passwords on this connection",
			Hint: "Connect with TLS to a proxy that has a certificate (tls.cert_file), or let the proxy read password hashes (auth.lookup).",
		}, "a cleartext password is not allowed on this connection, and the proxy has no password hash to use instead"}
	}
	password, err := at.requestPassword(wire.AppendAuthenticationCleartext(nil))
	if err != nil {
		return err
	}
	a := at.auth
	if cred := at.auth.config.Load().credentials[at.key.user]; cred != nil {
		var correct bool
		at.client.Task.Offload(func() { correct = cred.CheckPassword(at.key.user, password) })
		return at.finishPasswordCheck(correct, "the password is not the configured one")
	}
	digest := a.passwordDigest(at.key.user, password)
	if a.wasPasswordRecentlyAccepted(at.key.user, digest, at.auth.RecheckInterval()) {
		return at.finishPasswordCheck(true, "")
	}
	fresh := auth.NewSecret(at.key.user)
	fresh.LearnPassword(password)
	method, authenticated, err := at.tryServerLogin(fresh)
	switch {
	case method != "" && !authenticated:
		return at.finishPasswordCheck(false, "the server rejected the password")
	case method == "" && authenticated:
		return at.finishPasswordCheck(false, "the server did not ask for the password, so it could not be verified")
	case !authenticated || err != nil && !backend.Full(err):
		_ = at.finishPasswordCheck(true, "") // called only to apply the delay for addresses with many failed logins
		return clienterr.FromConnect(err)
	}
	a.mu.Lock()
	r := a.getOrCreateRoleStateLocked(at.key.user)
	r.acceptedDigest, r.acceptedAt = digest, time.Now()
	r.secret.LearnPassword(password)
	a.mu.Unlock()
	return at.finishPasswordCheck(true, "")
}

// passwordDigest returns a keyed hash by which a password can be recognized later.
func (a *Authenticator) passwordDigest(user, password string) (sum [sha256.Size]byte) {
	mac := hmac.New(sha256.New, a.digestKey)
	mac.Write([]byte(user + "\x00" + password))
	mac.Sum(sum[:0])
	return sum
}

// wasPasswordRecentlyAccepted reports whether a server has accepted the user's password with this digest within the
// last maxAge.
func (a *Authenticator) wasPasswordRecentlyAccepted(user string, digest [sha256.Size]byte, maxAge time.Duration) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	r := a.getOrCreateRoleStateLocked(user)
	return time.Since(r.acceptedAt) < maxAge && hmac.Equal(r.acceptedDigest[:], digest[:])
}
