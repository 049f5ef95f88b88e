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

// What only a server can say: whether it lets a role in with a certain secret.

// try logs in to a server that serves as the client would, with fresh alone, and reports what
// the server has asked for, and whether it was satisfied, also if it refuses the login.
func (c *Attempt) try(fresh *auth.Secret) (asked auth.Method, proved bool, err error) {
	g := c.auth
	c.client.Task.Offload(func() { g.judging <- struct{}{} })
	defer func() { <-g.judging }()
	err = c.dialServing(c.loginAs(fresh), func(conn *backend.Conn) { asked, proved = conn.Demanded, true })
	if err != nil {
		asked, proved = backend.Verdict(err)
	}
	return asked, proved, err
}

// dialServing logs in to a server that serves, for use alone. What a server refuses is not
// tried again, also if it has no connection left: those who come directly are told at once, too.
func (c *Attempt) dialServing(login backend.Login, use func(*backend.Conn)) error {
	var refused error
	err := c.client.Host.OnAnyNode(func(node int) error {
		conn, err := c.auth.env.Pool.Dial(c.client.Task, node, c.auth.env.Board.View().Nodes[node].Address, login)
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

// ProbeLogin opens a new server connection with login and closes it, so that a server decides
// whether the client may log in at all. It returns the error for the client if the server refuses.
func (c *Attempt) ProbeLogin(login backend.Login) error {
	if err := c.dialServing(login, func(*backend.Conn) {}); err != nil {
		return clienterr.FromConnect(err)
	}
	return nil
}

// loginAs is what a client's claim is tried with.
func (c *Attempt) loginAs(secret *auth.Secret) backend.Login {
	login := backend.Login{User: c.key.user, Database: c.key.database, Secret: secret, TLS: c.auth.config.Load().ServerTLS}
	switch {
	case c.Replication == LogicalReplication:
		login.Params = []wire.Param{{Name: "replication", Value: "database"}}
	case c.Replication == PhysicalReplication:
		login.Params = []wire.Param{{Name: "replication", Value: "true"}}
	}
	return login
}

// confirm has a server confirm what a proof was held against, when that is new: of what is not
// the server's own a warm pool would not tell. From then on the role's sessions log in with
// what the proof has told.
func (c *Attempt) confirm(k *credential, learn func(*auth.Secret)) error {
	if k.outdated {
		return c.confirmOutdated(k, learn)
	}
	// The users of the console and of a database with a forced user do not log in to servers. A
	// configured password opens servers itself.
	if c.Console || c.hasForcedUser() || k.Method() == auth.Password {
		return nil
	}
	g := c.auth
	g.mu.Lock()
	known := g.roleLocked(c.key.user).confirmed == k.text
	g.mu.Unlock()
	if known {
		return nil
	}
	fresh := auth.NewSecret(c.key.user)
	learn(fresh)
	switch _, proved, err := c.try(fresh); {
	case err != nil && backend.ErrorOf(err).Code == sqlstate.InvalidPassword:
		return wrongPassword(c, "no server takes what the client has proved")
	case err != nil && !backend.Full(err):
		return clienterr.FromConnect(err)
	case !proved: // it was full before it asked: the next login has it confirm
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	r := g.roleLocked(c.key.user)
	r.confirmed = k.text
	learn(r.secret)
	return nil
}

// proveInClear asks for the password itself, and has a server judge it. Only one that has
// asked for a password has judged it.
func (c *Attempt) proveInClear(private bool) error {
	if !private && !c.sameHost {
		return &refusal{&wire.Error{
			Severity: "FATAL", Code: sqlstate.InvalidAuthorization, Message: "the proxy cannot check passwords on this connection",
			Hint: "Connect with TLS to a proxy that has a certificate (tls.cert_file), or let the proxy read what servers keep of passwords (auth.lookup).",
		}, "its password would be seen on the way, and the proxy may not read what servers keep of passwords"}
	}
	password, err := c.password(wire.AppendAuthenticationCleartext(nil))
	if err != nil {
		return err
	}
	g := c.auth
	if k := c.auth.config.Load().known[c.key.user]; k != nil {
		var right bool
		c.client.Task.Offload(func() { right = k.CheckPassword(c.key.user, password) })
		return c.verdict(right, "the password is not the configured one")
	}
	digest := g.digest(c.key.user, password)
	if g.judged(c.key.user, digest, c.auth.RecheckInterval()) {
		return c.verdict(true, "")
	}
	fresh := auth.NewSecret(c.key.user)
	fresh.LearnPassword(password)
	asked, proved, err := c.try(fresh)
	switch {
	case asked != "" && !proved:
		return c.verdict(false, "a server has refused the password")
	case asked == "" && proved:
		return c.verdict(false, "the server has not asked for the password, so nobody has judged it")
	case !proved || err != nil && !backend.Full(err):
		_ = c.verdict(true, "") // for the time it takes
		return clienterr.FromConnect(err)
	}
	g.mu.Lock()
	r := g.roleLocked(c.key.user)
	r.judged, r.at = digest, time.Now()
	r.secret.LearnPassword(password)
	g.mu.Unlock()
	return c.verdict(true, "")
}

// digest is what is remembered of a password to know it again.
func (g *Authenticator) digest(user, password string) (sum [sha256.Size]byte) {
	mac := hmac.New(sha256.New, g.key)
	mac.Write([]byte(user + "\x00" + password))
	mac.Sum(sum[:0])
	return sum
}

// judged reports whether a server has accepted that password not long ago.
func (g *Authenticator) judged(user string, digest [sha256.Size]byte, recheck time.Duration) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	r := g.roleLocked(user)
	return time.Since(r.at) < recheck && hmac.Equal(r.judged[:], digest[:])
}
