package failover

import (
	"slices"
	"strings"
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

// PostgreSQL accepts any text as primary_conninfo.
func TestInvalidPrimaryConninfoHidesNoServer(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	w := &testCluster{t: t, cluster: pgtest.Start(t, twoFollowers), options: fastOptions()}
	w.nodes = w.cluster.Nodes()
	w.insertRows(0, 1)
	w.awaitReceived(1)
	w.awaitReceived(2)
	must(t, w.nodes[0].Set(soon(t), "primary_conninfo", "invalid"))
	for _, i := range []int{1, 2} {
		must(t, w.nodes[i].Set(soon(t), "primary_conninfo", "stray "+w.mustQuery(i, "current_setting('primary_conninfo')")))
	}
	w.startProxy()
	w.awaitLeader(0, 1)
	w.awaitConcern(2, "syntax error")

	must(t, w.nodes[0].Stop(pgcluster.Immediate))
	w.awaitValue(w.awaitAnyLeader(2), "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'", "1")
}

func TestStatusWarnsOfAFixedTimeline(t *testing.T) {
	t.Parallel()
	w := startCluster(t, fastOptions(), pgcluster.Options{Followers: 1})
	w.exec(1, "ALTER SYSTEM SET recovery_target_timeline = current")
	must(t, w.nodes[1].Stop(pgcluster.Fast))
	must(t, w.nodes[1].Start(soon(t)))
	w.awaitConcern(1, "recovery_target_timeline")
}

// awaitConcern waits until the status has a warning about node i that contains text.
func (w *testCluster) awaitConcern(i int, text string) {
	w.t.Helper()
	eventually(w.t, "the status warns of "+text, func() bool {
		return slices.ContainsFunc(w.Status().Concerns, func(c Concern) bool { return c.Node == w.nodes[i].Addr() && strings.Contains(c.Why, text) })
	})
}
