package failover

import (
	"sync/atomic"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// The Runner's connections do not hold up a leader's smart shutdown, and a follower is promoted
// afterwards.
func TestSmartShutdown(t *testing.T) {
	t.Parallel()
	var stopping atomic.Bool
	var leader string
	o := fastOptions()
	o.Rejects = func(address string) bool { return stopping.Load() && address == leader }
	w := startCluster(t, o, pgcluster.Options{Followers: 1})
	leader = w.nodes[0].Addr()
	ended := make(chan error, 1)
	go func() { ended <- w.nodes[0].Stop(pgcluster.Smart) }() // returns when the server has stopped
	stopping.Store(true)
	w.awaitLeader(1, 2)
	must(t, <-ended)
}

// PostgreSQL accepts any text as primary_conninfo, and a leader does not use it.
func TestLeaderWithAnInvalidPrimaryConninfoIsFound(t *testing.T) {
	t.Parallel()
	w := &testCluster{t: t, cluster: pgtest.Start(t, pgcluster.Options{}), options: fastOptions()}
	w.nodes = w.cluster.Nodes()
	w.exec(0, "ALTER SYSTEM SET primary_conninfo = 'invalid'", "SELECT pg_reload_conf()")
	w.awaitValue(0, "current_setting('primary_conninfo')", "invalid")
	w.startProxy()
	w.awaitLeader(0, 1)
}
