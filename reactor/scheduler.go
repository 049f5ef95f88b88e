//go:build linux

package reactor

import (
	"runtime"
	"sync/atomic"
	"syscall"
	"time"
	_ "unsafe" // for go:linkname
)

// The Go runtime's monitor thread (sysmon in runtime/proc.go) takes the P (the runtime's logical
// processor) away from a goroutine that has spent 10 ms in one system call, or has not passed
// through the scheduler for that long. After each such event sysmon wakes up many times in quick
// succession, which costs far more CPU time than a query. A loop avoids triggering it:
//
//   - A busy loop keeps its P while it waits, and yields to the scheduler before the 10 ms are
//     over.
//   - A mostly idle loop releases its P before each wait. That wakes sysmon twice, which is too
//     expensive for a busy loop.
//
// This needs three unexported runtime functions, reached by go:linkname. At a Go upgrade, check in
// runtime/proc.go that entersyscallblock, exitsyscall and goyield still exist, take no arguments
// and are still marked for linkname use. The linker reports a missing function but not a changed
// signature. Also check that forcePreemptNS and the system call limit in retake are still 10 ms,
// because the constants below depend on that.

const (
	yieldInterval = 8 * time.Millisecond // time between two yields of a busy loop
	// after a wait this long, the Go runtime has probably taken the thread's logical processor (P)
	// away
	longWait  = 12 * time.Millisecond
	busyTurns = 24 // a loop counts as busy if it averages this many iterations between long waits
)

// activityTracker classifies an event loop as busy or mostly idle, from the number of iterations
// that it runs between long waits for events.
type activityTracker struct {
	lastTurnAt     int64 // when the last loop iteration began
	lastYieldAt    int64 // when the loop was last due to yield to the Go scheduler
	turns          int   // loop iterations since the last long wait
	scaledAvgTurns int   // moving average of the iterations between long waits, multiplied by avgWindow
}

// avgWindow is the approximate number of values in the moving average of loop iterations between
// long waits.
const avgWindow = 8

// recordIteration records that an iteration of the loop begins at the given time.
func (r *activityTracker) recordIteration(now int64) {
	if r.turns < 4*busyTurns { // capped, so that the average recovers quickly after a busy period
		r.turns++
	}
	if now-r.lastTurnAt > int64(longWait) {
		r.scaledAvgTurns += r.turns - r.scaledAvgTurns/avgWindow
		r.turns = 0
	}
	r.lastTurnAt = now
}

// isMostlyIdle reports whether the loop is mostly idle: it runs only a few iterations between long waits.
func (r *activityTracker) isMostlyIdle() bool {
	return r.scaledAvgTurns < avgWindow*busyTurns && r.turns < 2*busyTurns
}

// isYieldDue reports whether yieldInterval has passed since it last returned true. Yielding more
// often would be expensive, because a goroutine that is locked to its thread yields by way of a
// second thread.
func (r *activityTracker) isYieldDue(now int64) bool {
	if now-r.lastYieldAt < int64(yieldInterval) {
		return false
	}
	r.lastYieldAt = now
	return true
}

// loopsRunning counts the loops of all engines.
var loopsRunning atomic.Int64

// yieldToScheduler lets the Go scheduler run. It prefers runtime.goyield, because runtime.Gosched
// also wakes a thread to look for work. If the loops could occupy every P, it uses Gosched, since
// only Gosched lets goroutines in the global run queue run.
func yieldToScheduler() {
	if loopsRunning.Load() < int64(runtime.GOMAXPROCS(0)) {
		goyield()
	} else {
		runtime.Gosched()
	}
}

// blockingSyscall makes a system call that may block. If idle is set, it first releases the
// goroutine's P (the Go runtime's logical processor).
func blockingSyscall(idle bool, trap, a1, a2, a3, a4 uintptr) (uintptr, syscall.Errno) {
	if idle {
		return releaseGoProcessorAndSyscall(trap, a1, a2, a3, a4)
	}
	n, _, errno := syscall.Syscall6(trap, a1, a2, a3, a4, 0, 0)
	return n, errno
}

// releaseGoProcessorAndSyscall releases the goroutine's P and makes a blocking system call. Without a P, the
// stack must not grow and the race detector must not be called.
//
//go:nosplit
//go:norace
func releaseGoProcessorAndSyscall(trap, a1, a2, a3, a4 uintptr) (uintptr, syscall.Errno) {
	entersyscallblock()
	n, _, errno := syscall.RawSyscall6(trap, a1, a2, a3, a4, 0, 0)
	exitsyscall()
	return n, errno
}

//go:linkname entersyscallblock runtime.entersyscallblock
func entersyscallblock()

//go:linkname exitsyscall runtime.exitsyscall
func exitsyscall()

//go:linkname goyield runtime.goyield
func goyield()
