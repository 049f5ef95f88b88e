// Package servers is how the proxy connects to PostgreSQL servers: encrypted or not, and
// logged in as a role.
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

// Modes of TLS, named as libpq's sslmode ("Protection Provided in Different Modes" in the
// manual).
const (
	Disable    = "disable"
	Prefer     = "prefer"
	Require    = "require"
	VerifyCA   = "verify-ca"
	VerifyFull = "verify-full"
)

// Modes are all of them, from the weakest on.
var Modes = []string{Disable, Prefer, Require, VerifyCA, VerifyFull}

// TLS says how connections to servers are encrypted; nil: not at all. Unix sockets never are.
type TLS struct {
	// Mode is one of Modes. Prefer, the default, encrypts if the server can; with Roots it is
	// VerifyFull. As in libpq, Require with Roots is VerifyCA.
	Mode string
	// Roots vouch for the servers' certificates; nil: the system's, where they are verified.
	Roots *x509.CertPool
	// Certificate is the proxy's own, for a server that asks for one; nil: there is none. It
	// is called for each connection.
	Certificate func() (*tls.Certificate, error)

	fixed *tls.Config
}

// Fixed encrypts with a configuration of the caller's, always. Without a ServerName a
// certificate is checked against the server's host.
func Fixed(c *tls.Config) *TLS { return &TLS{Mode: Require, fixed: c} }

// effectiveMode is what Mode comes to.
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

// Config is what a connection to host, a name, an address or the folder of a Unix socket, is
// encrypted with; nil: it is not. If it must not do without, must is true.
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
	config = &tls.Config{
		ServerName: host,
		MinVersion: tls.VersionTLS12,
		RootCAs:    t.Roots,
		// A message that fits a record is one write.
		DynamicRecordSizingDisabled: true,
		// verify does what crypto/tls does not: it knows certificates without alternative names.
		InsecureSkipVerify: true,
		VerifyConnection:   func(s tls.ConnectionState) error { return t.verifyCertificate(mode, host, s) },
	}
	if t.Certificate != nil {
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return t.Certificate() }
	}
	return config, mode != Prefer
}

// verifyCertificate judges a server's certificate.
func (t *TLS) verifyCertificate(mode, host string, s tls.ConnectionState) error {
	if mode != VerifyCA && mode != VerifyFull {
		if slices.Contains(Modes, mode) {
			return nil
		}
		return fmt.Errorf("no such mode of TLS: %s", mode)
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

// verifyHost checks that a certificate is for host. As in libpq, the common name counts unless the
// certificate has an alternative name of the host's kind, a DNS name or an IP address.
func verifyHost(c *x509.Certificate, host string) error {
	err := c.VerifyHostname(host)
	if err == nil {
		return nil
	}
	ip, name := net.ParseIP(host), c.Subject.CommonName
	if ip != nil && slices.Contains(c.DNSNames, host) { // libpq compares DNS names with an address as text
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
