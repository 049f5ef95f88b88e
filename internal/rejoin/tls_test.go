package rejoin

import (
	"os"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// A server that rejoins a leader that requires TLS still verifies the leader's certificate.
func TestRejoinOverTLS(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{TLS: true, HBA: []string{"hostssl all,replication all all scram-sha-256"}})
	s.start()
	for _, lost := range []func(){func() {}, func() { must(t, s.stop("fast")); must(t, os.RemoveAll(s.path("pg_wal"))) }} {
		s.diverge()
		lost()
		must(t, s.newRejoin().Follow(soon(t), ""))
		s.checkFollows()
		info, err := pgops.ParseConninfo(query(t, s.node, "SHOW primary_conninfo"))
		must(t, err)
		if info.Get("sslmode") != "verify-full" || info.Get("sslrootcert") == "" {
			t.Errorf("it follows by sslmode %q and sslrootcert %q", info.Get("sslmode"), info.Get("sslrootcert"))
		}
		if got := query(t, s.leader, "SELECT bool_and(ssl)::text FROM pg_stat_ssl JOIN pg_stat_replication USING (pid)"); got != "true" {
			t.Errorf("it receives with TLS: %s", got)
		}
	}
}
