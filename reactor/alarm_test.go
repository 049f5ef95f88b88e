//go:build linux

package reactor

import (
	"runtime"
	"testing"
	"time"
)

// A poller's wait ends at its deadline, however earlier waits left the alarm set. An earlier call
// of wake ends it at once.
func TestWaitsEnd(t *testing.T) {
	k, err := newEpoll()
	if err != nil {
		t.Fatal(err)
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	defer k.close()
	defer time.AfterFunc(20*time.Second, k.wake).Stop() // unblocks a wait that never ends
	wait := func(until int64, want bool) {
		t.Helper()
		if events, woken, err := k.wait(until, false); len(events) != 0 || woken != want || err != nil {
			t.Fatalf("wait: %v, woken: %v, %v", events, woken, err)
		}
	}
	late := func(before, d time.Duration) time.Duration {
		k.wake()
		wait(now()+int64(before), true)
		wait(noWait, false) // each wake-up is reported once, although the eventfd is never read
		until, waits := now()+int64(d), 1
		for wait(until, false); now() < until; waits++ {
			wait(until, false)
		}
		if waits > 10 { // signals also end a wait, so allow a few
			t.Errorf("%d waits for %v, after one for %v", waits, d, before)
		}
		return time.Duration(now() - until)
	}
	const tolerance = 200 * time.Millisecond
	for _, before := range []time.Duration{time.Hour, time.Millisecond, 0} {
		for _, d := range []time.Duration{0, 300 * time.Microsecond, 5 * time.Millisecond} {
			minComplete := time.Hour
			for try := 0; try < 20 && minComplete > tolerance; try++ { // retry, since a busy machine may delay the test
				minComplete = min(minComplete, late(before, d))
			}
			if minComplete > tolerance {
				t.Errorf("a wait for %v, after one for %v, ends %v late", d, before, minComplete)
			}
		}
	}
}
