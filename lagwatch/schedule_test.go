package lagwatch

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// TestFollowersTakeTurns checks that two equally fast followers are both sampled for Waits, even if
// one of them was slow earlier.
func TestFollowersTakeTurns(t *testing.T) {
	const replayed, took = 300 * time.Microsecond, 100 * time.Microsecond
	w := New(topology.NewBoard([]string{"a:1", "b:1", "c:1"}), startEngine(t), Options{})
	t.Cleanup(w.Close)
	w.mu.Lock() // the watcher is not started, so the test drives the schedule itself
	defer w.mu.Unlock()
	quick, slow := (*w.nodes.Load())[1], (*w.nodes.Load())[2]
	quick.expectedDelay, slow.expectedDelay = replayed, maxBackoff
	somewhere := lsn.Position{Timeline: 1, LSN: 1}
	samples := map[*nodeMonitor]int{}
	now := topology.Now()
	for range 200 {
		wait := &Wait{w: w, begun: now, need: Need{Followers: true, Node: -1, Position: somewhere}}
		n, at := quick, quick.nextSampleTimeForWaiter(wait.earliestUsefulSampleTime(quick), true, 0)
		if other := slow.nextSampleTimeForWaiter(wait.earliestUsefulSampleTime(slow), true, 0); other < at {
			n, at = slow, other
		}
		samples[n]++
		w.mu.waits.lastTurnAt, n.lastSampleAt, n.lastSampleTime = at, at+topology.Instant(took), took
		n.updateExpectedReplayDelay(wait.begun+topology.Instant(replayed), []*Wait{wait}, nil)
		w.lowerOtherFollowersDelayEstimates(n)
		now = n.lastSampleAt + topology.Instant(200*time.Microsecond)
	}
	if samples[slow] < 50 {
		t.Errorf("the one that was slow was sampled %d times of 200", samples[slow])
	}
}
