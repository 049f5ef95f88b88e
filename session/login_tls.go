package session

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/login"
)

// TLS configures the encryption of client connections. The zero value disables TLS.
type TLS struct {
	// Config is called for each handshake, because certificates can change. If Config is nil, TLS
	// is disabled. For channel binding to work, the GetCertificate function of the returned
	// configuration must report the chosen certificate by calling reactor.Show, as certs.Keeper
	// does.
	Config  func() *tls.Config
	Genuine bool // clients can verify the certificate, so it is safe to request a cleartext password
	Require bool // refuse TCP clients that do not use TLS
}

// tlsBinding describes the certificate that the proxy presented to a TLS client.
type tlsBinding struct {
	binding    auth.Binding // channel binding data of the certificate
	verifiable bool         // the certificate was configured, not generated, so clients can verify it
}

// tlsHandshakeTimeout limits the duration of a TLS handshake. LoginTimeout applies as well.
const tlsHandshakeTimeout = 15 * time.Second

// alpnProtocol is PostgreSQL's name in ALPN.
const alpnProtocol = "postgresql"

// offersTLS reports whether the client may use TLS. As in PostgreSQL, Unix sockets do not support
// it.
func (s *session) offersTLS() bool {
	return s.srv.options().TLS.Config != nil && s.client.RemoteAddr().Network() != "unix"
}

// handleSSLRequest responds to an SSLRequest and, if TLS is offered, performs the handshake. The
// caller has checked that no data follows the request.
func (s *session) handleSSLRequest() error {
	response := byte('N')
	if s.offersTLS() {
		response = 'S'
	}
	if _, err := s.client.Write([]byte{response}); err != nil {
		return errSessionEnded
	}
	if response == 'N' {
		return nil
	}
	return s.handshakeTLS()
}

// handleDirectTLS performs the handshake if the client starts with a TLS record (libpq's
// sslnegotiation=direct). No PostgreSQL packet begins with that byte. Such a client must negotiate
// the protocol by ALPN, which prevents cross-protocol attacks (ProcessSSLStartup in
// tcop/backend_startup.c).
func (s *session) handleDirectTLS() error {
	if s.clientIn.Len() == 0 { // data may have arrived together with a PROXY protocol header
		if err := s.readFromUnauthenticatedClient(); err != nil {
			return err
		}
	}
	alreadyRead := s.clientIn.Bytes()
	if alreadyRead[0] != tlsHandshakeRecord {
		return nil
	}
	if !s.offersTLS() {
		return errSessionEnded
	}
	err := s.handshakeTLS(alreadyRead...)
	s.clientIn.Consume(len(alreadyRead))
	if err == nil && s.client.TLS().NegotiatedProtocol != alpnProtocol {
		s.srv.log.Warn("client used direct TLS without ALPN protocol negotiation", "client", s.client.RemoteAddr())
		return errSessionEnded
	}
	return err
}

// tlsHandshakeRecord is the first byte of a TLS connection (RFC 8446, 5.1).
const tlsHandshakeRecord = 0x16

// handshakeTLS performs the server side of the TLS handshake. The alreadyRead argument holds
// handshake bytes that were already read from the socket. During the handshake the client counts
// toward the limit on unauthenticated clients.
func (s *session) handshakeTLS(alreadyRead ...byte) error {
	s.trackUnauthenticatedClient()
	defer s.untrackUnauthenticatedClient()
	o := s.srv.options()
	loginDeadline := s.connectedAt.Add(o.LoginTimeout)
	deadline := time.Now().Add(tlsHandshakeTimeout)
	if loginDeadline.Before(deadline) {
		deadline = loginDeadline
	}
	_ = s.client.SetDeadline(deadline)
	err := s.client.StartTLS(o.TLS.Config(), alreadyRead...)
	_ = s.client.SetDeadline(time.Time{})
	_ = s.client.SetReadDeadline(loginDeadline)
	if err != nil {
		level := slog.LevelWarn // operators need to know, for example, that a client rejects the certificate
		if errors.Is(err, io.EOF) || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed) {
			level = slog.LevelDebug
		}
		s.srv.log.Log(context.Background(), level, "TLS handshake with client failed", "client", s.client.RemoteAddr(), "error", explainHandshakeError(err))
		return errSessionEnded
	}
	s.tlsBinding = &tlsBinding{binding: auth.NewBinding(s.client.Certificate()), verifiable: o.TLS.Genuine}
	return nil
}

// explainHandshakeError adds an explanation to a misleading error. OpenSSL rejects a certificate
// with an unencrypted alert, which crypto/tls reports as a bad record MAC.
func explainHandshakeError(err error) error {
	if strings.Contains(err.Error(), "bad record MAC") {
		return fmt.Errorf("client rejected the certificate, or its data was altered in transit: %w", err)
	}
	return err
}

// requireTLS refuses an unencrypted client if TLS is required, with the error that PostgreSQL sends
// when pg_hba.conf has only hostssl lines.
func (s *session) requireTLS(c *login.Attempt) error {
	if !s.srv.options().TLS.Require {
		return nil
	}
	return c.RequireTLS()
}
