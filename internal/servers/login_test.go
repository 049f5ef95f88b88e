package servers_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// outcome summarizes the result of a login: "in", "in with TLS", the SQLSTATE of a refusal, or
// "none" for any other error.
func outcome(err error, encrypted bool) string {
	refused, ok := errors.AsType[*pgconn.PgError](err)
	switch {
	case ok:
		return refused.Code
	case err != nil:
		return "none"
	case encrypted:
		return "in with TLS"
	}
	return "in"
}

// TestLoginMatchesPgconn checks that Open has the same outcome as pgconn for every TLS mode,
// connection type and authentication method.
func TestLoginMatchesPgconn(t *testing.T) {
	pgtest.Long(t)
	a, own := configureAuth(t)
	dir := t.TempDir()
	file := func(name string, content []byte) string {
		path := filepath.Join(dir, name)
		must(t, os.WriteFile(path, content, 0o600))
		return path
	}
	ca, cert, key := file("ca", a.pem), file("cert", own.cert), file("key", own.key)
	host, port, err := net.SplitHostPort(server.Addr())
	must(t, err)
	seen := make(map[string]int)
	for _, mode := range servers.Modes {
		o := &servers.TLS{Mode: mode, Certificate: own.load}
		settings := fmt.Sprintf("host=%s port=%s dbname=postgres sslmode=%s sslcert=%s sslkey=%s", host, port, mode, cert, key)
		if strings.HasPrefix(mode, "verify") {
			o.Roots = a.pool()
			settings += " sslrootcert=" + ca
		}
		for _, transport := range transports {
			for _, method := range append([]string{"no rule"}, methods...) {
				for _, password := range []string{"open sesame", "guessed", ""} {
					if password != "open sesame" && (mode != servers.Prefer || method == "cert" || method == "reject" || method == "no rule") {
						continue
					}
					name := roleName(transport, method)
					config, err := pgconn.ParseConfig(settings)
					must(t, err)
					config.User, config.Password = name, password
					theirs, theirErr := pgconn.ConnectConfig(soon(t), config)
					want := outcome(theirErr, false)
					if theirErr == nil {
						_, encrypted := theirs.Conn().(*tls.Conn)
						want = outcome(nil, encrypted)
						must(t, theirs.Close(soon(t)))
					}
					ours, err := servers.Open(soon(t), server.Addr(), &servers.Login{User: name, Password: password, Database: "postgres", TLS: o})
					got := outcome(err, false)
					if err == nil {
						_, encrypted := ours.Conn.(*reactor.TLS)
						got = outcome(nil, encrypted)
						checkAuthMethod(t, method, ours)
						must(t, ours.Close())
					}
					mentioned := theirErr != nil && strings.Contains(theirErr.Error(), "SQLSTATE "+got) // pgconn reports the errors of both attempts
					if got != want && !mentioned {
						t.Errorf("%s, %s with %q: %s (%v), pgconn: %s", mode, name, password, got, err, want)
					}
					seen[got]++
				}
			}
		}
	}
	for _, each := range []string{"in", "in with TLS", "28000", "28P01"} {
		if seen[each] < 5 {
			t.Errorf("%q was the outcome of %d logins: too few for a meaningful comparison", each, seen[each])
		}
	}
}

// checkAuthMethod checks that c reports the method that the server required, its cancel key and the
// server's parameters.
func checkAuthMethod(t *testing.T, method string, c *servers.Conn) {
	t.Helper()
	_, encrypted := c.Conn.(*reactor.TLS)
	want := auth.Method(method)
	if method == "trust" {
		want = ""
		if encrypted {
			want = auth.Cert // the server asked for a certificate, and the client cannot tell whether it was needed
		}
	}
	if c.AuthMethod != want {
		t.Errorf("%s: the server demanded %q", method, c.AuthMethod)
	}
	if c.PID == 0 || len(c.Key) == 0 || c.ServerParams["server_version"] == "" {
		t.Errorf("%s: process %d, %d bytes of key, reported %v", method, c.PID, len(c.Key), c.ServerParams)
	}
}

