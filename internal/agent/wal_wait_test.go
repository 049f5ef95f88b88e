package agent

import (
	"context"
	"errors"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestWaitForWALIsToldFromSlowRecovery(t *testing.T) {
	idle, busy := replayLook{1, "A", true}, replayLook{1, "A", false}
	for name, c := range map[string]struct {
		looks []replayLook // a second apart
		want  time.Duration
	}{
		"it waits":                   {[]replayLook{idle, idle, idle}, 2 * time.Second},
		"it tries restore_command":   {[]replayLook{busy, idle, busy, busy}, 2 * time.Second},
		"it asks for a history file": {[]replayLook{idle, {1, "", false}, busy}, 2 * time.Second},
		"a slow disk":                {[]replayLook{busy, busy, busy}, 0},
		"it advances":                {[]replayLook{idle, idle, {1, "B", true}}, 0},
		"it has restarted":           {[]replayLook{idle, idle, {2, "A", true}}, 0},
		"it has streamed":            {[]replayLook{idle, {}, idle}, 0},
		"no process titles":          {[]replayLook{{1, "", true}, {1, "", true}}, 0},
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
	pgtest.Long(t)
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
	a, err := newAgent(Options{
		Data: n.DataDir(), Node: n.Addr(), Bin: filepath.Dir(s.cluster.Program("postgres")), Connection: "user=postgres sslmode=disable", Command: n.Command, Log: s.log,
	})
	must(t, err)
	if look := lookAtReplay(readServerState(a.Data)); look != (replayLook{}) || a.isLoginTooEarly(t.Context(), time.Minute) {
		t.Fatalf("a follower that streams and accepts connections seems to wait: %+v", look)
	}

	must(t, s.nodes[0].Kill())
	must(t, syscall.Kill(pgproc.FindAuxiliary(readServerState(a.Data).pid, "background writer"), syscall.SIGKILL))
	ctx, cancel := context.WithCancel(t.Context())
	var checks sync.WaitGroup
	defer checks.Wait()
	defer cancel()
	checks.Go(func() { a.runWALWaitChecks(ctx) })
	awaitWait := func(what string) {
		eventually(t, what, func() bool {
			a.observeServer()
			now, _ := a.snapshot()
			return now.awaitsWAL
		})
	}
	awaitWait("it waits after a crash of one process")

	must(t, n.Kill())
	eventually(t, "a stopped server does not wait", func() bool { a.observeServer(); now, _ := a.snapshot(); return !now.awaitsWAL })
	canceled, stop := context.WithCancel(t.Context())
	stop()
	if err := n.Start(canceled); !errors.Is(err, context.Canceled) {
		t.Fatalf("the start was not left to continue: %v", err)
	}
	awaitWait("it waits after a start")
	for _, hasProof := range []bool{false, true} {
		if hasProof {
			a.claimDirectory()
		}
		_ = a.verifyNode(t.Context())
		if now, _ := a.snapshot(); now.buildRequest(time.Now()).AwaitsWAL != hasProof {
			t.Errorf("with an earlier agent's proof = %t, the report is the opposite", hasProof)
		}
	}
}
