package config

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"os"
	"slices"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/certs"
)

// TLS is the tls section: encryption of client connections.
type TLS struct {
	Mode         string          `mapstructure:"mode"` // auto, off or require
	CertFile     string          `mapstructure:"cert_file"`
	KeyFile      string          `mapstructure:"key_file"`
	ClientCAFile string          `mapstructure:"client_ca_file"`
	CRLFile      string          `mapstructure:"crl_file"`
	ClientCert   auth.ClientCert `mapstructure:"clientcert"`   // required of every TCP client
	Certificates []KeyPair       `mapstructure:"certificates"` // additional certificates, selected by SNI
}

// KeyPair is a certificate and its key.
type KeyPair struct {
	CertFile string `mapstructure:"cert_file"`
	KeyFile  string `mapstructure:"key_file"`
}

// Servers is the servers section: encryption of server connections.
type Servers struct {
	TLS      string `mapstructure:"tls"`
	CAFile   string `mapstructure:"ca_file"` // a path, or "system" for the system's CAs
	CertFile string `mapstructure:"cert_file"`
	KeyFile  string `mapstructure:"key_file"`

	ServerName string `mapstructure:"server_name"` // the name to verify instead of each server's host
}

// KeyPairs returns all certificates that the proxy presents to clients. The first is the default,
// for clients without SNI.
func (t *TLS) KeyPairs() []KeyPair {
	if t.CertFile == "" {
		return t.Certificates
	}
	return append([]KeyPair{{t.CertFile, t.KeyFile}}, t.Certificates...)
}

func (p KeyPair) check(problems *Problems, at string) {
	switch {
	case p.CertFile == "" && p.KeyFile == "":
	case p.CertFile == "":
		problems.add(at+"cert_file", "must be set together with key_file")
	case p.KeyFile == "":
		problems.add(at+"key_file", "must be set together with cert_file")
	default:
		if _, err := tls.LoadX509KeyPair(p.CertFile, p.KeyFile); err != nil {
			problems.add(at+"cert_file", "%v", err)
		}
	}
}

// Load reads the certificate and key. It is called for each connection, so that renewed files take
// effect.
func (p KeyPair) Load() (*tls.Certificate, error) {
	pair, err := tls.LoadX509KeyPair(p.CertFile, p.KeyFile)
	return &pair, err
}

// OffersTLS reports whether clients can use TLS. In mode auto, a proxy that listens on loopback and
// has no configured certificate does not offer TLS.
func (c *Config) OffersTLS() bool {
	return c.TLS.Mode != "off" && (c.TLS.Mode != "auto" || len(c.TLS.KeyPairs()) > 0 || c.ListensBeyondLoopback())
}

// OpenCertificates loads the certificates for client connections. It returns nil if the proxy does
// not offer TLS.
func (c *Config) OpenCertificates(log *slog.Logger) (*certs.Store, error) {
	if !c.OffersTLS() {
		return nil, nil
	}
	o := certs.Options{ClientCA: c.TLS.ClientCAFile, CRL: c.TLS.CRLFile, Log: log}
	for _, p := range c.TLS.KeyPairs() {
		o.Pairs = append(o.Pairs, certs.Pair{Certificate: p.CertFile, Key: p.KeyFile})
	}
	return certs.Open(o)
}

// HTTPTLSConfig returns the TLS configuration of the HTTP port, or nil if http_tls is off.
func (c *Config) HTTPTLSConfig() *tls.Config {
	if !c.HTTPTLS {
		return nil
	}
	first := c.TLS.KeyPairs()[0]
	return &tls.Config{
		MinVersion:     tls.VersionTLS12,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return first.Load() },
	}
}

func (c *Config) checkTLS(problems *Problems) {
	t, s := &c.TLS, &c.Servers
	if !slices.Contains([]string{"auto", "off", "require"}, t.Mode) {
		problems.add("tls.mode", "want auto, off or require, not %q", t.Mode)
	}
	KeyPair{t.CertFile, t.KeyFile}.check(problems, "tls.")
	for i, p := range t.Certificates {
		at := fmt.Sprintf("tls.certificates[%d].", i)
		if p == (KeyPair{}) {
			problems.add(at+"cert_file", "must not be empty")
		}
		p.check(problems, at)
	}
	if t.ClientCAFile != "" {
		if _, err := LoadCertPool(t.ClientCAFile); err != nil {
			problems.add("tls.client_ca_file", "%v", err)
		}
	}
	if t.CRLFile != "" {
		if t.ClientCAFile == "" {
			problems.add("tls.crl_file", "needs tls.client_ca_file")
		} else if _, err := readCRLs(t.CRLFile); err != nil {
			problems.add("tls.crl_file", "%v", err)
		}
	}
	c.checkClientCert(problems, "tls.clientcert", t.ClientCert)
	if c.HTTPTLS && len(t.KeyPairs()) == 0 {
		problems.add("http_tls", "needs tls.cert_file and tls.key_file")
	}

	if !slices.Contains([]string{"off", "prefer", "require", "verify-ca", "verify-full"}, s.TLS) {
		problems.add("servers.tls", "want off, prefer, require, verify-ca or verify-full, not %q", s.TLS)
	}
	if s.CAFile != "" && s.TLS == "off" {
		problems.add("servers.ca_file", "cannot be used while servers.tls is off")
	}
	if _, err := s.loadRootCAs(); err != nil {
		problems.add("servers.ca_file", "%v", err)
	}
	KeyPair{s.CertFile, s.KeyFile}.check(problems, "servers.")
	switch verifiesName := s.TLS == "verify-full" || s.TLS == "prefer" && s.CAFile != ""; {
	case s.ServerName == "":
	case !IsHost(s.ServerName):
		problems.add("servers.server_name", "want a host name, not %q", s.ServerName)
	case !verifiesName:
		problems.add("servers.server_name", "would not be verified: set servers.tls to verify-full")
	}
}

func readCRLs(file string) (*certs.CRLs, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	return certs.ParseCRLs(text)
}

// TLSOptions returns the TLS options of all server connections, or nil if servers.tls is off. The
// configuration must be valid.
func (s *Servers) TLSOptions() *backend.TLS {
	if s.TLS == "off" {
		return nil
	}
	o := &backend.TLS{Mode: s.TLS, ServerName: s.ServerName}
	o.Roots, _ = s.loadRootCAs()
	if s.CertFile != "" {
		o.Certificate = KeyPair{s.CertFile, s.KeyFile}.Load
	}
	return o
}

// loadRootCAs returns the CAs that verify server certificates, or nil if servers.ca_file is not
// set.
func (s *Servers) loadRootCAs() (*x509.CertPool, error) {
	switch s.CAFile {
	case "":
		return nil, nil
	case "system":
		return x509.SystemCertPool()
	}
	return LoadCertPool(s.CAFile)
}
