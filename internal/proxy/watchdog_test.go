package proxy

import (
	"context"
	"testing"
	"time"
)

// TestWatchdogHangs: while an event loop hangs it is not told. Control: once that goes on, it is.
func TestWatchdogHangs(t *testing.T) {
	p, _ := reloadable(t, "")
	release := make(chan struct{})
	p.engine.Loops()[0].Post(func() { <-release })
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if p.turns(ctx) {
		t.Error("a loop that hangs turns")
	}
	close(release)
	if !p.turns(t.Context()) {
		t.Error("a loop that goes on does not turn")
	}
}
