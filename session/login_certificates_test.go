package session_test

import (
	"crypto/tls"
	"crypto/x509"
	"regexp"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/certs"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

// TestCertificateMatrix checks that clients with various certificates get the same result from a
// server and from a proxy that both use certificate authentication. The proxy presents its own
// certificate to the server.
func TestCertificateMatrix(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{TLS: true})
	server := c.Leader()
	mustExec(t, connectDirect(t, server), "CREATE ROLE alice LOGIN", "CREATE ROLE bob LOGIN", "CREATE ROLE carol NOLOGIN")
	ident := "lsnproxy alice.example.org alice\n"
	for _, role := range []string{"postgres", "alice", "bob", "carol", "nobody"} {
		ident += "lsnproxy lsnproxy " + role + "\nlsnproxy " + role + " " + role + "\n"
	}
	pgtest.Must(t, server.WriteFile("pg_ident.conf", []byte(ident)))
	pgtest.Must(t, server.WriteFile("pg_hba.conf", []byte("hostssl all all all cert map=lsnproxy\n")))
	p := startProxy(t, c, func(s *settings) { enableCertAuth(t, c, s) })
	mustExec(t, connectDirect(t, server), "SELECT pg_reload_conf()")
	eventually(t, "the server asks for certificates", func() bool {
		return tryLogin(t, server.Addr(), "alice", "", "sslmode=require") != "in"
	})

	stranger, err := pgcluster.NewAuthority("stranger")
	pgtest.Must(t, err)
	const otherwise = `28000 certificate authentication failed for user "`
	for _, x := range []struct {
		user, name string // the role, and the name in the certificate
		authority  *pgcluster.Authority
		valid      time.Duration
		want       string
	}{
		{"alice", "alice", c.Authority(), time.Hour, "in"},
		{"alice", "alice.example.org", c.Authority(), time.Hour, "in"},
		{"alice", "bob", c.Authority(), time.Hour, otherwise + `alice"`},
		{"alice", "lsnproxy.example.org", c.Authority(), time.Hour, otherwise + `alice"`},
		{"bob", "alice.example.org", c.Authority(), time.Hour, otherwise + `bob"`},
		{"alice", "", nil, 0, "28000 connection requires a valid client certificate"},
		{"alice", "alice", stranger, time.Hour, "no TLS"},
		{"alice", "alice", c.Authority(), -time.Minute, "no TLS"},
		{"carol", "carol", c.Authority(), time.Hour, `28000 role "carol" is not permitted to log in`},
		{"nobody", "nobody", c.Authority(), time.Hour, `28000 role "nobody" does not exist`},
	} {
		var own tls.Certificate
		if x.authority != nil {
			own = issueCert(t, x.authority, x.name, x.valid)
		}
		for name, addr := range map[string]string{"directly": server.Addr(), "through the proxy": p.addr} {
			if got := tryCertLogin(t, addr, x.user, &own); got != x.want {
				t.Errorf("%s with the certificate %q, %s: %s, want %s", x.user, x.name, name, got, x.want)
			}
		}
	}
}

// tryCertLogin logs in with a client certificate and returns "in" or the error. Like libpq, it sends the
// certificate whichever CAs the server requests.
func tryCertLogin(t *testing.T, addr, user string, own *tls.Certificate) string {
	t.Helper()
	config, err := pgconn.ParseConfig("postgres://" + addr + "/postgres?sslmode=require")
	pgtest.Must(t, err)
	config.User = user
	config.TLSConfig.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return own, nil }
	outcome := tryLoginWithConfig(t, config)
	if outcome != "in" && !sqlStatePrefix.MatchString(outcome) {
		return "no TLS" // the error text depends on the TLS library
	}
	return outcome
}

var sqlStatePrefix = regexp.MustCompile(`^[0-9A-Z]{5} `)

// enableCertAuth configures the proxy to require client certificates signed by the cluster's CA, and to
// present its own certificate to the servers.
func enableCertAuth(t *testing.T, c *pgcluster.Cluster, s *settings) {
	t.Helper()
	cert, key := pgtest.Certificate(t, c.Authority(), "proxy", "127.0.0.1")
	keeper, err := certs.Open(certs.Options{Pairs: []certs.Pair{{Certificate: cert, Key: key}}, ClientCA: c.CAFile()})
	pgtest.Must(t, err)
	s.session.TLS = session.TLS{Config: keeper.Config, Genuine: true}
	s.session.Auth = session.Auth{Method: auth.Cert, Certificates: map[string][]string{"alice": {"alice.example.org"}}}

	own := issueCert(t, c.Authority(), "lsnproxy", time.Hour)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(c.Authority().PEM())
	s.session.Monitor.TLS = &backend.TLS{Roots: roots, Certificate: func() (*tls.Certificate, error) { return &own, nil }}
	s.watch.ServerTLS = s.session.Monitor.TLS
}

// issueCert returns a certificate and key for name, signed by a, that expire after the duration valid.
func issueCert(t *testing.T, a *pgcluster.Authority, name string, valid time.Duration) tls.Certificate {
	t.Helper()
	cert, key, err := a.IssueUntil(time.Now().Add(valid), name)
	pgtest.Must(t, err)
	pair, err := tls.X509KeyPair(cert, key)
	pgtest.Must(t, err)
	return pair
}
