//go:build linux

package reactor

import (
	"runtime"
	"sync/atomic"
	"syscall"
	"time"
	_ "unsafe" // for go:linkname
)

// The Go runtime has a monitor thread (sysmon in runtime/proc.go). It takes the processor from a
// goroutine that has been in one system call for 10 ms, or has not passed through the scheduler
// for so long. Each time it then wakes up some sixty times in a row, which costs as much as twenty
// queries. A loop gives it no cause:
//
//   - While it is busy, it keeps its processor as it waits, and passes through the scheduler in time.
//   - While it often waits for long, it gives the processor up before each wait. That wakes the
//     monitor twice, so it is not for a loop that is busy.
//
// The three functions for that are not exported, but the runtime keeps them for those who link to them.

const (
	yieldInterval = 8 * time.Millisecond  // between two passes through the scheduler
	longWait      = 12 * time.Millisecond // from which on the monitor is likely to take the processor
	busyTurns     = 24                    // between two long waits: with more, the loop is busy
)

// activityTracker is how a loop's turns follow each other.
type activityTracker struct {
	lastTurnAt     int64 // instant at which the last turn began
	lastYieldAt    int64 // instant of the last pass through the scheduler
	turns          int   // since the last long wait
	scaledAvgTurns int   // between two long waits, on average, times memory
}

// avgWindow is how many long waits the average goes back, about.
const avgWindow = 8

// recordTurn notes that a turn begins.
func (r *activityTracker) recordTurn(now int64) {
	if r.turns < 4*busyTurns { // or it would take long to forget a busy time
		r.turns++
	}
	if now-r.lastTurnAt > int64(longWait) {
		r.scaledAvgTurns += r.turns - r.scaledAvgTurns/avgWindow
		r.turns = 0
	}
	r.lastTurnAt = now
}

// isIdle reports whether the loop often waits for long.
func (r *activityTracker) isIdle() bool {
	return r.scaledAvgTurns < avgWindow*busyTurns && r.turns < 2*busyTurns
}

// claimYield reports whether a busy loop is to pass through the scheduler now, and notes that it does.
// It is not done more often, because a goroutine that keeps to its thread passes by way of another one.
func (r *activityTracker) claimYield(now int64) bool {
	if now-r.lastYieldAt < int64(yieldInterval) {
		return false
	}
	r.lastYieldAt = now
	return true
}

// loopsRunning counts the loops of all engines.
var loopsRunning atomic.Int64

// yieldToScheduler passes through the scheduler. Gosched also wakes a thread to look for work, but only so
// those in the scheduler's global queue get their turn while loops keep all processors.
func yieldToScheduler() {
	if loopsRunning.Load() < int64(runtime.GOMAXPROCS(0)) {
		goyield()
	} else {
		runtime.Gosched()
	}
}

// blockingSyscall makes a system call that waits. An idle loop gives up its processor before.
func blockingSyscall(idle bool, trap, a1, a2, a3, a4 uintptr) (uintptr, syscall.Errno) {
	if idle {
		return syscallReleasingP(trap, a1, a2, a3, a4)
	}
	n, _, errno := syscall.Syscall6(trap, a1, a2, a3, a4, 0, 0)
	return n, errno
}

// Without a processor the stack must not grow, and the race detector must not be called.
//
//go:nosplit
//go:norace
func syscallReleasingP(trap, a1, a2, a3, a4 uintptr) (uintptr, syscall.Errno) {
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
