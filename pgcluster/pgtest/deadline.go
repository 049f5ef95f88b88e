package pgtest

import (
	"fmt"
	"runtime/debug"
	"strings"
	"testing"
	"time"
)

// testDeadline is several times what the slowest test takes under the race detector on two busy cores.
const testDeadline = 4 * time.Minute

// Deadline ends the test binary, with the test's name and all stacks, if the test and its cleanup are
// still running after a few minutes. Without it, one hung test would use up the package's timeout.
// Benchmarks, fuzzing and the long TestTorture tests have no deadline. Start calls it.
func Deadline(t testing.TB) {
	if name := t.Name(); !strings.HasPrefix(name, "Test") || strings.HasPrefix(name, "TestTorture") {
		return
	}
	message := fmt.Sprintf("%s has not finished after %v", t.Name(), testDeadline)
	timer := time.AfterFunc(testDeadline, func() {
		debug.SetTraceback("all")
		panic(message)
	})
	t.Cleanup(func() { timer.Stop() })
}
