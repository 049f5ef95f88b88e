package failover

import (
	"context"
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// stallDetector notices that this process has stood still, or starved: what it has not
// heard meanwhile says nothing of the leader. It has a clock of its own, because a step
// that waits for a node that does not answer is no standstill.
type stallDetector struct {
	maxGap time.Duration // a longer pause between two beats is a standstill

	mu           sync.Mutex
	lastTick     topology.Instant // beat
	runningSince topology.Instant // since when there was no standstill
}

// run beats until ctx ends.
func (w *stallDetector) run(ctx context.Context) {
	beats := time.NewTicker(w.maxGap / 4)
	defer beats.Stop()
	for {
		w.tick(topology.Now())
		select {
		case <-ctx.Done():
			return
		case <-beats.C:
		}
	}
}

// tick tells from when on the process has not stood still. To ask is a beat: whoever
// wakes first after a standstill finds it.
func (w *stallDetector) tick(now topology.Instant) topology.Instant {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now.Since(w.lastTick) > w.maxGap {
		w.runningSince = now
	}
	w.lastTick = max(w.lastTick, now)
	return w.runningSince
}
