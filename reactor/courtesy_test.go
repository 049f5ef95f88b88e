//go:build linux

package reactor

import (
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A loop is courteous from a crowd on, stays so for half of one, and is not
// while that makes it wait long, nor for a while after.
func TestBatchSchedulingDecision(t *testing.T) {
	const short, long = maxRunQueueWait / 10, 2 * maxRunQueueWait
	var c batchScheduling
	for i, step := range []struct {
		tasks int
		wait  time.Duration
		want  bool
	}{
		{0, short, false},
		{batchMinTasks - 1, short, false},
		{batchMinTasks, long, true}, // an ordinary thread's wait says nothing
		{batchMinTasks - 1, short, true},
		{batchMinTasks / 2, maxRunQueueWait, true},
		{batchMinTasks/2 - 1, short, false},
		{batchMinTasks - 1, short, false},
		{batchMinTasks, short, true},
		{0, long, false}, // the few waits of a loop at rest are no reason to rest
		{batchMinTasks, short, true},
		{10 * batchMinTasks, long, false},
	} {
		if c.enabled = c.shouldEnable(step.tasks, step.wait); c.enabled != step.want {
			t.Fatalf("step %d: %+v: courteous is %t", i, step, c.enabled)
		}
	}
	for n := range batchBackoff {
		if c.enabled = c.shouldEnable(10*batchMinTasks, short); c.enabled {
			t.Fatalf("courteous again after %d of %d decisions", n, batchBackoff)
		}
	}
	if !c.shouldEnable(batchMinTasks, short) {
		t.Fatal("not courteous after its rest")
	}
}

// The calling thread becomes a SCHED_BATCH one and an ordinary one again, and
// keeps its nice value.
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
	c := newBatchScheduling()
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
			c.update(step.tasks)
		}
		if got, kept := policy(); got != step.want || kept != nice {
			t.Fatalf("with %d tasks in flight: policy %d, nice %d; want %d, %d", step.tasks, got, kept, step.want, nice)
		}
	}
}

// Without the kernel's figures a loop
// stays an ordinary thread.
func TestBatchSchedulingWithoutSchedstat(t *testing.T) {
	c := &batchScheduling{statFD: -1}
	for range 2 * samplesPerDecision {
		if c.update(batchMinTasks) {
			t.Fatal("courteous without knowing how long it waits")
		}
	}
}
