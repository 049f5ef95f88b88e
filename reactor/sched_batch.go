//go:build linux

package reactor

import (
	"bytes"
	"fmt"
	"strconv"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	batchMinTasks = 6 // tasks in flight at which a loop switches to SCHED_BATCH
	// number of task-count measurements between two choices of the thread's scheduling policy; the
	// measurements are at least yieldInterval apart
	samplesPerDecision = 12
	maxRunQueueWait    = 500 * time.Microsecond // highest average wait for a CPU that is tolerated under SCHED_BATCH
	// number of policy decisions for which the loop stays in SCHED_NORMAL after it has waited too
	// long for a CPU
	batchBackoff = 50
)

// schedPolicySwitcher switches a loop's thread between SCHED_NORMAL and SCHED_BATCH (sched(7)). It is
// used only on that thread.
//
// A normal thread that wakes up immediately preempts a thread that has run for a long time. With
// many tasks in flight and no free CPU, that is wasteful: the loop preempts a server that has
// nearly finished its response, finds one response where it could have found several, and sleeps
// again, at the cost of two context switches each time. A SCHED_BATCH thread never preempts on
// wake-up. It gets the next free CPU, which on an idle machine is immediate.
//
// The loop stays in SCHED_NORMAL when few tasks are in flight, since there is nothing to batch, and
// when CPU-bound programs make it wait too long for a CPU.
type schedPolicySwitcher struct {
	statFD  int  // the thread's schedstat file; -1 if unavailable, which disables SCHED_BATCH
	enabled bool // the thread currently runs as SCHED_BATCH

	samples, taskSum int       // number of task-count measurements since the policy was last chosen, and their sum
	lastStat         schedstat // the thread's scheduler statistics when the policy was last chosen
	backoff          int       // number of policy choices to skip before SCHED_BATCH may be enabled again
}

// schedstat holds how long a thread has waited for a CPU and how many timeslices it has run
// (Documentation/scheduler/sched-stats.rst in the kernel).
type schedstat struct {
	waited     time.Duration
	timeslices int64
}

// newSchedPolicySwitcher returns an object that switches the calling thread between SCHED_NORMAL and
// SCHED_BATCH.
func newSchedPolicySwitcher() *schedPolicySwitcher {
	path := fmt.Sprintf("/proc/self/task/%d/schedstat", unix.Gettid())
	stat, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		stat = -1
	}
	return &schedPolicySwitcher{statFD: stat}
}

func (c *schedPolicySwitcher) close() {
	if c.statFD >= 0 {
		unix.Close(c.statFD)
	}
}

// updatePolicy records the number of tasks in flight and, every samplesPerDecision calls, chooses the
// calling thread's scheduling policy. It reports whether the thread runs as SCHED_BATCH.
func (c *schedPolicySwitcher) updatePolicy(tasks int) bool {
	if c.statFD < 0 {
		return false
	}
	c.samples++
	c.taskSum += tasks
	if c.samples < samplesPerDecision {
		return c.enabled
	}
	after, ok := c.readSchedstat()
	wait := (after.waited - c.lastStat.waited) / time.Duration(max(1, after.timeslices-c.lastStat.timeslices))
	batch := ok && c.shouldUseSchedBatch(c.taskSum/c.samples, wait)
	c.lastStat, c.samples, c.taskSum = after, 0, 0
	if batch != c.enabled {
		if !setSchedPolicy(batch) { // for example, a sandbox forbids the call
			batch = false
			c.backoff = batchBackoff
		}
		c.enabled = batch
	}
	return c.enabled
}

// shouldUseSchedBatch reports whether the loop should run as SCHED_BATCH, given the average number of
// tasks in flight and the average wait for a CPU. It also starts and counts down the backoff.
func (c *schedPolicySwitcher) shouldUseSchedBatch(tasks int, wait time.Duration) bool {
	switch {
	case tasks < batchMinTasks/2, tasks < batchMinTasks && !c.enabled:
		return false
	case c.enabled && wait > maxRunQueueWait:
		c.backoff = batchBackoff
		return false
	case c.backoff > 0:
		c.backoff--
		return false
	}
	return true
}

// readSchedstat reads the thread's schedstat file. Its three fields are the time on a CPU and the
// time spent waiting, both in nanoseconds, and the number of timeslices.
func (c *schedPolicySwitcher) readSchedstat() (s schedstat, ok bool) {
	var b [96]byte
	n, err := unix.Pread(c.statFD, b[:], 0)
	if err != nil {
		return s, false
	}
	fields := bytes.Fields(b[:n])
	if len(fields) != 3 {
		return s, false
	}
	waited, err := strconv.ParseInt(string(fields[1]), 10, 64)
	if err != nil {
		return s, false
	}
	s.waited = time.Duration(waited)
	s.timeslices, err = strconv.ParseInt(string(fields[2]), 10, 64)
	return s, err == nil
}

// setSchedPolicy sets the calling thread's policy to SCHED_BATCH or SCHED_NORMAL and reports
// whether it succeeded. The nice value is unchanged.
func setSchedPolicy(batch bool) bool {
	policy := unix.SCHED_NORMAL
	if batch {
		policy = unix.SCHED_BATCH
	}
	var priority int32 // both policies require priority 0
	_, _, errno := unix.RawSyscall(unix.SYS_SCHED_SETSCHEDULER, 0, uintptr(policy), uintptr(unsafe.Pointer(&priority)))
	return errno == 0
}
