package session

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// What only a server can say: whether it lets a role in with a certain secret, and whether it
// asks for any.

// try logs in to a server that serves as the client would, with fresh alone, and reports what
// the server has asked for, and whether it was satisfied, also if it refuses the login.
func (s *session) try(c *claim, fresh *auth.Secret) (asked auth.Method, proved bool, err error) {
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
	if c.console || k.Method() == auth.Password { // it is there when no server is; a password opens servers itself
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
	case err != nil && backend.ErrorOf(err).Code == "28P01":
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
			Severity: "FATAL", Code: "28000", Message: "the proxy cannot check passwords on this connection",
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
	if g.judged(c.key.user, digest, s.srv.options().Auth.Recheck) {
		return s.verdict(c, true, "")
	}
	fresh := auth.NewSecret(c.key.user)
	fresh.LearnPassword(password)
	s.task.Offload(func() { g.judging <- struct{}{} })
	asked, proved, err := s.try(c, fresh)
	<-g.judging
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
	if recheck <= 0 {
		recheck = defaultRecheck
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	r := g.roleLocked(user)
	return time.Since(r.at) < recheck && hmac.Equal(r.judged[:], digest[:])
}

// A client on the proxy's own host could connect to the servers itself. So where they ask the
// proxy for nothing, such a client is not asked for anything either.

// knocking finds out, for all who log in to an account meanwhile, whether a server asks for
// anything. What it has told stays true as long as the account is the same.
type knocking struct {
	over    atomic.Bool
	open    bool
	err     error
	waiting []reactor.Waker
}

// isOpen reports whether a server lets the client's role in without asking for anything.
func (s *session) isOpen(c *claim) (open bool, err error) {
	c.asked = time.Now()
	proves := s.srv.accounts.proves(c.key.user) // it will most likely have to again
	account, credential, err := s.srv.accounts.inquire(s, c.key, proves)
	if err != nil {
		return false, err
	}
	if c.account = account; proves {
		c.credential = credential
	}
	ask := func(node int) error {
		k := s.srv.knockAt(c, node, s.waker())
		for !k.over.Load() {
			if s.task.Wait(noDeadline)&reactor.Closed != 0 {
				return errClosed
			}
		}
		open = k.open
		return k.err
	}
	if node := firstServing(s.srv.board.View()); c.console { // which is for the time when no server answers
		if node == noNode || unreachable(ask(node)) {
			return true, nil // like the HTTP port
		}
		return open, nil
	}
	return open, s.withServing(ask)
}

// knockAt takes part in finding out.
func (s *Server) knockAt(c *claim, node int, w reactor.Waker) *knocking {
	a, kind := c.account, 0
	switch {
	case c.logical:
		kind = 2
	case c.replicates:
		kind = 1
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	k := a.knocks[kind]
	if k == nil || k.over.Load() && k.err != nil {
		k = &knocking{}
		a.knocks[kind] = k
		address, login := s.board.View().Nodes[node].Address, s.loginAs(c, auth.NewSecret(c.key.user))
		s.loads.Add(1)
		go func() { // ends within the time limit; Server.Close waits for it
			defer s.loads.Done()
			open, err := s.asksNothing(node, address, login)
			a.mu.Lock()
			k.open, k.err = open, err
			k.over.Store(true)
			a.mu.Unlock()
			for _, w := range k.waiting {
				w.Wake()
			}
		}()
	}
	if !k.over.Load() {
		k.waiting = append(k.waiting, w)
	}
	return k
}

// asksNothing reports whether a server lets somebody in who has no secret at all.
func (s *Server) asksNothing(node int, address string, login backend.Login) (bool, error) {
	ctx, cancel := context.WithTimeout(s.ctx, accountTimeout)
	defer cancel()
	conn, err := backend.Dial(ctx, node, address, login)
	if errors.Is(err, auth.ErrNoKeys) {
		return false, nil
	}
	known := strings.HasPrefix(address, "/") || login.TLS != nil && login.TLS.Certificate != nil
	if _, in := backend.Verdict(err); in && !known {
		return true, nil // the console's users need not be roles; others are told when they go on
	}
	if err != nil {
		return false, err
	}
	defer conn.Close()
	if known {
		return s.isNobody(ctx, address, login, conn.Params["server_version"])
	}
	return conn.Demanded == "", nil
}

// isNobody reports whether a server lets the role in without knowing who is there: on a Unix
// socket it may have seen whose process the proxy is (peer), and on TLS its certificate. Before
// 16 servers do not tell.
func (s *Server) isNobody(ctx context.Context, address string, login backend.Login, version string) (bool, error) {
	var major int
	if _, err := fmt.Sscanf(version, "%d", &major); err != nil || major < 16 {
		return false, nil
	}
	line, err := backend.Open(ctx, address, login)
	if err != nil {
		return false, err
	}
	defer line.Close()
	rows, err := line.Ask(ctx, "SELECT system_user IS NULL")
	return err == nil && len(rows) == 1 && len(rows[0]) == 1 && rows[0][0] == "t", err
}
