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

// While the monitor cannot query the servers, the client is challenged with the password hash
// that was read last. That proves nothing by itself, because the password may have changed since.
// A server has to accept the same proof on a new connection.

// confirmOutdated decides on a client whose proof matches the outdated credential k.
func (c *Attempt) confirmOutdated(k *credential, learn func(*auth.Secret)) error {
	secret := auth.NewSecret(c.key.user)
	learn(secret)
	if c.Console {
		return c.confirmForConsole(k, secret)
	}
	// The lookup may only have been slow. Repeating it is cheaper than a connection per client.
	_, current, err := c.auth.accounts.inquire(&c.client, c.key, true)
	switch {
	case err != nil:
		return err
	case current != nil && !current.outdated && !current.unreadable:
		if current.text != k.text || current.expired {
			return wrongPassword(c, "the password has changed or expired")
		}
		return c.accept(current, learn)
	}
	asked, proved, err := c.try(secret)
	if err := checkConfirmation(c, asked, proved, err); err != nil {
		return err
	}
	learn(c.auth.RoleSecret(c.key.user))
	return nil
}

// confirmForConsole does not wait for a server. If none can be reached, k counts for consoleGrace.
func (c *Attempt) confirmForConsole(k *credential, secret *auth.Secret) error {
	v := c.auth.env.Board.View()
	if node := ServingNode(v); node != placement.NoNode {
		conn, err := c.auth.env.Pool.Dial(c.client.Task, node, v.Nodes[node].Address, c.loginAs(secret))
		asked, proved := backend.Verdict(err)
		if err == nil {
			asked, proved = conn.Demanded, true
			conn.Close()
		}
		if proved || !clienterr.IsUnreachable(err) {
			return checkConfirmation(c, asked, proved, err)
		}
	}
	if time.Since(k.read) >= consoleGrace {
		return cannotVerify("no server can be reached, and the cached password hash has expired")
	}
	return nil
}

// checkConfirmation returns nil if the outcome of a trial login shows that the server has verified
// the password and that the role may log in.
func checkConfirmation(c *Attempt, asked auth.Method, proved bool, err error) error {
	switch {
	case err != nil && backend.ErrorOf(err).Code == sqlstate.InvalidPassword:
		return wrongPassword(c, "the server does not accept the password")
	case err != nil && !(proved && backend.Full(err)):
		return clienterr.FromConnect(err)
	case asked == "" || asked == auth.Cert:
		return cannotVerify("the monitor cannot read password hashes, and the server does not ask for the password")
	}
	return nil
}

func cannotVerify(why string) error {
	return &refusal{&wire.Error{
		Severity: "FATAL", Code: sqlstate.CannotConnectNow, Message: "the proxy cannot verify passwords at the moment",
		Hint: "Try again later. The proxy's log has the reason.",
	}, why}
}
