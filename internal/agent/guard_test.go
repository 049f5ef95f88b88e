package agent

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// On a full disk, a file can be written only where it already has a block.
func TestGuardNeedsNoNewSpace(t *testing.T) {
	text := []byte(`{"node": "n1", "timeout": 1}`)
	for _, asLink := range []bool{false, true} {
		data := t.TempDir()
		signal, target := filepath.Join(data, guardFile), filepath.Join(data, guardTarget)
		must(t, writeStandbySignal(data, text, asLink))
		first, err := os.Open(signal) // while it is open, no other file gets its number
		must(t, err)
		defer first.Close()

		must(t, errors.Join(removeStandbySignal(data), removeStandbySignal(data)))
		if _, ok := readGuard(data, "n1"); ok || readServerState(data).hasStandbySignal {
			t.Errorf("link %v: the guard is not removed", asLink)
		}
		must(t, writeStandbySignal(data, text, false))
		was, err := first.Stat()
		is, err2 := os.Stat(signal)
		if must(t, errors.Join(err, err2)); !os.SameFile(was, is) {
			t.Errorf("link %v: the guard is a new file", asLink)
		}

		must(t, os.Mkdir(target, 0o700))
		err = writeStandbySignal(data, text, asLink)
		if _, ok := readGuard(data, "n1"); err == nil || !ok {
			t.Errorf("link %v: after a write that gave %v, the guard exists: %v", asLink, err, ok)
		}
	}
}

func TestGuardRecordsMissingCheckpoint(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1, Settings: map[string]string{"checkpoint_timeout": "1h"}})
	n := c.Followers()[0]
	run := func(n *pgcluster.Node, sql string) {
		conn, err := pgx.Connect(t.Context(), n.URL("postgres"))
		must(t, err)
		_, err = conn.Exec(t.Context(), sql)
		must(t, errors.Join(err, conn.Close(t.Context())))
	}
	build := func(n *pgcluster.Node) guard {
		return (&state{server: readServerState(n.DataDir())}).buildGuard(guard{})
	}
	if g := build(c.Leader()); g.NoCheckpointOn != 0 {
		t.Errorf("on timeline 1: %+v", g)
	}
	run(c.Leader(), "CREATE TABLE filler AS SELECT generate_series(1, 20000)") // its pages make the first checkpoint slow
	must(t, c.WaitStreaming(t.Context()))
	run(n, "SELECT pg_promote()")
	eventually(t, "the promotion ends", func() bool { return build(n).Timeline == 2 })
	before := build(n)
	run(n, "CHECKPOINT")
	if after := build(n); before.NoCheckpointOn != 2 || after.NoCheckpointOn != 0 || after.isSame(before) {
		t.Errorf("%+v before the checkpoint, and %+v after it", before, after)
	}
}

func TestClearPromotionRecord(t *testing.T) {
	for _, asLink := range []bool{false, true} {
		a := &agent{Options: Options{Data: t.TempDir(), Node: "n1"}}
		must(t, a.writeGuard(&state{timeout: 1, linkGuard: asLink, server: serverState{timeline: 2, checkpointTimeline: 1}}))
		want, _ := readGuard(a.Data, a.Node)
		must(t, clearPromotionRecord(a.Data, want))
		had := want.NoCheckpointOn
		want.NoCheckpointOn = 0
		if got, ok := readGuard(a.Data, a.Node); had != 2 || !ok || !got.isSame(want) {
			t.Errorf("the record was %d, and the guard is now %+v", had, got)
		}
		must(t, os.Remove(filepath.Join(a.Data, guardFile)))
		if err := clearPromotionRecord(a.Data, want); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("after a promotion: %v", err)
		}
	}
}
