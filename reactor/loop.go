//go:build linux

package reactor

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/panics"
)

const (
	maxResumesPerTurn = 512 // maximum number of tasks that run in one iteration of the loop before it polls again
	maxPooledTasks    = 128 // idle coroutines that a loop keeps for reuse
)

// Loop is one event loop: a goroutine, the connections attached to it, and the
// tasks it runs. Post may be called from any goroutine, and Call from any
// that is not a loop. All other methods must be called on the loop.
type Loop struct {
	engine *Engine
	poller poller

	slots     []slot   // attached connections, indexed by connKey.slot
	freeSlots []uint32 // indexes of the unused slots

	queue    []runnable // run queue; the entries before index head have already run
	head     int
	yielded  []*Task // tasks that called Yield; they run after the next poll
	tasks    []*Task // all tasks that are running, queued or parked
	taskPool []*Task // idle coroutines, kept for reuse
	current  *Task   // the running task, or nil
	timers   timerHeap
	buffers  [][]byte
	closing  bool

	mu      sync.Mutex
	posted  []postedWork // work posted by any goroutine; guarded by mu
	asleep  bool         // the loop is blocked in the poller, or about to be; guarded by mu
	stopped bool         // the loop accepts no more posts; guarded by mu

	batch []postedWork // the posted functions and wake-ups that the loop is processing now
	spare []postedWork // an empty slice that is reused for the next list of posted work

	// Counts of the posted functions and tasks that have started and finished on this loop. At
	// shutdown, the engine compares them to find out whether any work is left.
	started, finished atomic.Uint64
	count             counters
	activity          activityTracker
	clock             int64 // cached time at which this iteration began, or a task last parked or ended
	batchSched        *schedPolicySwitcher
	residents         int   // number of background tasks (see Task.Resident), which do not count as requests in flight
	expected          int   // number of connections on which a response is due but no task is waiting
	lastStallLogAt    int64 // when a slow task was last logged at debug level
}

type slot struct {
	conn       *Conn
	generation uint32
}

// runnable is a runner to start or a task to resume.
type runnable struct {
	task   *Task
	runner Runner
}

// postedWork is a request from another goroutine. It asks the loop either to call a function, or to
// resume a task for a given reason. The generation field lets the loop ignore a request for a task
// that has since ended.
type postedWork struct {
	fn         func()
	task       *Task
	generation uint64
	why        Cause
}

func newLoop(e *Engine, k poller) *Loop { return &Loop{engine: e, poller: k} }

// Post queues fn to run on the loop, outside any task, so fn must not park. Functions posted by one
// goroutine run in order. A panic in fn is logged and counted. If the loop has stopped, Post
// returns false and fn never runs.
func (l *Loop) Post(fn func()) bool {
	l.started.Add(1)
	if l.enqueue(postedWork{fn: fn}) {
		return true
	}
	l.finished.Add(1)
	return false
}

// Call runs fn on the loop, outside any task, and waits until it has returned. It must not be
// called on a loop. If fn panics, the panic is logged and counted, and Call panics too, so that its
// caller does not continue without a result. If the loop has ended, Call returns false and fn never
// runs.
func (l *Loop) Call(fn func()) bool {
	done, returned := make(chan struct{}), false
	posted := l.Post(func() {
		defer close(done)
		fn()
		returned = true
	})
	if !posted {
		return false
	}
	if <-done; !returned {
		panic("reactor: a function called on an event loop panicked")
	}
	return true
}

// enqueue adds p to the posted work and wakes the loop if necessary. It returns false if the loop
// has stopped.
func (l *Loop) enqueue(p postedWork) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.stopped {
		return false
	}
	l.posted = append(l.posted, p)
	if l.asleep {
		l.asleep = false
		l.poller.wake()
	}
	return true
}

// Start queues r to run as a task in the current iteration of the loop, on a pooled coroutine.
func (l *Loop) Start(r Runner) {
	if r == nil {
		panic("reactor: Start called with a nil runner")
	}
	l.started.Add(1)
	l.count.tasks.Add(1)
	l.queue = append(l.queue, runnable{runner: r})
}

// run is the loop's goroutine. It locks itself to one thread, because the Go scheduler would
// otherwise move it every few waits and leave its CPU caches cold. It never unlocks, because the
// tasks' coroutines are bound to the lock, so the thread ends with the goroutine.
func (l *Loop) run() {
	runtime.LockOSThread()
	loopsRunning.Add(1)
	defer loopsRunning.Add(-1)
	l.batchSched = newSchedPolicySwitcher()
	defer l.batchSched.close()
	l.runUntilStopped()
}

