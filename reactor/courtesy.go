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
	batchMinTasks      = 6                      // tasks in flight that are worth gathering the answers of
	samplesPerDecision = 12                     // passes through the scheduler between two decisions, slice apart at least
	maxRunQueueWait    = 500 * time.Microsecond // what a courteous loop waits for a processor at most, on average
	batchBackoff       = 50                     // decisions for which a loop that waited longer does not try again
)

// batchScheduling is whether a loop that wakes up lets others finish what they are at.
//
// A thread that wakes up is given the processor of one that has run for long,
// at once. With many tasks in flight and no processor free that is a bad
// bargain: the loop interrupts a server that has its answer nearly ready, finds
// one answer where it could have found several, and sleeps again, at the price
// of two switches each time. A SCHED_BATCH thread (sched(7)) interrupts nobody:
// it gets the next processor that becomes free, which is at once on an idle
// machine. With few tasks in flight there is nothing to gather, and beside
// programs that never sleep the wait has no end in sight: the loop is an
// ordinary thread then.
type batchScheduling struct {
	statFD  int  // the descriptor of its thread's schedstat; -1: not to be had, and the loop stays ordinary
	enabled bool // it is courteous

	samples, taskSum int       // since the last decision, and the tasks in flight at each, added up
	lastStat         schedstat // at the last decision
	backoff          int       // decisions to come before it may be courteous again
}

// schedstat is how long a thread has waited for a processor, and how often it
// got one (Documentation/scheduler/sched-stats.rst of the kernel).
type schedstat struct {
	waited     time.Duration
	timeslices int64
}

// newBatchScheduling is that of the thread that calls it.
func newBatchScheduling() *batchScheduling {
	path := fmt.Sprintf("/proc/self/task/%d/schedstat", unix.Gettid())
	stat, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		stat = -1
	}
	return &batchScheduling{statFD: stat}
}

func (c *batchScheduling) close() {
	if c.statFD >= 0 {
		unix.Close(c.statFD)
	}
}

// update takes note of the tasks in flight, and from time to time draws the
// conclusion for the calling thread. It reports whether the loop is courteous.
func (c *batchScheduling) update(tasks int) bool {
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
	batch := ok && c.shouldEnable(c.taskSum/c.samples, wait)
	c.lastStat, c.samples, c.taskSum = after, 0, 0
	if batch != c.enabled {
		if !setSchedPolicy(batch) { // a sandbox forbids it
			batch = false
			c.backoff = batchBackoff
		}
		c.enabled = batch
	}
	return c.enabled
}

// shouldEnable says whether a loop with so many tasks in flight, which has waited so
// long for a processor each time it needed one, is to be courteous.
func (c *batchScheduling) shouldEnable(tasks int, wait time.Duration) bool {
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

// readSchedstat reads the thread's schedstat: the time it ran and the time it waited in
// nanoseconds, and the number of times it got a processor.
func (c *batchScheduling) readSchedstat() (s schedstat, ok bool) {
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

// setSchedPolicy makes the calling thread courteous or ordinary; its nice value stays.
func setSchedPolicy(batch bool) bool {
	policy := unix.SCHED_NORMAL
	if batch {
		policy = unix.SCHED_BATCH
	}
	var priority int32 // the only one that these policies have
	_, _, errno := unix.RawSyscall(unix.SYS_SCHED_SETSCHEDULER, 0, uintptr(policy), uintptr(unsafe.Pointer(&priority)))
	return errno == 0
}
