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
)

func runHookScript(ctx context.Context, script string) error {
	h := hookRunner{commands: Hooks{Fence: []string{"sh", "-c", script}}, timeout: time.Minute, log: slog.New(slog.DiscardHandler)}
	return h.run(ctx, Event{Hook: "fence"})
}

func TestHookWithABackgroundProcessIsJudgedByItsExitStatus(t *testing.T) {
	t.Parallel()
	for script, fails := range map[string]bool{"sleep 3 & exit 0": false, "sleep 3 & exit 1": true} {
		if err := runHookScript(t.Context(), script); (err != nil) != fails {
			t.Errorf("%s: %v", script, err)
		}
	}
}

func TestHookIsKilledWithItsChildren(t *testing.T) {
	t.Parallel()
	fifo := filepath.Join(t.TempDir(), "fifo")
	must(t, syscall.Mkfifo(fifo, 0o600))
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() { result <- runHookScript(ctx, "(sleep 30; echo survived) > "+fifo+" & wait") }()
	output, err := os.Open(fifo) // returns once the child runs
	cancel()
	must(t, err)
	defer func() { _ = output.Close() }()
	if text, err := io.ReadAll(output); err != nil || len(text) > 0 {
		t.Errorf("the child wrote %q, %v", text, err)
	}
	if <-result == nil {
		t.Error("the killed hook has succeeded")
	}
}
