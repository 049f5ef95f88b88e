package session

import (
	"crypto/hmac"
	"crypto/sha256"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// What only a server can say: whether it lets a role in with a certain secret.

// try logs in to a server that serves as the client would, with fresh alone, and reports what
// the server has asked for, and whether it was satisfied, also if it refuses the login.
func (s *session) try(c *claim, fresh *auth.Secret) (asked auth.Method, proved bool, err error) {
	g := s.srv.gate
	s.task.Offload(func() { g.judging <- struct{}{} })
	defer func() { <-g.judging }()
	err = s.dialServing(s.srv.loginAs(c, fresh), func(conn *backend.Conn) { asked, proved = conn.Demanded, true })
	if err != nil {
		asked, proved = backend.Verdict(err)
	}
	return asked, proved, err
}

// dialServing logs in to a server that serves, for use alone. What a server refuses is not
// tried again, also if it has no connection left: those who come directly are told at once, too.
func (s *session) dialServing(login backend.Login, use func(*backend.Conn)) error {
	var refused error
	err := s.withServing(func(node int) error {
		conn, err := s.srv.pool.Dial(s.task, node, s.srv.board.View().Nodes[node].Address, login)
		if err == nil {
			use(conn)
			conn.Close()
		}
		if err != nil && (!unreachable(err) || backend.Full(err)) {
			refused, err = err, nil
		}
		return err
	})
	if refused != nil {
		return refused
	}
	return err
}

// loginAs is what a client's claim is tried with.
func (s *Server) loginAs(c *claim, secret *auth.Secret) backend.Login {
	login := backend.Login{User: c.key.user, Database: c.key.database, Secret: secret, TLS: s.options().Monitor.TLS}
	switch {
	case c.logical:
		login.Params = []wire.Param{{Name: "replication", Value: "database"}}
	case c.replicates:
		login.Params = []wire.Param{{Name: "replication", Value: "true"}}
	}
	return login
}

// confirm has a server confirm what a proof was held against, when that is new: of what is not
// the server's own a warm pool would not tell. From then on the role's sessions log in with
// what the proof has told.
func (s *session) confirm(c *claim, k *credential, learn func(*auth.Secret)) error {
	if k.outdated {
		return s.confirmOutdated(c, k, learn)
	}
	// The users of the console and of a database with a forced user do not log in to servers. A
	// configured password opens servers itself.
	if c.console || c.hasForcedUser() || k.Method() == auth.Password {
		return nil
	}
	g := s.srv.gate
	g.mu.Lock()
	known := g.roleLocked(c.key.user).confirmed == k.text
	g.mu.Unlock()
	if known {
		return nil
	}
	fresh := auth.NewSecret(c.key.user)
	learn(fresh)
	switch _, proved, err := s.try(c, fresh); {
	case err != nil && backend.ErrorOf(err).Code == sqlstate.InvalidPassword:
		return wrongPassword(c, "no server takes what the client has proved")
	case err != nil && !backend.Full(err):
		return tellConnect(err)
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
func (s *session) proveInClear(c *claim, private bool) error {
	if !private && !c.sameHost {
		return &refusal{&wire.Error{
			Severity: "FATAL", Code: sqlstate.InvalidAuthorization, Message: "the proxy cannot check passwords on this connection",
			Hint: "Connect with TLS to a proxy that has a certificate (tls.cert_file), or let the proxy read what servers keep of passwords (auth.lookup).",
		}, "its password would be seen on the way, and the proxy may not read what servers keep of passwords"}
	}
	password, err := s.password(wire.AppendAuthenticationCleartext(nil))
	if err != nil {
		return err
	}
	g := s.srv.gate
	if k := s.srv.options().known[c.key.user]; k != nil {
		var right bool
		s.task.Offload(func() { right = k.CheckPassword(c.key.user, password) })
		return s.verdict(c, right, "the password is not the configured one")
	}
	digest := g.digest(c.key.user, password)
	if g.judged(c.key.user, digest, s.srv.options().Auth.recheckInterval()) {
		return s.verdict(c, true, "")
	}
	fresh := auth.NewSecret(c.key.user)
	fresh.LearnPassword(password)
	asked, proved, err := s.try(c, fresh)
	switch {
	case asked != "" && !proved:
		return s.verdict(c, false, "a server has refused the password")
	case asked == "" && proved:
		return s.verdict(c, false, "the server has not asked for the password, so nobody has judged it")
	case !proved || err != nil && !backend.Full(err):
		_ = s.verdict(c, true, "") // for the time it takes
		return tellConnect(err)
	}
	g.mu.Lock()
	r := g.roleLocked(c.key.user)
	r.judged, r.at = digest, time.Now()
	r.secret.LearnPassword(password)
	g.mu.Unlock()
	return s.verdict(c, true, "")
}

// digest is what is remembered of a password to know it again.
func (g *gate) digest(user, password string) (sum [sha256.Size]byte) {
	mac := hmac.New(sha256.New, g.key)
	mac.Write([]byte(user + "\x00" + password))
	mac.Sum(sum[:0])
	return sum
}

// judged reports whether a server has accepted that password not long ago.
func (g *gate) judged(user string, digest [sha256.Size]byte, recheck time.Duration) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	r := g.roleLocked(user)
	return time.Since(r.at) < recheck && hmac.Equal(r.judged[:], digest[:])
}
