package failover

import (
	"context"
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// stallDetector detects that this process was suspended or starved of CPU. Missing responses during
// such a stall say nothing about the leader. The detector has its own ticker, so that a step
// waiting for an unresponsive node does not count as a stall. It is safe for concurrent use.
type stallDetector struct {
	maxGap time.Duration // a longer gap between two ticks is a stall

	mu           sync.Mutex
	lastTick     topology.Instant
	runningSince topology.Instant // end of the latest stall
}

// run calls tick periodically until ctx ends.
func (w *stallDetector) run(ctx context.Context) {
	beats := time.NewTicker(w.maxGap / 4)
	defer beats.Stop()
	for {
		w.recordTick(topology.Now())
		select {
		case <-ctx.Done():
			return
		case <-beats.C:
		}
	}
}

// recordTick records that the process is running and returns the end of the latest stall. Whichever
// goroutine calls it first after a stall detects that stall.
func (w *stallDetector) recordTick(now topology.Instant) topology.Instant {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now.Since(w.lastTick) > w.maxGap {
		w.runningSince = now
	}
	w.lastTick = max(w.lastTick, now)
	return w.runningSince
}
