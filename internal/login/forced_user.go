package login

import "github.com/lsnproxy/lsnproxy/internal/auth"

// A database can force the role that server connections log in as (Policy.ServerUser). The client
// first authenticates as itself. After that the session is one of the forced role in every
// respect: account check, pools and limits.

// hasForcedUser reports whether the session will use other credentials than the client's own.
func (c *Attempt) hasForcedUser() bool {
	p := &c.Policy
	return p.ServerUser != "" && (p.ServerUser != c.key.user || p.ServerPassword != "")
}

// WithForcedUser returns the attempt that an authenticated client continues with: c itself if the
// database has no forced user, and otherwise a new one for that user, without the lookup results
// for the client's own role.
func (c *Attempt) WithForcedUser() *Attempt {
	if !c.hasForcedUser() {
		return c
	}
	forced := &Attempt{
		Request: c.Request, ClientUser: c.key.user, auth: c.auth, client: c.client,
		key: accountKey{c.Policy.ServerUser, c.key.database}, from: c.from, sameHost: c.sameHost, tls: c.tls,
	}
	forced.User = forced.key.user
	return forced
}

type forcedLogin struct{ user, password string }

// ServerSecret returns what logs in to servers as user in a database with that policy. A
// database's password is kept apart from the role's own secret. Otherwise it would also serve
// clients that ask for that role in other databases.
func (g *Authenticator) ServerSecret(user string, p Policy) *auth.Secret {
	if p.ServerUser != user || p.ServerPassword == "" {
		return g.RoleSecret(user)
	}
	key := forcedLogin{user, p.ServerPassword}
	secret, ok := g.forced.Load(key)
	if !ok {
		fresh := auth.NewSecret(user)
		v, _ := auth.ParseVerifier(key.password) // if it is unusable, the servers refuse the login
		learnConfigured(fresh, v, key.password)
		secret, _ = g.forced.LoadOrStore(key, fresh)
	}
	return secret.(*auth.Secret)
}
