package pgcluster

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"time"
)

// Authority is a certificate authority (CA), such as the one that signs the server certificates of
// a Cluster with TLS. Its key exists only in memory.
type Authority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// certValidity is the lifetime of certificates. A cluster issues new ones at each start.
const certValidity = 365 * 24 * time.Hour

// NewAuthority creates a self-signed CA with the given common name.
func NewAuthority(name string) (*Authority, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: name},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(certValidity),
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		IsCA:     true, BasicConstraintsValid: true,
	}
	a := &Authority{cert: template, key: key}
	der, err := a.sign(template, key)
	if err != nil {
		return nil, err
	}
	a.cert, err = x509.ParseCertificate(der)
	return a, err
}

func (a *Authority) sign(template *x509.Certificate, key *ecdsa.PrivateKey) ([]byte, error) {
	var err error
	template.SerialNumber, err = rand.Int(rand.Reader, big.NewInt(1<<62))
	if err != nil {
		return nil, err
	}
	return x509.CreateCertificate(rand.Reader, template, a.cert, &key.PublicKey, a.key)
}

// PEM returns the CA's certificate in PEM format.
func (a *Authority) PEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.cert.Raw})
}

// Issue creates a server or client certificate and its key, both in PEM format. name is the common
// name, which for a client is its role. hosts are a server's host names and IP addresses.
func (a *Authority) Issue(name string, hosts ...string) (cert, key []byte, err error) {
	return a.IssueUntil(time.Now().Add(certValidity), name, hosts...)
}

// IssueUntil is like Issue, but the certificate expires at the given time. The certificate is valid
// from one hour ago, so that time may be up to an hour in the past.
func (a *Authority) IssueUntil(end time.Time, name string, hosts ...string) (cert, key []byte, err error) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: name},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: end,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		// IP addresses are listed as DNS names too, because libpq before version 15 looks only
		// there.
		DNSNames: hosts,
	}
	for _, h := range hosts {
		if ip := net.ParseIP(h); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		}
	}
	der, err := a.sign(template, private)
	if err != nil {
		return nil, nil, err
	}
	secret, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		return nil, nil, err
	}
	cert = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	return cert, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret}), nil
}

// createCertificates creates the cluster's CA and one server certificate. All nodes share the
// certificate, because pg_rewind copies it between them.
func (c *Cluster) createCertificates() (err error) {
	c.authority, err = NewAuthority("authority of " + filepath.Base(c.dir))
	if err != nil {
		return err
	}
	hosts := []string{loopbackHost, "localhost"}
	for _, n := range c.nodes {
		if n.host != nil {
			hosts = append(hosts, n.host.Address)
		}
	}
	c.cert, c.key, err = c.authority.Issue("server", hosts...)
	if err != nil {
		return err
	}
	return os.WriteFile(c.CAFile(), c.authority.PEM(), 0o644)
}

// Authority returns the CA that signed the servers' certificate and that they trust for client
// certificates. It is nil unless Options.TLS is set.
func (c *Cluster) Authority() *Authority { return c.authority }

// CAFile returns the path of the CA's certificate, or "" unless Options.TLS is set.
func (c *Cluster) CAFile() string {
	if !c.tls {
		return ""
	}
	return filepath.Join(c.dir, "ca.crt")
}
