package failover

import (
	"crypto/x509"
	"os"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// A failover works when the servers require TLS, and the repointed follower keeps using TLS.
func TestTLS(t *testing.T) {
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
	must(t, w.nodes[0].Kill())
	w.awaitLeader(1, 2)
	w.awaitValue(2, "SELECT received_tli FROM pg_stat_wal_receiver", "2")
	w.awaitValue(1, "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_replication USING (pid)", "true")
}

// A server that rejoins a leader that requires TLS still verifies the leader's certificate.
func TestRejoinOverTLS(t *testing.T) {
	s := newTestServer(t, pgcluster.Options{TLS: true, HBA: []string{"hostssl all,replication all all scram-sha-256"}})
	s.start()
	for _, lost := range []func(){func() {}, func() { must(t, s.stop("fast")); must(t, os.RemoveAll(s.path("pg_wal"))) }} {
		s.diverge()
		lost()
		must(t, s.newRejoin().Follow(soon(t), ""))
		s.checkFollows()
		info, err := ParseConninfo(query(t, s.node, "SHOW primary_conninfo"))
		must(t, err)
		if info.Get("sslmode") != "verify-full" || info.Get("sslrootcert") == "" {
			t.Errorf("it follows by sslmode %q and sslrootcert %q", info.Get("sslmode"), info.Get("sslrootcert"))
		}
		if got := query(t, s.leader, "SELECT bool_and(ssl)::text FROM pg_stat_ssl JOIN pg_stat_replication USING (pid)"); got != "true" {
			t.Errorf("it receives with TLS: %s", got)
		}
	}
}
