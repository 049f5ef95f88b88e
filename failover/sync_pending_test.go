package failover

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/topology"
)

func TestNamesArePendingUntilTheCheckpointerSleeps(t *testing.T) {
	var was Node
	for i, c := range []struct {
		after         time.Duration
		names         string
		run           int64
		busy, pending bool
	}{
		{time.Second, "", 1, true, false},
		{time.Second, "a", 1, false, true},
		{time.Millisecond, "a", 1, false, true},
		{time.Second, "a", 1, true, true},
		{time.Second, "a", 1, false, false},
		{time.Second, "b", 1, true, false},
		{time.Second, "b", 2, true, true},
	} {
		n := Node{Seen: was.Seen + topology.Instant(c.after), Names: c.names, Identity: Identity{Run: c.run}}
		must(t, n.checkNamesPending(&was, func() (bool, error) { return c.busy, nil }))
		if was = n; n.namesPending != c.pending {
			t.Errorf("check %d: pending is %v", i, n.namesPending)
		}
	}
}

// occupyCheckpointer holds a follower's checkpointer in archive_cleanup_command.
func (w *testCluster) occupyCheckpointer(i int) (release func()) {
	n := w.nodes[i]
	file := filepath.Join(n.DataDir(), "busy")
	must(w.t, n.Set(soon(w.t), "archive_cleanup_command", "mkdir once && touch busy; while [ -e busy ]; do sleep 0.05; done"))
	conn, err := pgx.Connect(soon(w.t), n.URL("postgres"))
	must(w.t, err)
	defer conn.Close(context.Background())
	eventually(w.t, "the command runs", func() bool {
		w.exec(0, "CHECKPOINT")
		_, _ = conn.Exec(soon(w.t), "SET statement_timeout = 200; CHECKPOINT") // it times out once the command runs
		_, err := os.Stat(file)
		return err == nil
	})
	release = func() { must(w.t, os.RemoveAll(file)) }
	w.t.Cleanup(release)
	return release
}

func TestNewLeaderWaitsUntilItsCommitsAreSynchronous(t *testing.T) {
	w := startSyncCluster(t, 1, "ANY 1 (node2)")
	release := w.occupyCheckpointer(1)

	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if err := w.Switchover(ctx, ""); err == nil || w.decider.Node.State().Decree.Leader != w.nodes[0].Addr() {
		t.Fatalf("the switchover has begun, and returned %v", err)
	}

	must(t, w.nodes[0].Kill())
	eventually(t, "the failover waits", func() bool { return strings.Contains(w.Status().Why, "checkpointer") })
	w.insertRows(1, 1) // the control: a direct commit succeeds without a standby
	if d := w.decider.Node.State().Decree; d.Leader != "" {
		t.Fatalf("%s is the leader", d.Leader)
	}
	release()
	w.awaitLeader(1, 2)
}
