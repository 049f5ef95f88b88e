//go:build linux

package reactor

import (
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// SCHED_BATCH is enabled at batchMinTasks and stays on down to half that number. A long wait for a
// CPU disables it for batchBackoff decisions.
func TestBatchSchedulingDecision(t *testing.T) {
	const short, long = maxRunQueueWait / 10, 2 * maxRunQueueWait
	var c schedPolicySwitcher
	for i, step := range []struct {
		tasks int
		wait  time.Duration
		want  bool
	}{
		{0, short, false},
		{batchMinTasks - 1, short, false},
		{batchMinTasks, long, true}, // waits under SCHED_NORMAL are ignored
		{batchMinTasks - 1, short, true},
		{batchMinTasks / 2, maxRunQueueWait, true},
		{batchMinTasks/2 - 1, short, false},
		{batchMinTasks - 1, short, false},
		{batchMinTasks, short, true},
		{0, long, false}, // long waits of an idle loop do not start the backoff
		{batchMinTasks, short, true},
		{10 * batchMinTasks, long, false},
	} {
		c.enabled = c.shouldUseSchedBatch(step.tasks, step.wait)
		if c.enabled != step.want {
			t.Fatalf("step %d: %+v: SCHED_BATCH is %t", i, step, c.enabled)
		}
	}
	for n := range batchBackoff {
		c.enabled = c.shouldUseSchedBatch(10*batchMinTasks, short)
		if c.enabled {
			t.Fatalf("SCHED_BATCH enabled again after %d of %d decisions", n, batchBackoff)
		}
	}
	if !c.shouldUseSchedBatch(batchMinTasks, short) {
		t.Fatal("SCHED_BATCH not enabled after the backoff")
	}
}

// The calling thread switches to SCHED_BATCH and back to SCHED_NORMAL, and keeps its nice value.
func TestBatchSchedulingSetsPolicy(t *testing.T) {
	runtime.LockOSThread() // never unlocked: the thread ends with the test
	policy := func() (uint32, int32) {
		a, err := unix.SchedGetAttr(0, 0)
		if err != nil {
			t.Fatal(err)
		}
		return a.Policy, a.Nice
	}
	_, nice := policy()
	c := newSchedPolicySwitcher()
	defer c.close()
	if before, ok := c.readSchedstat(); !ok || before.timeslices < 1 {
		t.Fatalf("schedstat reads %+v, %t", before, ok)
	}
	for _, step := range []struct {
		tasks int
		want  uint32
	}{{batchMinTasks, unix.SCHED_BATCH}, {0, unix.SCHED_NORMAL}} {
		for n := range samplesPerDecision {
			if before, _ := policy(); before == step.want {
				t.Fatalf("policy %d after %d of %d passes", before, n, samplesPerDecision)
			}
			c.updatePolicy(step.tasks)
		}
		if got, kept := policy(); got != step.want || kept != nice {
			t.Fatalf("with %d tasks in flight: policy %d, nice %d; want %d, %d", step.tasks, got, kept, step.want, nice)
		}
	}
}

// Without a schedstat file, a loop never switches to SCHED_BATCH.
func TestBatchSchedulingWithoutSchedstat(t *testing.T) {
	c := &schedPolicySwitcher{statFD: -1}
	for range 2 * samplesPerDecision {
		if c.updatePolicy(batchMinTasks) {
			t.Fatal("SCHED_BATCH enabled without schedstat")
		}
	}
}
