package login

import "github.com/lsnproxy/lsnproxy/internal/auth"

// The configuration of a database can force the role that its server connections log in as
// (Policy.ServerUser). The client first authenticates as itself. After that, the catalog checks,
// pools and limits of the forced role apply to the session.

// hasForcedUser reports whether the database's configuration makes the session log in to servers
// with a role or password other than the client's own.
func (at *Attempt) hasForcedUser() bool {
	p := &at.Policy
	return p.ServerUser != "" && (p.ServerUser != at.key.user || p.ServerPassword != "")
}

// WithForcedUser returns the login state to use after the client has authenticated. If the
// database's configuration forces a server role (Policy.ServerUser), it returns a new Attempt for
// that role, without the lookup results for the client's own role. Otherwise it returns the
// receiver.
func (at *Attempt) WithForcedUser() *Attempt {
	if !at.hasForcedUser() {
		return at
	}
	forced := &Attempt{
		Request: at.Request, ClientUser: at.key.user, auth: at.auth, client: at.client,
		key: accountKey{at.Policy.ServerUser, at.key.database}, ip: at.ip, local: at.local, tls: at.tls,
	}
	forced.User = forced.key.user
	return forced
}

type forcedLogin struct{ user, password string }

// ServerSecret returns the credentials for logging in to servers as the given user, in a database
// with the policy p. A password that is configured for one database (Policy.ServerPassword) is kept
// apart from the role's own credentials. Otherwise it would also be used for clients that ask for
// that role in other databases.
func (a *Authenticator) ServerSecret(user string, p Policy) *auth.Secret {
	if p.ServerUser != user || p.ServerPassword == "" {
		return a.RoleSecret(user)
	}
	key := forcedLogin{user, p.ServerPassword}
	secret, ok := a.forcedSecrets.Load(key)
	if !ok {
		fresh := auth.NewSecret(user)
		v, _ := auth.ParseVerifier(key.password) // if the password is unusable, the servers refuse the login
		addConfiguredPassword(fresh, v, key.password)
		secret, _ = a.forcedSecrets.LoadOrStore(key, fresh)
	}
	return secret.(*auth.Secret)
}
