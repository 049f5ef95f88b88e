package session

import "github.com/lsnproxy/lsnproxy/internal/auth"

// A database can force the role that server connections log in as (Policy.ServerUser). The client
// first authenticates as itself. After that the session is one of the forced role in every
// respect: account check, pools and limits.

// hasForcedUser reports whether the session will use other credentials than the client's own.
func (c *claim) hasForcedUser() bool {
	p := &c.policy
	return p.ServerUser != "" && (p.ServerUser != c.key.user || p.ServerPassword != "")
}

// asForcedUser returns the claim that an authenticated client goes on with. It drops what was
// learned about the client's own role.
func (c *claim) asForcedUser() *claim {
	return &claim{
		key: accountKey{c.policy.ServerUser, c.key.database}, clientUser: c.key.user, database: c.database, policy: c.policy,
		replicates: c.replicates, logical: c.logical, from: c.from, sameHost: c.sameHost, tls: c.tls,
	}
}

type forcedLogin struct{ user, password string }

// serverSecret returns what logs in to servers as user in a database with that policy. A
// database's password is kept apart from the role's own secret. Otherwise it would also serve
// clients that ask for that role in other databases.
func (g *gate) serverSecret(user string, p Policy) *auth.Secret {
	if p.ServerUser != user || p.ServerPassword == "" {
		return g.secretOf(user)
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
