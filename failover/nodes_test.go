package failover

import (
	"strconv"
	"syscall"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// An added node can be promoted, and a removed node is left untouched.
func TestSetNodes(t *testing.T) {
	t.Parallel()
	w := &testCluster{t: t, cluster: pgtest.Start(t, twoFollowers), options: fastOptions()}
	all := w.cluster.Nodes()
	w.nodes = all[:2]
	w.startProxy()
	w.awaitLeader(0, 1)
	w.nodes = all
	w.SetNodes([]string{all[0].Addr(), all[2].Addr()}, nil)
	eventually(t, "the new one is known to stream", func() bool {
		n := w.Status().Nodes
		return len(n) == 2 && n[1].Address == all[2].Addr() && n[1].Streaming
	})
	must(t, all[0].Kill())
	w.awaitLeader(2, 2)
	if got := w.mustQuery(1, "SELECT pg_is_in_recovery() AND strpos(current_setting('primary_conninfo'), 'lsnproxy') = 0"); got != "true" {
		t.Errorf("the removed one was not left alone: %s", w.mustQuery(1, "current_setting('primary_conninfo')"))
	}
}

func TestFailoverGoesOnWithoutAFollowerWhosePostmasterHangs(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	w := &testCluster{t: t, cluster: pgtest.Start(t, twoFollowers), options: fastOptions()}
	w.nodes = w.cluster.Nodes()
	w.startProxy()
	w.awaitLeader(0, 1)
	eventually(t, "both followers are known to stream", func() bool {
		n := w.Status().Nodes
		return len(n) == 3 && n[1].Streaming && n[2].Streaming
	})
	pid, err := strconv.Atoi(w.mustQuery(1, `split_part(pg_read_file('postmaster.pid'), E'\n', 1)`))
	must(t, err)
	must(t, syscall.Kill(pid, syscall.SIGSTOP))
	defer func() { must(t, syscall.Kill(pid, syscall.SIGCONT)) }()
	must(t, w.nodes[0].Kill())
	w.awaitLeader(2, 2)
}
