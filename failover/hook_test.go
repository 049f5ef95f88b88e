package failover

import (
	"context"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

func runHookScript(ctx context.Context, hook, script string) error {
	command := []string{"sh", "-c", script}
	h := hookRunner{commands: Hooks{Fence: command, Rejoin: command}, timeout: time.Minute, log: slog.New(slog.DiscardHandler)}
	return h.run(ctx, Event{Hook: hook})
}

func TestHookWithABackgroundProcessIsJudgedByItsExitStatus(t *testing.T) {
	t.Parallel()
	for script, fails := range map[string]bool{"sleep 3 & exit 0": false, "sleep 3 & exit 1": true} {
		if err := runHookScript(t.Context(), "fence", script); (err != nil) != fails {
			t.Errorf("%s: %v", script, err)
		}
	}
}

func TestChildrenOfAKilledHook(t *testing.T) {
	t.Parallel()
	for hook, want := range map[string]string{"fence": "", "rejoin": "survived\n"} {
		fifo := filepath.Join(t.TempDir(), "fifo")
		must(t, syscall.Mkfifo(fifo, 0o600))
		ctx, cancel := context.WithCancel(t.Context())
		result := make(chan error, 1)
		script := "(while test -e " + fifo + "; do sleep 0.1; done; echo survived) > " + fifo + " & wait"
		go func() { result <- runHookScript(ctx, hook, script) }()
		output, err := os.Open(fifo) // returns once the child runs
		cancel()
		must(t, err)
		if <-result == nil {
			t.Errorf("the killed %s hook has succeeded", hook)
		}
		must(t, os.Remove(fifo))
		if text, err := io.ReadAll(output); err != nil || string(text) != want {
			t.Errorf("the child of the %s hook wrote %q, %v", hook, text, err)
		}
		must(t, output.Close())
	}
}

// A promotion can outlast its hook. Only a reload wakes the WAL summarizer, which the promotion waits for.
func TestSummarizerIsWokenAfterAPromoteHookHasEnded(t *testing.T) {
	t.Parallel()
	admin := startCluster(t, fastOptions(), twoFollowers)
	admin.skipBefore("17", "summarize_wal")
	target := admin.nodes[1]
	conn, err := pgx.Connect(soon(t), target.URL("postgres"))
	must(t, err)
	defer conn.Close(t.Context())
	must(t, target.Set(soon(t), "summarize_wal", "on"))
	admin.exec(0, "CREATE ROLE failover LOGIN REPLICATION IN ROLE pg_monitor", "GRANT EXECUTE ON FUNCTION pg_reload_conf TO failover")
	must(t, admin.cluster.WaitStreaming(soon(t)))
	admin.Close()
	o := fastOptions()
	o.User, o.NoRecord, o.Hooks.Promote = "failover", true, []string{"true"}
	w := &testCluster{t: t, options: o, cluster: admin.cluster, nodes: admin.nodes}
	w.startProxy()
	w.awaitLeader(0, 1)
	w.keepFirstFollowerAhead()
	must(t, w.nodes[0].Kill())
	reloads := map[string]bool{}
	eventually(t, "the server is reloaded between two runs of the hook", func() bool {
		if hook := w.probeFor(target.Addr()).snapshot().hook; hook.promoteSucceededIn == 0 || hook.running != "" {
			clear(reloads)
		}
		var at string
		must(t, conn.QueryRow(soon(t), "SELECT pg_conf_load_time()::text").Scan(&at))
		reloads[at] = true
		return len(reloads) > 4
	})
}

func TestRepointHookWaitsForTheFollowersSlot(t *testing.T) {
	t.Parallel()
	admin := startCluster(t, fastOptions(), pgcluster.Options{Followers: 1, Settings: map[string]string{"max_replication_slots": "8"}})
	admin.Close()
	admin.exec(0, "CREATE ROLE failover LOGIN REPLICATION IN ROLE pg_monitor")
	admin.awaitValue(1, "SELECT count(*) FROM pg_roles WHERE rolname = 'failover'", "1")
	must(t, admin.nodes[1].Set(soon(t), "primary_conninfo", "host=127.0.0.1 port=1"))
	admin.awaitValue(0, "SELECT active FROM pg_replication_slots WHERE slot_name = 'node2'", "false")
	admin.exec(0, "SELECT pg_drop_replication_slot('node2')",
		"SELECT pg_create_physical_replication_slot('other' || n) FROM generate_series(1, 8 - (SELECT count(*) FROM pg_replication_slots)) AS n")
	ran := filepath.Join(t.TempDir(), "ran")
	o := fastOptions()
	o.User, o.NoRecord, o.Hooks.Repoint = "failover", true, []string{"touch", ran}
	w := &testCluster{t: t, options: o, cluster: admin.cluster, nodes: admin.nodes}
	w.startProxy()
	w.awaitLeader(0, 1)
	p := w.probeFor(w.nodes[1].Addr())
	hasRun := func() bool { _, err := os.Stat(ran); return err == nil }
	eventually(t, "the step fails", func() bool { return p.snapshot().Refused[RepointNode] != "" })
	if hasRun() {
		t.Fatal("the hook has run, although the leader has no free slot")
	}
	w.exec(0, "SELECT pg_drop_replication_slot('other1')")
	p.clearFailedActions()
	eventually(t, "the hook runs", hasRun)
	w.awaitValue(0, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'node2'", "1")
}
