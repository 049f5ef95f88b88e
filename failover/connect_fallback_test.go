package failover

import (
	"context"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// Followers that have reached max_connections are still checked, and one of them is promoted.
func TestFullFollowers(t *testing.T) {
	t.Parallel()
	admin := startCluster(t, fastOptions(), pgcluster.Options{Followers: 2, Settings: map[string]string{
		"max_connections": "100", "superuser_reserved_connections": "88",
	}})
	admin.exec(0, "CREATE ROLE failover LOGIN REPLICATION IN ROLE pg_monitor",
		"GRANT EXECUTE ON FUNCTION pg_promote, pg_reload_conf, pg_wal_replay_resume TO failover",
		"GRANT ALTER SYSTEM ON PARAMETER primary_conninfo, recovery_min_apply_delay, default_transaction_read_only, synchronous_standby_names TO failover")
	must(t, admin.cluster.WaitStreaming(soon(t)))
	admin.Close()
	for _, n := range admin.nodes[1:] {
		login := strings.Replace(n.URL("postgres"), "postgres@", "failover@", 1)
		for full := false; !full; {
			if conn, err := pgx.Connect(soon(t), login); err != nil {
				full = true
			} else {
				must(t, conn.Close(soon(t)))
			}
			conn, err := pgx.Connect(soon(t), n.URL("postgres"))
			must(t, err)
			defer conn.Close(context.Background())
		}
	}

	o := fastOptions()
	o.User, o.NoRecord = "failover", true
	w := &testCluster{t: t, options: o, cluster: admin.cluster, nodes: admin.nodes}
	w.startProxy()
	w.awaitLeader(0, 1)
	must(t, w.nodes[0].Kill())
	w.awaitLeader(1, 2)
	w.awaitValue(2, "SELECT received_tli FROM pg_stat_wal_receiver", "2")
}
