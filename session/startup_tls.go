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

// facade is what the proxy has shown a client on TLS.
type facade struct {
	binding auth.Binding // to the certificate, as the client sees it
	genuine bool         // the certificate is a configured one: whoever stands between has no such
}

// handshakeTime bounds a handshake, besides LoginTimeout.
const handshakeTime = 15 * time.Second

// protocol is PostgreSQL's name in ALPN.
const protocol = "postgresql"

// encrypts reports whether the client may have TLS. Over a Unix socket there is none, as with
// PostgreSQL.
func (s *session) encrypts() bool {
	return s.srv.options().TLS.Config != nil && s.client.RemoteAddr().Network() != "unix"
}

// answerSSL answers an SSLRequest, behind which nothing has come yet.
func (s *session) answerSSL() error {
	answer := byte('N')
	if s.encrypts() {
		answer = 'S'
	}
	if _, err := s.client.Write([]byte{answer}); err != nil {
		return errEnd
	}
	if answer == 'N' {
		return nil
	}
	return s.shakeHands()
}

// answerDirect shakes hands with a client that begins with that (sslnegotiation=direct of
// libpq): no packet of PostgreSQL's begins with the same byte. Such a client has to name the
// protocol, so that none of another protocol can be led here (ProcessSSLStartup in
// tcop/backend_startup.c).
func (s *session) answerDirect() error {
	if err := s.listen(); err != nil {
		return err
	}
	begun := s.in.Bytes()
	if begun[0] != handshakeRecord {
		return nil
	}
	if !s.encrypts() {
		return errEnd
	}
	err := s.shakeHands(begun...)
	s.in.Consume(len(begun))
	if err == nil && s.client.TLS().NegotiatedProtocol != protocol {
		s.srv.log.Warn("a client began with TLS and did not name the protocol (ALPN)", "client", s.client.RemoteAddr())
		return errEnd
	}
	return err
}

// handshakeRecord is the first byte of a TLS connection (RFC 8446, 5.1).
const handshakeRecord = 0x16

// shakeHands makes the connection a TLS one; begun has been read of it already. Whoever does not
// go on with it counts as one who says nothing (listen).
func (s *session) shakeHands(begun ...byte) error {
	s.enterStrangers()
	defer s.leaveStrangers()
	o := s.srv.options()
	end := s.begun.Add(o.LoginTimeout)
	by := time.Now().Add(handshakeTime)
	if end.Before(by) {
		by = end
	}
	_ = s.client.SetDeadline(by)
	err := s.client.StartTLS(o.TLS.Config(), begun...)
	_ = s.client.SetDeadline(time.Time{})
	_ = s.client.SetReadDeadline(end)
	if err != nil {
		level := slog.LevelWarn // what an operator has to know: it does not trust the certificate, say
		if errors.Is(err, io.EOF) || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed) {
			level = slog.LevelDebug
		}
		s.srv.log.Log(context.Background(), level, "no TLS with a client", "client", s.client.RemoteAddr(), "error", rejection(err))
		return errEnd
	}
	s.facade = &facade{binding: auth.EndPoint(s.client.Certificate()), genuine: o.TLS.Genuine}
	return nil
}

// rejection explains an error that misleads: OpenSSL rejects a certificate by a word in clear, and
// crypto/tls takes that for one that was tampered with.
func rejection(err error) error {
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
