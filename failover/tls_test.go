package failover

import (
	"crypto/x509"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// A failover works when the servers require TLS, and the repointed follower keeps using TLS.
func TestTLS(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	o := fastOptions()
	o.Password, o.TLS = pgcluster.Password, &servers.TLS{}
	w := startCluster(t, o, pgcluster.Options{Followers: 2, TLS: true, HBA: []string{"hostssl all,replication all all scram-sha-256"}})
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(w.cluster.Authority().PEM())
	w.Close()
	w.options.TLS = &servers.TLS{Roots: roots}
	w.startRunner()
	w.awaitLeader(0, 1)
	w.keepFirstFollowerAhead()
	must(t, w.nodes[0].Kill())
	w.awaitLeader(1, 2)
	w.awaitValue(2, "SELECT received_tli FROM pg_stat_wal_receiver", "2")
	w.awaitValue(1, "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_replication USING (pid)", "true")
}
