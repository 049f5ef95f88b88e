package failover

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// Only a follower with the priority never has the last commits. The other follower streams them from
// it, and is promoted when the required fence hook has succeeded. A first attempt of the hook fails.
func TestCatchUpAndFenceHook(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	dir := t.TempDir()
	events, works := filepath.Join(dir, "events"), filepath.Join(dir, "works")
	var never atomic.Value
	o := fastOptions()
	o.Sync, o.RequireFence = true, true
	o.Hooks.Fence = []string{"sh", "-c", "cat >> " + events + "; test -e " + works}
	o.Priority = func(address string) int {
		if never.Load() == address {
			return NeverPromote
		}
		return 1
	}
	w := startCluster(t, o, twoFollowers)
	never.Store(w.nodes[1].Addr())
	must(t, w.nodes[0].Set(soon(t), "synchronous_standby_names", "ANY 1 (node2, node3)"))
	w.awaitSyncStandbys(0, 2)
	w.exec(1, "SELECT pg_drop_replication_slot('node3')") // the catch-up must create it
	w.breakStreaming(2)
	w.insertRows(0, 1000)
	w.awaitReceived(1)
	must(t, w.nodes[0].Kill())
	must(t, w.nodes[2].Set(soon(t), "primary_conninfo", "host=/nowhere user=postgres application_name=node3"))

	w.awaitBlocked("the fence hook failed")
	if got := w.mustQuery(2, "SELECT pg_is_in_recovery()"); got != "true" {
		t.Fatal("promoted although the required hook has failed")
	}
	must(t, os.WriteFile(works, nil, 0o600))
	w.awaitLeader(2, 2)
	w.awaitValue(2, "SELECT count(*) FROM kept", "1000")
	w.insertRows(2, 1)
	w.awaitValue(1, "SELECT count(*) FROM kept", "1001")
	w.awaitValue(1, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'node3'", "0")
	text, err := os.ReadFile(events)
	must(t, err)
	if want := fmt.Sprintf(`{"hook":"fence","node":%q,"leader":%q`, w.nodes[0].Addr(), w.nodes[2].Addr()); strings.Count(string(text), want) < 2 {
		t.Errorf("the hook received %s, want at least twice %s", text, want)
	}
}

// The preferred follower cannot create the file that requests a promotion, so the other one is
// promoted.
func TestRefusedPromotion(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	var preferred atomic.Value
	o := fastOptions()
	o.Priority = func(address string) int {
		if preferred.Load() == address {
			return 2
		}
		return 1
	}
	w := startCluster(t, o, twoFollowers)
	preferred.Store(w.nodes[2].Addr())
	eventually(t, "the forecast follows the priority", func() bool { return w.Status().Forecast.Leader == w.nodes[2].Addr() })
	must(t, os.Symlink("missing/promote", filepath.Join(w.nodes[2].DataDir(), "promote")))
	must(t, w.nodes[0].Kill())
	w.awaitLeader(1, 2)
	w.insertRows(1, 1)
	w.awaitValue(2, "SELECT count(*) FROM kept", "1")
}

// A crash of one backend does not change the server's start time, but counts as ill health.
func TestCrashedFollowerIsPassedOver(t *testing.T) {
	t.Parallel()
	w := startCluster(t, fastOptions(), twoFollowers)
	eventually(t, "the first follower is next", func() bool { return w.Status().Forecast.Leader == w.nodes[1].Addr() })
	conn, err := pgx.Connect(soon(t), w.nodes[1].URL("postgres"))
	must(t, err)
	defer conn.Close(soon(t))
	must(t, syscall.Kill(int(conn.PgConn().PID()), syscall.SIGKILL))
	eventually(t, "it is passed over", func() bool {
		f := w.Status().Forecast
		return f.Leader == w.nodes[2].Addr() && strings.Contains(f.Why, "crashed or restarted")
	})
}
