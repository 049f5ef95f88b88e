package servers

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// errHandshake: encryption was agreed upon, and failed.
var errHandshake = errors.New("TLS handshake")

// Encrypt has a connection to host, on which nothing was said yet, encrypted as t says. After
// an error the caller closes c.
func (t *TLS) Encrypt(ctx context.Context, c net.Conn, host string) (net.Conn, error) {
	config, required := t.Config(host)
	return negotiateTLS(ctx, c, config, required, new(bool))
}

// negotiateTLS asks the server for TLS ("SSL Session Encryption" in the manual). Exactly one byte
// of the answer is read: what comes behind it must be part of the handshake. shown tells whether
// the server was shown our certificate.
func negotiateTLS(ctx context.Context, c net.Conn, config *tls.Config, required bool, sentCert *bool) (net.Conn, error) {
	if config == nil {
		return c, nil
	}
	if _, err := c.Write([]byte{0, 0, 0, 8, 4, 210, 22, 47}); err != nil { // SSLRequest
		return c, err
	}
	var answer [1]byte
	if _, err := io.ReadFull(c, answer[:]); err != nil {
		return c, err
	}
	switch {
	case answer[0] == 'N' && !required:
		return c, nil
	case answer[0] == 'N':
		return c, errors.New("server does not support SSL, but SSL was required")
	case answer[0] != 'S': // an error, of the server or of whoever stands between: nobody vouches for its text
		return c, fmt.Errorf("%w: the server answers the request for it with %q", errHandshake, answer[0])
	}
	if getCertificate := config.GetClientCertificate; getCertificate != nil {
		config.GetClientCertificate = func(r *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			own, err := getCertificate(r)
			*sentCert = err == nil && own != nil && len(own.Certificate) > 0
			return own, err
		}
	}
	t := reactor.NewTLS(c, config, true)
	if err := t.Handshake(ctx); err != nil {
		return c, fmt.Errorf("%w: %w", errHandshake, err)
	}
	return t, nil
}

// Dialer has the connections to host that dial makes encrypted as t says, for pgconn. That
// takes them for its own, channel binding and cancel requests included.
func (t *TLS) Dialer(host string, dial pgconn.DialFunc) pgconn.DialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		raw, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		c, err := t.Encrypt(ctx, raw, host)
		if err != nil {
			_ = raw.Close()
			return nil, err
		}
		if encrypted, ok := c.(*reactor.TLS); ok {
			return encrypted.Conn, nil
		}
		return c, nil
	}
}

// Optional reports whether to try without encryption after err. As libpq does with
// sslmode=prefer: pg_hba.conf may want it so, or the two have no version in common.
func (t *TLS) Optional(host string, err error) bool {
	config, required := t.Config(host)
	return config != nil && !required && (isRefusedByHBA(err) || errors.Is(err, errHandshake))
}

// isRefusedByHBA reports whether no line of pg_hba.conf allows a login, or one rejects it.
func isRefusedByHBA(err error) bool {
	refused, ok := errors.AsType[*pgconn.PgError](err)
	method, authenticated := Verdict(err)
	return ok && refused.Code == sqlstate.InvalidAuthorization && method == "" && !authenticated
}

// Telling is what became of two tries, encrypted and then plain: the second, unless it says no
// more than that it had to be encrypted.
func Telling(encrypted, plain error) error {
	if isRefusedByHBA(plain) {
		return encrypted
	}
	return plain
}

// Guard is for pgconn, as AfterNetConnect: it tells no password in clear to a server over a
// line that others may read.
func Guard(_ context.Context, config *pgconn.Config, c net.Conn) (net.Conn, error) {
	if _, encrypted := c.(*tls.Conn); !encrypted && !isLocal(c.RemoteAddr()) {
		config.RequireAuth = "!password"
	}
	return c, nil
}
