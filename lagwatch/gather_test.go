package lagwatch

import (
	"testing"
	"time"
)

func TestGathering(t *testing.T) {
	const fast = 100 * time.Microsecond
	for name, c := range map[string]struct {
		served, during, after int // reads that arrive before, during and after the last sample
		took                  time.Duration
		least, most           time.Duration
	}{
		"one client on a busy machine":   {1, 0, 1, 5 * fast, 0, 0},
		"many clients on an idle one":    {4, 2, 1, fast, 0, 0},
		"many clients on a busy one":     {4, 2, 1, 5 * fast, 3 * fast, 4 * fast},
		"all of them wait again":         {4, 2, 4, 5 * fast, 0, 0},
		"a leader that answers too late": {4, 2, 1, time.Second, maxGatherPause, maxGatherPause},
	} {
		var g gathering
		g.endSample(1, fast)
		for range 50 {
			g.waiting = c.served
			g.beginSample()
			g.waiting += c.during
			g.endSample(1, c.took)
		}
		g.waiting += c.after
		if pause := g.pause(); pause < c.least || pause > c.most {
			t.Errorf("%s: pauses for %v, want %v to %v", name, pause, c.least, c.most)
		}
	}
}
