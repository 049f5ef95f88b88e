package servers_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"go.uber.org/goleak"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// server is the PostgreSQL server that the tests share. configureAuth sets up its TLS and roles.
var server *pgcluster.Node

var must, soon = pgtest.Must, pgtest.Soon

func TestMain(m *testing.M) {
	os.Exit(pgtest.Lone(m, &server, func() error { return goleak.Find() }))
}

// testCA is a CA for test certificates.
type testCA struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	pem  []byte
}

// pemPair is a certificate and its key, in PEM format.
type pemPair struct{ cert, key []byte }

func newTestCA(t testing.TB) *testCA {
	t.Helper()
	a := &testCA{}
	p := a.sign(t, &x509.Certificate{
		Subject: pkix.Name{CommonName: "authority"}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	})
	a.pem = p.cert
	return a
}

// sign issues a certificate from template. The first call creates the CA's own self-signed
// certificate.
func (a *testCA) sign(t testing.TB, template *x509.Certificate) pemPair {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	template.SerialNumber = big.NewInt(time.Now().UnixNano())
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	by, with := a.cert, a.key
	if by == nil {
		by, with = template, key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, by, &key.PublicKey, with)
	must(t, err)
	if a.cert == nil {
		a.key = key
		a.cert, err = x509.ParseCertificate(der)
		must(t, err)
	}
	raw, err := x509.MarshalPKCS8PrivateKey(key)
	must(t, err)
	return pemPair{
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: raw}),
	}
}

func (a *testCA) pool() *x509.CertPool {
	p := x509.NewCertPool()
	p.AddCert(a.cert)
	return p
}

// loopbackTemplate returns a certificate template for a server at 127.0.0.1.
func loopbackTemplate() *x509.Certificate {
	return &x509.Certificate{Subject: pkix.Name{CommonName: "server"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
}

// Each test role is named after the connection type and method of its pg_hba.conf entry.
var (
	transports = []string{"host", "hostssl", "hostnossl"}
	methods    = []string{"trust", "password", "md5", "scram-sha-256", "cert", "reject"}
)

func roleName(transport, method string) string {
	return transport + "_" + strings.ReplaceAll(method, "-", "_")
}

// configureAuth enables TLS on the server and creates a role and a pg_hba.conf entry for each
// connection type and method. It returns the CA that signed the server's certificate, and a client
// certificate.
func configureAuth(t testing.TB) (a *testCA, client pemPair) {
	t.Helper()
	a = newTestCA(t)
	installCertificate(t, a.sign(t, loopbackTemplate()))
	must(t, server.WriteFile("ca.crt", a.pem))
	must(t, server.Set(soon(t), "ssl_ca_file", "ca.crt"))
	var rules, names, roles strings.Builder
	for _, transport := range transports {
		for _, method := range methods {
			if method == "cert" && transport != "hostssl" {
				continue // the method cert requires hostssl
			}
			name, options := roleName(transport, method), ""
			if method == "cert" {
				options = " map=known"
			}
			fmt.Fprintf(&rules, "%s all %s 127.0.0.1/32 %s%s\n", transport, name, method, options)
			fmt.Fprintf(&names, "known proxy %s\n", name)
			encryption := "scram-sha-256"
			if method == "md5" {
				encryption = "md5"
			}
			fmt.Fprintf(&roles, "SET password_encryption = '%s'; DROP ROLE IF EXISTS %s; CREATE ROLE %s LOGIN PASSWORD 'open sesame';\n", encryption, name, name)
		}
	}
	rules.WriteString("host all postgres 127.0.0.1/32 trust\nhost replication postgres 127.0.0.1/32 trust\n")
	must(t, server.WriteFile("pg_hba.conf", []byte(rules.String())))
	must(t, server.WriteFile("pg_ident.conf", []byte(names.String())))
	must(t, server.Set(soon(t), "ssl", "on"))
	must(t, server.Reload(soon(t)))
	execAsSuperuser(t, roles.String())
	return a, a.sign(t, &x509.Certificate{Subject: pkix.Name{CommonName: "proxy"}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
}

// installCertificate replaces the server's certificate and reloads the server.
func installCertificate(t testing.TB, p pemPair) {
	t.Helper()
	must(t, server.WriteFile("server.crt", p.cert))
	must(t, server.WriteFile("server.key", p.key))
	must(t, server.Reload(soon(t)))
}

// execAsSuperuser runs sql on the server as the role postgres.
func execAsSuperuser(t testing.TB, sql string) {
	t.Helper()
	c, err := pgconn.Connect(soon(t), server.URL("postgres"))
	must(t, err)
	defer c.Close(soon(t))
	_, err = c.Exec(soon(t), sql).ReadAll()
	must(t, err)
}

func (p pemPair) load() (*tls.Certificate, error) {
	c, err := tls.X509KeyPair(p.cert, p.key)
	return &c, err
}

// countOpenFiles returns the number of file descriptors that this process has open.
func countOpenFiles(t testing.TB) int {
	t.Helper()
	all, err := os.ReadDir("/proc/self/fd")
	must(t, err)
	return len(all)
}
