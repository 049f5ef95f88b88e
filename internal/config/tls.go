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

// TLS says how clients' connections are encrypted.
type TLS struct {
	Mode         string          `mapstructure:"mode"` // auto, off or require
	CertFile     string          `mapstructure:"cert_file"`
	KeyFile      string          `mapstructure:"key_file"`
	ClientCAFile string          `mapstructure:"client_ca_file"`
	CRLFile      string          `mapstructure:"crl_file"`
	ClientCert   auth.ClientCert `mapstructure:"clientcert"`   // required of every TCP client
	Certificates []KeyPair       `mapstructure:"certificates"` // more, for other names of this proxy
}

// KeyPair is a certificate and its key.
type KeyPair struct {
	CertFile string `mapstructure:"cert_file"`
	KeyFile  string `mapstructure:"key_file"`
}

// Servers says how connections to the servers are encrypted.
type Servers struct {
	TLS      string `mapstructure:"tls"`
	CAFile   string `mapstructure:"ca_file"` // "system": the system's
	CertFile string `mapstructure:"cert_file"`
	KeyFile  string `mapstructure:"key_file"`
}

// KeyPairs are all certificates for clients, that for those who name none first.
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
		problems.add(at+"cert_file", "there is a key_file: give the certificate it belongs to")
	case p.KeyFile == "":
		problems.add(at+"key_file", "there is a cert_file: give the key that belongs to it")
	default:
		if _, err := tls.LoadX509KeyPair(p.CertFile, p.KeyFile); err != nil {
			problems.add(at+"cert_file", "%v", err)
		}
	}
}

// Load reads the pair for each connection, so that renewed files are taken up.
func (p KeyPair) Load() (*tls.Certificate, error) {
	pair, err := tls.LoadX509KeyPair(p.CertFile, p.KeyFile)
	return &pair, err
}

// OffersTLS reports whether clients can use TLS. On loopback nobody needs a certificate that is
// made here.
func (c *Config) OffersTLS() bool {
	return c.TLS.Mode != "off" && (c.TLS.Mode != "auto" || len(c.TLS.KeyPairs()) > 0 || !IsLoopback(c.Listen))
}

// OpenCertificates reads those for clients; nil: there is no TLS with them.
func (c *Config) OpenCertificates(log *slog.Logger) (*certs.Keeper, error) {
	if !c.OffersTLS() {
		return nil, nil
	}
	o := certs.Options{ClientCA: c.TLS.ClientCAFile, CRL: c.TLS.CRLFile, Log: log}
	for _, p := range c.TLS.KeyPairs() {
		o.Pairs = append(o.Pairs, certs.Pair{Certificate: p.CertFile, Key: p.KeyFile})
	}
	return certs.Open(o)
}

// HTTPTLSConfig is what HTTP is encrypted with; nil: it is not.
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
		problems.add("servers.ca_file", "there is nothing to verify: servers.tls is off")
	}
	if _, err := s.loadRootCAs(); err != nil {
		problems.add("servers.ca_file", "%v", err)
	}
	KeyPair{s.CertFile, s.KeyFile}.check(problems, "servers.")
}

func readCRLs(file string) (*certs.CRLs, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	return certs.ParseCRLs(text)
}

// TLSOptions are those of all connections to servers; nil: they are not encrypted. The
// configuration has been checked.
func (s *Servers) TLSOptions() *backend.TLS {
	if s.TLS == "off" {
		return nil
	}
	o := &backend.TLS{Mode: s.TLS}
	o.Roots, _ = s.loadRootCAs()
	if s.CertFile != "" {
		o.Certificate = KeyPair{s.CertFile, s.KeyFile}.Load
	}
	return o
}

// loadRootCAs are those who vouch for the servers; nil: nobody was named.
func (s *Servers) loadRootCAs() (*x509.CertPool, error) {
	switch s.CAFile {
	case "":
		return nil, nil
	case "system":
		return x509.SystemCertPool()
	}
	return LoadCertPool(s.CAFile)
}
