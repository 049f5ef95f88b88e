package proxy

import (
	"context"
	"testing"
	"time"
)

// TestWatchdogHangs checks that the watchdog's ping fails while an event loop is blocked, and
// succeeds afterwards.
func TestWatchdogHangs(t *testing.T) {
	p, _ := startReloadable(t, "")
	release := make(chan struct{})
	p.engine.Loops()[0].Post(func() { <-release })
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if p.pingEventLoops(ctx) {
		t.Error("a loop that hangs turns")
	}
	close(release)
	if !p.pingEventLoops(t.Context()) {
		t.Error("a loop that goes on does not turn")
	}
}
