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
		t.Error("the ping succeeded with a blocked event loop")
	}
	close(release)
	if !p.pingEventLoops(t.Context()) {
		t.Error("the ping failed with running event loops")
	}
}
