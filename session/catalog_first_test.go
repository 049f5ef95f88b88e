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
	firstRead := func() (node string, took time.Duration) {
		pgtest.Must(t, c.WaitStreaming(pgtest.Soon(t)))
		p := startProxy(t, c, useLongWait)
		p.awaitFollowers(t, 1)
		begun := time.Now()
		conn := p.connect(t, "")
		mustExec(t, conn, "select * from notes")
		took = time.Since(begun)
		pgtest.Must(t, conn.QueryRow(t.Context(), "show lsnproxy.node").Scan(&node))
		return node, took
	}
	const timeout = 500 * time.Millisecond
	for try := 1; ; try++ { // on a busy machine, a load can take longer than the timeout
		node, took := firstRead()
		if strings.Contains(node, " follower: ") {
			break
		}
		if took < timeout || try == 10 {
			t.Fatalf("the first read ran after %v on %s", took, node)
		}
	}

	mustExec(t, leader, "begin", "lock pg_catalog.pg_policy") // makes every load fail
	node, took := firstRead()
	if !strings.Contains(node, " leader: ") || !strings.Contains(node, "after a start") || took < timeout {
		t.Errorf("without a catalog, the first read ran after %v on %s", took, node)
	}
}