// runUntilStopped runs the loop until the engine stops. Each iteration runs the posted work,
// expires timers, resumes ready tasks and polls for events.
func (l *Loop) runUntilStopped() {
	ended := false
	defer func() {
		if !ended {
			// A task called runtime.Goexit. That also ends the loop's goroutine, which resumed the
			// task, but only after the goroutine's deferred calls return. So the loop continues
			// inside this deferred call, on the same thread.
			if t := l.current; t != nil {
				l.current = nil
				l.finishTask(t)
			}
			l.runUntilStopped()
		}
	}()
	for {
		l.clock = now()
		l.activity.recordIteration(l.clock)
		l.runPostedFuncs()
		l.expireTimers()
		l.resumeQueuedTasks()
		if l.tryStop() {
			break
		}
		l.updateSchedPolicyAndYield()
		l.poll()
	}
	_, _, _ = l.poller.wait(noWait, false) // send the writes that are still queued
	for _, t := range l.taskPool {
		t.stop()
	}
	l.count.pooled.Store(0)
	ended = true
	l.engine.running.Done()
}

// Clock returns the loop's cached monotonic time, measured from an arbitrary origin. It is updated
// when an iteration of the loop begins and when a task parks. It costs less than reading the clock,
// and does not advance while a task runs.
func (l *Loop) Clock() time.Duration { return time.Duration(l.clock) }

// Now returns the loop's cached time (see Loop.Clock) as a time.Time.
func (l *Loop) Now() time.Time { return epoch.Add(l.Clock()) }

// Since returns the time elapsed since an earlier result of Loop.Clock.
func (l *Loop) Since(clock time.Duration) time.Duration { return time.Duration(now()) - clock }

// updateSchedPolicyAndYield runs at most once per yieldInterval. It updates the thread's scheduling policy and, if
// the loop is busy, yields to the Go scheduler (see scheduler.go).
func (l *Loop) updateSchedPolicyAndYield() {
	if !l.activity.isYieldDue(l.clock) {
		return
	}
	l.count.batchScheduled.Store(l.batchSched.updatePolicy(len(l.tasks) - l.residents + l.expected))
	if !l.activity.isMostlyIdle() {
		yieldToScheduler()
	}
}

