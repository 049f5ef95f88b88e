package servers_test

import (
	"crypto/x509"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/servers"
)

// TestServerName checks that TLS.ServerName replaces the host as the name to verify, and that the
// CA is still verified.
func TestServerName(t *testing.T) {
	a, _ := configureAuth(t)
	service := &x509.Certificate{DNSNames: []string{"db-rw", "db-r"}}
	for _, c := range []struct {
		shown      pemPair
		name, want string
	}{
		{a.sign(t, service), "db-r", ""},
		{a.sign(t, service), "", "127.0.0.1"},
		{a.sign(t, service), "other-r", "not other-r"},
		{newTestCA(t).sign(t, service), "db-r", "unknown authority"},
		{a.sign(t, loopbackTemplate()), "db-r", "db-r"},
	} {
		installCertificate(t, c.shown)
		conn, err := servers.Open(soon(t), server.Addr(), &servers.Login{
			User: "postgres", Database: "postgres", TLS: &servers.TLS{Roots: a.pool(), ServerName: c.name},
		})
		if err == nil {
			must(t, conn.Close())
		}
		if (err != nil) != (c.want != "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("name %q: got %v, want %q", c.name, err, c.want)
		}
		if err != nil && !strings.Contains(servers.AdviceForHealthCheckError(err.Error()), "TLS fails") {
			t.Errorf("no advice for %v", err)
		}
	}
}
