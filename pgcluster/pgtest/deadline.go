package pgtest

import (
	"fmt"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// testDeadline is several times what the slowest test takes under the race detector on two busy cores.
const testDeadline = 4 * time.Minute

// finishedTests counts the tests with a deadline that have finished.
var finishedTests atomic.Uint64

// Deadline ends the test binary, with the test's name and all stacks, if the test is still running after
// a few minutes in which no other test has finished. Parallel subtests wait for their turn behind other
// tests, so a test's own age proves nothing. Benchmarks, fuzzing and the long TestTorture tests have no
// deadline. Start calls it.
func Deadline(t testing.TB) {
	name := t.Name()
	if !strings.HasPrefix(name, "Test") || strings.HasPrefix(name, "TestTorture") {
		return
	}
	done := make(chan struct{})
	t.Cleanup(func() {
		finishedTests.Add(1)
		close(done)
	})
	go func() { // ends with the test
		for {
			before := finishedTests.Load()
			select {
			case <-done:
				return
			case <-time.After(testDeadline):
			}
			if finishedTests.Load() == before {
				debug.SetTraceback("all")
				panic(fmt.Sprintf("%s is still running, and no test has finished for %v", name, testDeadline))
			}
		}
	}()
}
