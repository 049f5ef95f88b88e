package agent

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

func TestWaitForWALIsToldFromSlowRecovery(t *testing.T) {
	idle, busy := replayLook{1, "A", true}, replayLook{1, "A", false}
	for name, c := range map[string]struct {
		looks []replayLook // a second apart
		want  time.Duration
	}{
		"it waits":                 {[]replayLook{idle, idle, idle}, 2 * time.Second},
		"it tries restore_command": {[]replayLook{busy, idle, busy, busy}, 2 * time.Second},
		"a slow disk":              {[]replayLook{busy, busy, busy}, 0},
		"it advances":              {[]replayLook{idle, idle, {1, "B", true}}, 0},
		"it has restarted":         {[]replayLook{idle, idle, {2, "A", true}}, 0},
		"it has streamed":          {[]replayLook{idle, {}, idle}, 0},
		"no process titles":        {[]replayLook{{1, "", true}, {1, "", true}}, 0},
	} {
		var w walWait
		var got time.Duration
		for i, look := range c.looks {
			got = w.update(look, time.Unix(int64(i), 0))
		}
		if got != c.want {
			t.Errorf("%s: it has waited for %v, want %v", name, got, c.want)
		}
	}
}

func TestFollowerThatAcceptsNoConnectionsIsNoticed(t *testing.T) {
	s := startSite(t, failover.Observe)
	n := s.nodes[1]
	batch, err := s.connectDirectly(t.Context(), 0)
	must(t, err)
	defer batch.Close(context.Background())
	_, err = batch.Exec(t.Context(), `BEGIN; CREATE TABLE batch (k int);
 DO $$BEGIN FOR i IN 1..100 LOOP BEGIN INSERT INTO batch VALUES (i); EXCEPTION WHEN unique_violation THEN END; END LOOP; END$$; CHECKPOINT`)
	must(t, err)
	var redo string
	must(t, batch.QueryRow(t.Context(), "SELECT redo_lsn::text FROM pg_control_checkpoint()").Scan(&redo))
	eventually(t, "the follower has a restartpoint in the transaction", func() bool {
		return s.succeeds(1, "CHECKPOINT") && s.succeeds(1, "SELECT 1 / (redo_lsn >= '"+redo+"')::int FROM pg_control_checkpoint()")
	})
	must(t, n.Stop(pgcluster.Fast))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := n.Start(ctx); !errors.Is(err, context.Canceled) {
		t.Fatalf("the start was not left to continue: %v", err)
	}
	eventually(t, "it streams, and so does not wait", func() bool {
		server := readServerState(n.DataDir())
		return pgproc.IsStreaming(server.pid) && !server.ready && lookAtReplay(server) == replayLook{}
	})
	must(t, s.nodes[0].Kill())
	var w walWait
	eventually(t, "it waits for WAL", func() bool { return w.update(lookAtReplay(readServerState(n.DataDir())), time.Now()) > 0 })
}
