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
