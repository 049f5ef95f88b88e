//go:build linux

package reactor

import (
	"testing"
	"time"
)

// A loop counts as idle when it runs few turns between long waits, and the classification adapts
// quickly in both directions.
func TestActivityTracker(t *testing.T) {
	var r activityTracker
	at := int64(0)
	// play simulates bursts of turns, each after a long wait, and returns how many turns counted as
	// idle.
	play := func(bursts, turns int) (idle int) {
		for range bursts {
			at += int64(2 * longWait)
			for range turns {
				at += int64(100 * time.Microsecond)
				if r.recordIteration(at); r.isMostlyIdle() {
					idle++
				}
			}
		}
		return idle
	}
	if idle := play(100, 2); idle != 200 {
		t.Errorf("occasional queries: %d turns of 200 are idle", idle)
	}
	if idle := play(1, 100_000); idle > 2*busyTurns {
		t.Errorf("a long burst: %d turns are idle", idle)
	}
	play(2*avgWindow, 3*busyTurns)
	if idle := play(100, 3*busyTurns); idle != 0 {
		t.Errorf("many queries after each pause: %d turns are idle", idle)
	}
	play(2*avgWindow, 2)
	if idle := play(100, 2); idle != 200 {
		t.Errorf("occasional queries again: %d turns of 200 are idle", idle)
	}
}
