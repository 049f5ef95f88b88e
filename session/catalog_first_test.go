package session_test

import (
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// The first read after a start waits for the catalog and runs on a follower. If the load takes too
// long, the read runs on the leader and lsnproxy.node says why.
func TestFirstReadAfterStart(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	leader := connectDirect(t, c.Leader())
	mustExec(t, leader, "create table notes (note text)")
	firstRead := func(timeout time.Duration) (node string, took time.Duration) {
		pgtest.Must(t, c.WaitStreaming(pgtest.Soon(t)))
		p := startProxy(t, c, func(s *settings) { useLongWait(s); withoutWALStream(s) }) // a stream that starts late discards the first catalog
		p.server.SetFirstCatalogTimeout(timeout)
		p.awaitFollowers(t, 1)
		begun := time.Now()
		conn := p.connect(t, "")
		mustExec(t, conn, "select * from notes")
		took = time.Since(begun)
		pgtest.Must(t, conn.QueryRow(t.Context(), "show lsnproxy.node").Scan(&node))
		return node, took
	}
	// On a busy machine, a load takes longer than the default timeout.
	if node, took := firstRead(time.Minute); !strings.Contains(node, " follower: ") {
		t.Fatalf("the first read ran after %v on %s", took, node)
	}

	mustExec(t, leader, "begin", "lock pg_catalog.pg_policy") // makes every load fail
	node, took := firstRead(0)
	if !strings.Contains(node, " leader: ") || !strings.Contains(node, "after a start") || took < 500*time.Millisecond {
		t.Errorf("without a catalog, the first read ran after %v on %s", took, node)
	}
}
