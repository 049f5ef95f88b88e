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

// TLS says how connections of clients are encrypted. The zero value: not at all.
type TLS struct {
	// Config is asked for each handshake, since certificates change; nil: there is no TLS. Its
	// GetCertificate ends in reactor.Show, as that of a certs.Keeper does: else no client can
	// bind its login to the certificate.
	Config  func() *tls.Config
	Genuine bool // clients can know the certificate, so that it is safe to ask them for a password in clear
	Require bool // refuse whoever comes by TCP without
}

// tlsBinding is what the proxy has shown a client on TLS.
type tlsBinding struct {
	binding    auth.Binding // to the certificate, as the client sees it
	verifiable bool         // the certificate is a configured one: whoever stands between has no such
}

// tlsHandshakeTimeout bounds a handshake, besides LoginTimeout.
const tlsHandshakeTimeout = 15 * time.Second

// alpnProtocol is PostgreSQL's name in ALPN.
const alpnProtocol = "postgresql"

// offersTLS reports whether the client may have TLS. Over a Unix socket there is none, as with
// PostgreSQL.
func (s *session) offersTLS() bool {
	return s.srv.options().TLS.Config != nil && s.client.RemoteAddr().Network() != "unix"
}

// handleSSLRequest answers an SSLRequest, behind which nothing has come yet.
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

// handleDirectTLS shakes hands with a client that begins with that (sslnegotiation=direct of
// libpq): no packet of PostgreSQL's begins with the same byte. Such a client has to name the
// protocol, so that none of another protocol can be led here (ProcessSSLStartup in
// tcop/backend_startup.c).
func (s *session) handleDirectTLS() error {
	if err := s.readPreAuth(); err != nil {
		return err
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
		s.srv.log.Warn("a client began with TLS and did not name the protocol (ALPN)", "client", s.client.RemoteAddr())
		return errSessionEnded
	}
	return err
}

// tlsHandshakeRecord is the first byte of a TLS connection (RFC 8446, 5.1).
const tlsHandshakeRecord = 0x16

// handshakeTLS makes the connection a TLS one; begun has been read of it already. Whoever does not
// go on with it counts as one who says nothing (listen).
func (s *session) handshakeTLS(alreadyRead ...byte) error {
	s.addPendingAuth()
	defer s.removePendingAuth()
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
		level := slog.LevelWarn // what an operator has to know: it does not trust the certificate, say
		if errors.Is(err, io.EOF) || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed) {
			level = slog.LevelDebug
		}
		s.srv.log.Log(context.Background(), level, "no TLS with a client", "client", s.client.RemoteAddr(), "error", explainHandshakeError(err))
		return errSessionEnded
	}
	s.tlsBinding = &tlsBinding{binding: auth.EndPoint(s.client.Certificate()), verifiable: o.TLS.Genuine}
	return nil
}

// explainHandshakeError explains an error that misleads: OpenSSL rejects a certificate by a word in clear, and
// crypto/tls takes that for one that was tampered with.
func explainHandshakeError(err error) error {
	if strings.Contains(err.Error(), "bad record MAC") {
		return fmt.Errorf("the client rejects the certificate, or somebody has changed what it said: %w", err)
	}
	return err
}

// requireTLS refuses a client that should have encrypted, as PostgreSQL does without a host line.
func (s *session) requireTLS(c *login.Attempt) error {
	if !s.srv.options().TLS.Require {
		return nil
	}
	return c.RequireTLS()
}
