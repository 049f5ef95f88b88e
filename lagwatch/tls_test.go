package lagwatch

import (
	"crypto/x509"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestServerTLS checks that servers that require TLS are Usable, unless TLS is disabled or their CA
// is not trusted.
func TestServerTLS(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{
		Followers: 1, Settings: quietSettings, TLS: true, HBA: []string{"hostssl all,replication all all scram-sha-256"},
	})
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(c.Authority().PEM())
	o := fastOptions
	o.User, o.Password = "postgres", pgcluster.Password
	for _, way := range []struct {
		tls  servers.TLS
		want string
	}{
		{servers.TLS{}, "leader 0: usable usable"},
		{servers.TLS{Roots: roots}, "leader 0: usable usable"},
		{servers.TLS{Roots: x509.NewCertPool()}, "no leader: down down"},
		{servers.TLS{Mode: servers.Disable}, "no leader: down down"},
	} {
		o.ServerTLS = &way.tls
		startWatcher(t, o, c.Nodes()...).awaitStates(way.want)
	}
}