// TestCertificates checks which server certificates each TLS mode accepts.
func TestCertificates(t *testing.T) {
	a, _ := configureAuth(t)
	foreign := newTestCA(t)
	own := loopbackTemplate()
	elsewhere := &x509.Certificate{Subject: pkix.Name{CommonName: "elsewhere"}, DNSNames: []string{"elsewhere.example"}}
	common := &x509.Certificate{Subject: pkix.Name{CommonName: "127.0.0.1"}}
	for _, c := range []struct {
		name  string
		shown pemPair
		full  string // the expected error with verify-full; "": the certificate is accepted
		ca    string
	}{
		{"the server's", a.sign(t, own), "", ""},
		{"only a common name", a.sign(t, common), "", ""},
		{"another name", a.sign(t, elsewhere), "127.0.0.1", ""},
		{"another common name", a.sign(t, &x509.Certificate{Subject: pkix.Name{CommonName: "elsewhere"}}), `for "elsewhere"`, ""},
		{"a foreign authority", foreign.sign(t, loopbackTemplate()), "unknown authority", "unknown authority"},
	} {
		installCertificate(t, c.shown)
		for mode, why := range map[string]string{
			servers.VerifyFull: c.full, "": c.full, servers.Prefer: c.full, // with Roots, the default and prefer mean verify-full
			servers.VerifyCA: c.ca, servers.Require: c.ca,
		} {
			conn, err := servers.Open(soon(t), server.Addr(), &servers.Login{
				User: "postgres", Database: "postgres", TLS: &servers.TLS{Mode: mode, Roots: a.pool()},
			})
			if err == nil {
				must(t, conn.Close())
			}
			if (err != nil) != (why != "") || err != nil && !strings.Contains(err.Error(), why) {
				t.Errorf("%s, mode %q: %v, want %q", c.name, mode, err, why)
			}
		}
	}
}

// TestNoKeys checks that missing keys, or keys for another salt, cause no failed login in the
// server's log, whereas a wrong password does.
func TestNoKeys(t *testing.T) {
	configureAuth(t)
	const name = "host_scram_sha_256"
	login := servers.Login{User: name, Database: "postgres", Secret: auth.NewSecret(name)}
	failures := func() int {
		text, err := os.ReadFile(server.LogFile())
		must(t, err)
		return strings.Count(string(text), fmt.Sprintf("authentication failed for user %q", name))
	}
	before := failures()
	for _, known := range []func(){
		func() {},
		func() {
			login.Secret.LearnKeys(auth.Keys{Salt: []byte("another salt"), Iterations: 4096, Client: make([]byte, 32), Server: make([]byte, 32)})
		},
	} {
		known()
		if _, err := servers.Open(soon(t), server.Addr(), &login); !errors.Is(err, auth.ErrNoKeys) {
			t.Errorf("without a key: %v", err)
		}
	}
	if got := failures(); got != before {
		t.Errorf("the server has logged %d failed logins", got-before)
	}
	login.Secret.LearnPassword("wrong")
	if _, err := servers.Open(soon(t), server.Addr(), &login); outcome(err, false) != "28P01" {
		t.Errorf("with a wrong password: %v", err)
	}
	pgtest.Eventually(t, "a wrong password is a failed login", func() bool { return failures() > before })
}

// TestFailedLoginLeaksNothing checks that a failed login leaks no goroutine and no file descriptor.
func TestFailedLoginLeaksNothing(t *testing.T) {
	a, _ := configureAuth(t)
	foreign := newTestCA(t)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	attempt := func() {
		for _, login := range []servers.Login{
			{User: "hostssl_md5", Password: "guessed", TLS: &servers.TLS{}},
			{User: "hostssl_scram_sha_256", Password: "guessed", TLS: &servers.TLS{Roots: a.pool()}},
			{User: "hostssl_trust", TLS: &servers.TLS{Roots: foreign.pool()}},
			{User: "hostnossl_trust", TLS: &servers.TLS{Mode: servers.Require}},
			{User: "hostssl_trust"},
		} {
			if c, err := servers.Open(soon(t), server.Addr(), &login); err == nil {
				t.Errorf("%s was let in", login.User)
				must(t, c.Close())
			}
			if _, err := servers.Open(ended, server.Addr(), &login); !errors.Is(err, context.Canceled) {
				t.Errorf("in a context that has ended: %v", err)
			}
		}
	}
	attempt()
	files, routines := countOpenFiles(t), runtime.NumGoroutine()
	for range 5 {
		attempt()
	}
	pgtest.Eventually(t, "nothing is left", func() bool { return countOpenFiles(t) <= files && runtime.NumGoroutine() <= routines })
}
