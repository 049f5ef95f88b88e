package servers

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// errHandshake wraps a failed TLS handshake, or an invalid response to the SSLRequest.
var errHandshake = errors.New("TLS handshake")

// Encrypt negotiates TLS on c, according to the settings in t. The connection must be a new one to
// the given host, on which nothing has been sent. After an error the caller must close c.
func (t *TLS) Encrypt(ctx context.Context, c net.Conn, host string) (net.Conn, error) {
	config, required := t.Config(host)
	return negotiateTLS(ctx, c, config, required, new(bool))
}

// negotiateTLS sends an SSLRequest and runs the handshake ("SSL Session Encryption" in the
// PostgreSQL manual). It reads exactly one byte of the response, so any bytes after that must be
// part of the handshake. It sets *sentCert if the proxy presents its certificate. If config is nil,
// it returns c unchanged.
func negotiateTLS(ctx context.Context, c net.Conn, config *tls.Config, required bool, sentCert *bool) (net.Conn, error) {
	if config == nil {
		return c, nil
	}
	answer, err := requestTLS(ctx, c)
	switch {
	case err != nil:
		return c, err
	case answer == 'N' && !required:
		return c, nil
	case answer == 'N':
		return c, errors.New("server does not support SSL, but SSL was required")
	case answer != 'S': // probably an error message; its text is unauthenticated, so it is not shown
		return c, fmt.Errorf("%w: invalid response %q to the SSL request", errHandshake, answer)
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

// requestTLS sends an SSLRequest and returns the response. It gives up when ctx ends, because the port of
// a frozen server still accepts connections.
func requestTLS(ctx context.Context, c net.Conn) (byte, error) {
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) }) // fails only if c is closed
	var answer [1]byte
	_, err := c.Write([]byte{0, 0, 0, 8, 4, 210, 22, 47})
	if err == nil {
		_, err = io.ReadFull(c, answer[:])
	}
	if !stop() {
		err = ctx.Err()
	}
	return answer[0], err
}

// Dialer wraps a pgconn dial function so that connections to the host use TLS according to the
// settings in t. pgconn treats such a connection like one that it has encrypted itself, including
// for channel binding and cancel requests.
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

// Optional reports whether a login that failed with err should be retried without TLS, as libpq
// does with sslmode=prefer. pg_hba.conf may admit only unencrypted connections, or the two sides
// may have no TLS version in common.
func (t *TLS) Optional(host string, err error) bool {
	config, required := t.Config(host)
	return config != nil && !required && (isRefusedByHBA(err) || errors.Is(err, errHandshake))
}

// isRefusedByHBA reports whether err means that no entry of pg_hba.conf matches the login, or that
// an entry rejects it.
func isRefusedByHBA(err error) bool {
	refused, ok := errors.AsType[*pgconn.PgError](err)
	method, authenticated := AuthOutcome(err)
	return ok && refused.Code == sqlstate.InvalidAuthorization && method == "" && !authenticated
}

// ChooseLoginError chooses which error to report after two login attempts, the first with TLS
// and the second without. It returns the second attempt's error, unless that only says that
// pg_hba.conf refuses unencrypted connections.
func ChooseLoginError(encrypted, plain error) error {
	if isRefusedByHBA(plain) {
		return encrypted
	}
	return plain
}

// ForbidRemoteCleartext is an AfterNetConnect hook for pgconn. It forbids cleartext passwords on an unencrypted
// connection to another host.
func ForbidRemoteCleartext(_ context.Context, config *pgconn.Config, c net.Conn) (net.Conn, error) {
	if _, encrypted := c.(*tls.Conn); !encrypted && !isLocal(c.RemoteAddr()) {
		config.RequireAuth = "!password"
	}
	return c, nil
}
