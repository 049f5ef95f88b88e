package lagwatch

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

func TestLeaderStaysUpWhileItsCatalogsAreLocked(t *testing.T) {
	t.Parallel()
	n := pgtest.Start(t, pgcluster.Options{}).Leader()
	w := startWatcher(t, Options{Timeout: 4 * time.Second}, n)
	conn, next := dialNode(t, n), dialNode(t, n)
	w.currentToken()
	before := w.Stat().Nodes[0].Failures

	// The health check must read the changed function from pg_proc again, and its request queues behind the second lock.
	exec(t, conn, "BEGIN; LOCK pg_proc; CREATE SCHEMA s; ALTER FUNCTION pg_current_snapshot() COST 2")
	locked := next.PgConn().Exec(soon(t), "BEGIN; LOCK pg_proc")
	pgtest.Eventually(t, "the second lock is requested", func() bool {
		return queryValue[bool](t, conn, "SELECT cardinality(pg_blocking_pids($1)) > 0", next.PgConn().PID())
	})
	exec(t, conn, "COMMIT")
	must(t, locked.Close())
	pgtest.Eventually(t, "a health check gives up waiting for the lock", func() bool {
		log, err := os.ReadFile(n.LogFile())
		must(t, err)
		return strings.Count(string(log), "pg_current_snapshot()") >= 2 || w.Stat().Nodes[0].Failures > before
	})
	if node := w.Stat().Nodes[0]; node.State != topology.Usable || node.Failures != before {
		t.Fatalf("the leader is %+v", node)
	}
	exec(t, next, "ROLLBACK")
	w.currentToken()
}
