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

// Authority vouches for certificates, such as those of the servers of a Cluster with
// TLS. It lives as long as the process: nothing keeps its key.
type Authority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// certValidity is that of certificates. They are made anew at each start of a cluster.
const certValidity = 365 * 24 * time.Hour

// NewAuthority makes an authority of this name.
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
	if template.SerialNumber, err = rand.Int(rand.Reader, big.NewInt(1<<62)); err != nil {
		return nil, err
	}
	return x509.CreateCertificate(rand.Reader, template, a.cert, &key.PublicKey, a.key)
}

// PEM is the authority's own certificate, for those who are to believe it.
func (a *Authority) PEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.cert.Raw})
}

// Issue makes a certificate for a server or a client, and its key, both in PEM. name is
// its common name, as which a client logs in; hosts are names and addresses of a server.
func (a *Authority) Issue(name string, hosts ...string) (cert, key []byte, err error) {
	return a.IssueUntil(time.Now().Add(certValidity), name, hosts...)
}

// IssueUntil is Issue for a certificate that ends then, or has ended since an hour ago.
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
		// An address stands among the names, too: libpq before 15 looks for it there only.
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

// createCertificates makes the authority of the cluster, and one certificate for all nodes: pg_rewind
// copies it from one to another.
func (c *Cluster) createCertificates() (err error) {
	if c.authority, err = NewAuthority("authority of " + filepath.Base(c.dir)); err != nil {
		return err
	}
	hosts := []string{loopbackHost, "localhost"}
	for _, n := range c.nodes {
		if n.host != nil {
			hosts = append(hosts, n.host.Address)
		}
	}
	if c.cert, c.key, err = c.authority.Issue("server", hosts...); err != nil {
		return err
	}
	return os.WriteFile(c.CAFile(), c.authority.PEM(), 0o644)
}

// Authority vouches for the servers' certificates, and they believe what it says of
// clients; nil unless Options.TLS.
func (c *Cluster) Authority() *Authority { return c.authority }

// CAFile holds the authority's certificate; "" unless Options.TLS.
func (c *Cluster) CAFile() string {
	if !c.tls {
		return ""
	}
	return filepath.Join(c.dir, "ca.crt")
}
