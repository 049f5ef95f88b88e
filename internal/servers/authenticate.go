package servers

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// authenticate responds to the server's authentication request and reads up to AuthenticationOk. A
// second request is an error.
func (e *connector) authenticate(c *Conn) error {
	secret := e.Secret
	if secret == nil {
		secret = auth.NewSecret(e.User)
		secret.LearnPassword(e.Password)
	}
	for {
		msg, err := c.receiveLoginMessage()
		if err != nil {
			return err
		}
		if _, ok := msg.(*pgproto3.AuthenticationOk); ok {
			if c.AuthMethod == "" && c.sentCert {
				c.AuthMethod = auth.Cert
			}
			return nil
		}
		if c.AuthMethod != "" {
			return fmt.Errorf("unexpected message %T after authentication", msg)
		}
		switch msg := msg.(type) {
		case *pgproto3.AuthenticationCleartextPassword:
			c.AuthMethod, err = auth.Password, c.sendCleartext(secret)
		case *pgproto3.AuthenticationMD5Password:
			c.AuthMethod, err = auth.MD5, c.sendMD5(secret, msg.Salt)
		case *pgproto3.AuthenticationSASL:
			c.AuthMethod, err = auth.SCRAM, c.authenticateSCRAM(secret, msg.AuthMechanisms)
		default:
			return fmt.Errorf("unsupported authentication request from the server: %T", msg)
		}
		if errors.Is(err, auth.ErrNoKeys) && e.Secret == nil {
			return &pgconn.PgError{
				Severity: "FATAL", Code: sqlstate.InvalidPassword, Message: fmt.Sprintf("password authentication failed for user %q", e.User),
				Detail: "The server asks for a password, and none is configured.",
			}
		}
		if err != nil {
			return err
		}
	}
}

// loginError is a server's refusal that came during or after authentication.
type loginError struct {
	*pgconn.PgError
	method        auth.Method
	authenticated bool
}

func (v *loginError) Unwrap() error { return v.PgError }

// withAuthOutcome wraps a server's error in a loginError that records how far authentication got.
// It returns err unchanged if the error did not come from the server, or came before any
// authentication request.
func withAuthOutcome(err error, method auth.Method, authenticated bool) error {
	if refused, ok := errors.AsType[*pgconn.PgError](err); ok && (authenticated || method != "") {
		return &loginError{refused, method, authenticated}
	}
	return err
}

// AuthOutcome reports how far authentication got in a login that failed with err. The first result
// is the authentication method that the server required, or "" if it required no password. The
// second is true if authentication succeeded and the server refused for another reason, such as
// NOLOGIN, a missing CONNECT privilege or a connection limit. If both are zero, the login failed
// before authentication, or for a reason other than a refusal by the server.
func AuthOutcome(err error) (method auth.Method, authenticated bool) {
	if v, ok := errors.AsType[*loginError](err); ok {
		return v.method, v.authenticated
	}
	return "", false
}

// errCleartextRefused means that a server on another host asked for a cleartext password on an
// unencrypted connection.
var errCleartextRefused = &pgconn.PgError{
	Severity: "FATAL", Code: sqlstate.InvalidPassword, Message: "the server requested a cleartext password over an unencrypted connection",
	Hint: "Enable TLS on the server, or use scram-sha-256 in its pg_hba.conf.",
}

func (c *Conn) sendCleartext(secret *auth.Secret) error {
	if c.tlsState() == nil && !isLocal(c.Peer) {
		return errCleartextRefused
	}
	password, known := secret.Password()
	if !known {
		return auth.ErrNoKeys
	}
	c.Frontend.Send(&pgproto3.PasswordMessage{Password: password})
	return c.Frontend.Flush()
}

// isLocal reports whether peer is a Unix socket or a loopback address.
func isLocal(peer net.Addr) bool {
	tcp, ok := peer.(*net.TCPAddr)
	return !ok || tcp.IP.IsLoopback()
}

func (c *Conn) sendMD5(secret *auth.Secret, salt [4]byte) error {
	answer, err := secret.MD5(salt)
	if err != nil {
		return err
	}
	c.Frontend.Send(&pgproto3.PasswordMessage{Password: answer})
	return c.Frontend.Flush()
}

// tlsState returns the connection's TLS state, or nil if it is not encrypted.
func (c *Conn) tlsState() *tls.ConnectionState {
	t, ok := c.Conn.(interface{ ConnectionState() tls.ConnectionState })
	if !ok {
		return nil
	}
	state := t.ConnectionState()
	return &state
}

// authenticateSCRAM runs the client side of a SCRAM exchange ("SASL Authentication" in the
// PostgreSQL manual).
func (c *Conn) authenticateSCRAM(secret *auth.Secret, mechanisms []string) error {
	var binding auth.Binding
	state := c.tlsState()
	if state != nil && len(state.PeerCertificates) > 0 {
		binding = auth.NewBinding(state.PeerCertificates[0])
	}
	client, err := secret.SCRAM(mechanisms, state != nil, binding)
	if err != nil {
		return err
	}
	mechanism, first := client.First()
	c.Frontend.Send(&pgproto3.SASLInitialResponse{AuthMechanism: mechanism, Data: first})
	if err := c.Frontend.Flush(); err != nil {
		return err
	}
	msg, err := c.receiveLoginMessage()
	if err != nil {
		return err
	}
	challenge, ok := msg.(*pgproto3.AuthenticationSASLContinue)
	if !ok {
		return fmt.Errorf("unexpected message %T in place of a SCRAM challenge", msg)
	}
	final, err := client.Next(challenge.Data)
	if err != nil {
		return err
	}
	c.Frontend.Send(&pgproto3.SASLResponse{Data: final})
	if err := c.Frontend.Flush(); err != nil {
		return err
	}
	if msg, err = c.receiveLoginMessage(); err != nil {
		return err
	}
	outcome, ok := msg.(*pgproto3.AuthenticationSASLFinal)
	if !ok {
		return fmt.Errorf("unexpected message %T in place of the server's signature", msg)
	}
	return client.Verify(outcome.Data)
}
