package servers

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
)

// The TLS modes, named as in libpq's sslmode ("Protection Provided in Different Modes" in the
// PostgreSQL manual).
const (
	Disable    = "disable"
	Prefer     = "prefer"
	Require    = "require"
	VerifyCA   = "verify-ca"
	VerifyFull = "verify-full"
)

// Modes lists all TLS modes, from the weakest to the strongest.
var Modes = []string{Disable, Prefer, Require, VerifyCA, VerifyFull}

// TLS says how connections to servers are encrypted. A nil *TLS disables encryption. Unix sockets
// are never encrypted.
type TLS struct {
	// Mode is one of the TLS modes of libpq's sslmode. The default, "prefer", encrypts if the
	// server supports TLS. If the Roots field is set, "prefer" acts as "verify-full" and, as in
	// libpq, "require" acts as "verify-ca".
	Mode string
	// Roots are the CAs that server certificates are verified against. If it is nil, the modes that
	// verify use the system's CAs.
	Roots *x509.CertPool
	// Certificate returns the proxy's client certificate. It is called for each connection on which
	// the server asks for one. If it is nil, the proxy presents no certificate.
	Certificate func() (*tls.Certificate, error)
	// ServerName, if set, is used instead of each server's host name, both in the TLS handshake
	// (SNI) and for checking the certificate in the mode "verify-full".
	ServerName string

	fixed *tls.Config
}

// NewFixedTLS returns TLS settings that always encrypt and use the given tls.Config. If c has no
// ServerName, the certificate is verified against the server's host.
func NewFixedTLS(c *tls.Config) *TLS { return &TLS{Mode: Require, fixed: c} }

// effectiveMode returns the TLS mode that applies. It fills in the default, and raises "prefer" and
// "require" to a verifying mode if root CAs are configured.
func (t *TLS) effectiveMode() string {
	switch {
	case t == nil:
		return Disable
	case t.Mode == "" || t.Mode == Prefer:
		if t.Roots != nil {
			return VerifyFull
		}
		return Prefer
	case t.Mode == Require && t.Roots != nil:
		return VerifyCA
	}
	return t.Mode
}

// Config returns the TLS configuration for a connection to host, which is a name, an IP address or
// the directory of a Unix socket. It returns nil if the connection is not to be encrypted. required
// is true if an unencrypted connection is not acceptable.
func (t *TLS) Config(host string) (config *tls.Config, required bool) {
	mode := t.effectiveMode()
	if mode == Disable || strings.HasPrefix(host, "/") {
		return nil, false
	}
	if t.fixed != nil {
		config = t.fixed.Clone()
		config.ServerName = cmp.Or(config.ServerName, host)
		return config, true
	}
	host = cmp.Or(t.ServerName, host)
	config = &tls.Config{
		ServerName: host,
		MinVersion: tls.VersionTLS12,
		RootCAs:    t.Roots,
		// Use full-size TLS records, so that a message that fits in one record needs only one
		// write.
		DynamicRecordSizingDisabled: true,
		// verifyCertificate replaces the built-in verification, which rejects certificates that
		// have only a common name.
		InsecureSkipVerify: true,
		VerifyConnection:   func(s tls.ConnectionState) error { return t.verifyCertificate(mode, host, s) },
	}
	if t.Certificate != nil {
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return t.Certificate() }
	}
	return config, mode != Prefer
}

// verifyCertificate verifies a server's certificate chain and host name as far as mode requires.
func (t *TLS) verifyCertificate(mode, host string, s tls.ConnectionState) error {
	if mode != VerifyCA && mode != VerifyFull {
		if slices.Contains(Modes, mode) {
			return nil
		}
		return fmt.Errorf("invalid TLS mode: %s", mode)
	}
	if len(s.PeerCertificates) == 0 {
		return errors.New("the server has no certificate")
	}
	intermediates := x509.NewCertPool()
	for _, c := range s.PeerCertificates[1:] {
		intermediates.AddCert(c)
	}
	leaf := s.PeerCertificates[0]
	if _, err := leaf.Verify(x509.VerifyOptions{Roots: t.Roots, Intermediates: intermediates}); err != nil {
		return &tls.CertificateVerificationError{UnverifiedCertificates: s.PeerCertificates, Err: err}
	}
	if mode == VerifyFull {
		return verifyHost(leaf, host)
	}
	return nil
}

// verifyHost checks that a certificate is valid for the host. As in libpq, the common name is used
// only if the certificate has no subject alternative name of the same type as the host (DNS name or
// IP address).
func verifyHost(c *x509.Certificate, host string) error {
	err := c.VerifyHostname(host)
	if err == nil {
		return nil
	}
	ip, name := net.ParseIP(host), c.Subject.CommonName
	if ip != nil && slices.Contains(c.DNSNames, host) { // libpq also accepts an IP address that is listed as a DNS name
		return nil
	}
	if ip != nil && len(c.IPAddresses) > 0 || ip == nil && len(c.DNSNames) > 0 {
		return err
	}
	named := &x509.Certificate{DNSNames: []string{name}}
	if ip := net.ParseIP(name); ip != nil {
		named = &x509.Certificate{IPAddresses: []net.IP{ip}}
	}
	switch {
	case named.VerifyHostname(host) == nil:
		return nil
	case len(c.DNSNames) > 0 || len(c.IPAddresses) > 0:
		return err
	}
	return fmt.Errorf("the server's certificate is for %q, not for %s", name, host)
}
