package lagwatch

import (
	"testing"
	"time"
)

func TestSampleBatching(t *testing.T) {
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
		"a leader that answers too late": {4, 2, 1, time.Second, maxBatchDelay, maxBatchDelay},
	} {
		var b sampleBatcher
		b.endSample(1, fast)
		for range 50 {
			b.waiting = c.served
			b.beginSample()
			b.waiting += c.during
			b.endSample(1, c.took)
		}
		b.waiting += c.after
		if pause := b.delayBeforeNextSample(); pause < c.least || pause > c.most {
			t.Errorf("%s: pauses for %v, want %v to %v", name, pause, c.least, c.most)
		}
	}
}