// tryStop reports whether the loop may stop: the engine is closing and no work is left. If so, the
// loop refuses further posts.
func (l *Loop) tryStop() bool {
	if !l.closing {
		return false
	}
	if l.engine.isAllWorkFinished() {
		l.engine.stopLoops()
	}
	if !l.engine.ended.Load() || len(l.queue)+len(l.tasks) > 0 {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stopped = len(l.posted) == 0
	return l.stopped
}

// beginShutdown closes the loop's connections and resumes its waiting tasks with the cause Closed.
func (l *Loop) beginShutdown() {
	l.closing = true
	for i := range l.slots {
		if c := l.slots[i].conn; c != nil {
			c.Close()
		}
	}
	for _, t := range l.tasks {
		l.unpark(t, Closed)
	}
}

// runPostedFuncs runs the functions and delivers the wake-ups that were posted to the loop.
func (l *Loop) runPostedFuncs() {
	l.mu.Lock()
	l.asleep = false
	if len(l.batch) == 0 { // the batch is non-empty only if runtime.Goexit interrupted its processing
		l.batch, l.posted, l.spare = l.posted, l.spare, nil
	}
	l.mu.Unlock()
	if len(l.batch) == 0 {
		l.spare = l.batch
		return
	}
	array := l.batch[:0]
	for len(l.batch) > 0 {
		p := l.batch[0]
		l.batch[0] = postedWork{}
		l.batch = l.batch[1:]
		if p.fn != nil {
			l.callPostedFunc(p.fn)
		} else if p.task.generation == p.generation {
			p.task.wake(p.why)
		}
	}
	if cap(array) <= 4096 { // do not keep a slice that a burst has enlarged
		l.spare = array
	}
	l.clock = now()
}

// callPostedFunc runs a posted function, and logs and counts a panic in it.
func (l *Loop) callPostedFunc(fn func()) {
	defer l.finished.Add(1)
	defer func() {
		if v := recover(); v != nil {
			l.count.panics.Add(1)
			l.engine.options.Log.Error("panic on the event loop", "panic", v, "stack", panics.Record(v))
		}
	}()
	fn()
}

// expireTimers queues the tasks whose deadline has passed.
func (l *Loop) expireTimers() {
	for len(l.timers) > 0 && l.timers[0].at <= l.clock {
		t := l.timers[0].task
		l.timers.remove(t)
		l.unpark(t, Deadline)
	}
}

// resumeQueuedTasks runs the queued tasks, including tasks queued meanwhile, up to maxResumesPerTurn. It
// records a stall for each task that runs longer than Options.Stall.
func (l *Loop) resumeQueuedTasks() {
	for _, t := range l.yielded {
		l.unpark(t, proceed)
	}
	l.yielded = l.yielded[:0]
	if len(l.queue) == 0 {
		return
	}
	l.count.runnable.Store(int64(len(l.queue) - l.head))
	for n := 0; l.head < len(l.queue) && n < maxResumesPerTurn; n++ {
		next := l.queue[l.head]
		l.queue[l.head] = runnable{}
		l.head++
		if p, ok := next.runner.(Prompt); ok && l.tryWithoutTask(p) {
			l.count.tasks.Add(-1)
			l.finished.Add(1)
			continue
		}
		before := l.clock
		runner := l.resumeTask(next)
		l.clock = now()
		if ran := time.Duration(l.clock - before); ran > l.engine.options.Stall {
			l.recordSlowTask(runner, ran, l.clock)
		}
	}
	left := copy(l.queue, l.queue[l.head:])
	clear(l.queue[left:])
	l.queue, l.head = l.queue[:left], 0
	l.count.runnable.Store(int64(left + len(l.yielded)))
}

// resumeTask runs a task until it parks or ends, and returns its runner.
func (l *Loop) resumeTask(next runnable) Runner {
	t := next.task
	if t == nil {
		t = l.acquireTask(next.runner)
	}
	runner := t.runner
	t.opsUsed = 0
	l.current = t
	t.next()
	l.current = nil
	l.count.resumes.Add(1)
	if t.runner == nil {
		l.finishTask(t)
		l.recycleTask(t)
	}
	return runner
}

// unpark queues a parked task to be resumed, if the task is waiting for the given cause. This is
// the only way to resume a parked task. It clears the causes that the task waits for, so a second
// event cannot queue the task twice.
func (l *Loop) unpark(t *Task, why Cause) {
	if t.waitingFor&why == 0 {
		return
	}
	t.waitingFor = 0
	t.resumeCause = why
	l.timers.remove(t)
	l.queue = append(l.queue, runnable{task: t})
}

// acquireTask returns a task that will run r, reusing a pooled coroutine if there is one.
func (l *Loop) acquireTask(r Runner) *Task {
	var t *Task
	if last := len(l.taskPool) - 1; last >= 0 {
		t = l.taskPool[last]
		l.taskPool = slices.Delete(l.taskPool, last, last+1)
		l.count.pooled.Add(-1)
	} else {
		t = newTask(l)
	}
	t.runner = r
	t.index = len(l.tasks)
	l.tasks = append(l.tasks, t)
	return t
}

// finishTask removes an ended task from the loop's list and counters, and makes later wake-ups for
// it have no effect.
func (l *Loop) finishTask(t *Task) {
	t.generation++
	t.woken = false
	last := len(l.tasks) - 1
	moved := l.tasks[last]
	l.tasks[t.index], moved.index = moved, t.index
	l.tasks[last] = nil
	l.tasks = l.tasks[:last]
	if t.resident {
		t.resident = false
		l.residents--
	} else {
		l.count.tasks.Add(-1)
	}
	l.finished.Add(1)
}

// recycleTask pools the coroutine of an ended task, or stops it if the pool is full.
func (l *Loop) recycleTask(t *Task) {
	if len(l.taskPool) == maxPooledTasks {
		t.stop()
		return
	}
	l.taskPool = append(l.taskPool, t)
	l.count.pooled.Add(1)
}

// recordSlowTask counts and logs a task that held the loop longer than Options.Stall. A short stall
// usually means that a busy machine had no free CPU, so it is logged at debug level, at most once
// per second. A stall of 100 times the limit is noticeable to clients and is always logged as a
// warning.
func (l *Loop) recordSlowTask(r Runner, elapsed time.Duration, at int64) {
	n := l.count.stalls.Add(1)
	level := slog.LevelDebug
	switch {
	case elapsed >= 100*l.engine.options.Stall:
		level = slog.LevelWarn
	case l.lastStallLogAt != 0 && at-l.lastStallLogAt < int64(time.Second):
		return
	default:
		l.lastStallLogAt = at
	}
	l.engine.options.Log.Log(context.Background(), level, "task blocked its event loop", "task", fmt.Sprintf("%T", r), "ran", elapsed, "stalls", n)
}

// poll fetches events from the poller and delivers them to the connections. It blocks if the loop
// has nothing else to do.
func (l *Loop) poll() {
	events, woken, err := l.poller.wait(l.preparePollerWait(), l.activity.isMostlyIdle())
	if err != nil {
		panic(fmt.Sprintf("reactor: %v", err)) // cannot fail while the poller's descriptor is valid
	}
	l.count.turns.Add(1)
	if woken {
		l.count.wakeups.Add(1)
	}
	for i := range events {
		e := &events[i]
		s := &l.slots[e.slot]
		if s.generation == e.generation && s.conn != nil {
			s.conn.markReady(e.ready)
		}
	}
}

// preparePollerWait returns the deadline for the poller's wait, or noWait if work is pending. If the loop
// may block, it is marked as asleep, so that a goroutine that posts work wakes the poller.
func (l *Loop) preparePollerWait() int64 {
	if len(l.queue)+len(l.yielded) > 0 {
		return noWait
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.asleep = len(l.posted) == 0 && !l.engine.ended.Load()
	if !l.asleep {
		return noWait
	}
	return l.timers.earliest()
}
