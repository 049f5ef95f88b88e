package rejoin

import (
	"context"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// PostgreSQL waits 5 s for a suspended process in an immediate shutdown, and forever in a fast one.
func TestStopDoesNotWaitForAHungWALReceiver(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	u.insert(leader, "first")
	u.awaitRows(n, leader)
	receiver := mustValue(strconv.Atoi(query(t, n, "SELECT pid FROM pg_stat_wal_receiver")))
	must(t, u.newRejoin(n, leader).withJob(soon(t), func(j *job, ctx context.Context) error {
		must(t, syscall.Kill(receiver, syscall.SIGSTOP))
		ctx, cancel := context.WithTimeout(ctx, 25*time.Second) // less than the limit of a fast shutdown
		defer cancel()
		return j.stop(ctx)
	}))
}
