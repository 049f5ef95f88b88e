package failover

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// Followers that have reached max_connections are still checked, and one of them is promoted.
func TestFullFollowers(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	admin := startCluster(t, fastOptions(), pgcluster.Options{Followers: 2, Settings: map[string]string{
		"max_connections": "100", "superuser_reserved_connections": "88",
	}})
	admin.skipBefore("15", "GRANT ALTER SYSTEM")
	admin.exec(0, "CREATE ROLE failover LOGIN REPLICATION IN ROLE pg_monitor",
		"GRANT EXECUTE ON FUNCTION pg_promote, pg_reload_conf, pg_wal_replay_resume TO failover",
		"GRANT ALTER SYSTEM ON PARAMETER primary_conninfo, recovery_min_apply_delay, default_transaction_read_only, synchronous_standby_names TO failover")
	must(t, admin.cluster.WaitStreaming(soon(t)))
	admin.Close()
	for _, n := range admin.nodes[1:] {
		pgtest.ExhaustConnections(t, n)
	}

	o := fastOptions()
	o.User, o.NoRecord = "failover", true
	w := &testCluster{t: t, options: o, cluster: admin.cluster, nodes: admin.nodes}
	w.startProxy()
	w.awaitLeader(0, 1)
	w.keepFirstFollowerAhead()
	must(t, w.nodes[0].Kill())
	w.awaitLeader(1, 2)
	w.awaitValue(2, "SELECT received_tli FROM pg_stat_wal_receiver", "2")
}
