package election

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"
)

// After a take-over, the old process releases its lease some time before it stops. That is not an
// expiry.
func TestReleaseIsNotLogged(t *testing.T) {
	var log strings.Builder
	n, err := Start(Options{
		ID: "only", Heartbeat: 10 * time.Millisecond, Election: 50 * time.Millisecond, Lease: 200 * time.Millisecond,
		Log: slog.New(slog.NewTextHandler(&log, nil)),
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Decide(t.Context(), Decree{}, Decree{Epoch: 1, SystemID: 7, Leader: "a:5432", Timeline: 1}); err != nil {
		t.Error(err)
	}
	n.runInStateMachine(func(*stateMachine) {}) // the loop logs after each step
	n.Release()
	n.runInStateMachine(func(*stateMachine) {})
	n.Stop(context.Background())
	if strings.Contains(log.String(), "lease") {
		t.Error(log.String())
	}
}
