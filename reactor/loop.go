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
	maxResumesPerTurn = 512 // tasks run in one turn before the kernel is asked again
	maxPooledTasks    = 128 // idle coroutines a loop keeps
)

// Loop is one event loop: a goroutine, the connections attached to it, and the
// tasks it runs. Only Post may be called from anywhere; everything else must be
// called on the loop.
type Loop struct {
	engine *Engine
	poller poller

	slots     []slot   // attached connections by key.slot
	freeSlots []uint32 // slots without a connection

	queue    []runnable // what runs this turn, from head on
	head     int
	yielded  []*Task // tasks that gave way: they run after the kernel was asked again
	tasks    []*Task // every task that runs, is queued to go on, or is parked
	taskPool []*Task // coroutines that wait for a runner
	current  *Task   // the task that runs now
	timers   timerHeap
	buffers  [][]byte
	closing  bool

	mu      sync.Mutex
	posted  []postedWork // what other goroutines ask for
	asleep  bool         // the loop waits, or is about to wait, in the kernel
	stopped bool         // the loop has ended

	batch []postedWork // what was posted and is being done
	spare []postedWork // the emptied array, to be filled again

	// Work begun and work done here: posted functions and tasks.
	started, finished atomic.Uint64
	count             counters
	activity          activityTracker
	clock             int64 // instant at which the turn began, or its last task parked or ended
	batchSched        *batchScheduling
	residents         int   // of tasks, those that are none in flight
	expected          int   // connections from which an answer is due that no task waits for
	lastStallLogAt    int64 // instant of the last log line about a stall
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

// postedWork is a function to run, or a task of that generation to resume for why.
type postedWork struct {
	fn         func()
	task       *Task
	generation uint64
	why        Cause
}

func newLoop(e *Engine, k poller) *Loop { return &Loop{engine: e, poller: k} }

// Post makes fn run on the loop, outside any task: fn must not park. Functions
// posted by one goroutine run in their order. A panic in fn is logged and
// counted. It returns false, and fn never runs, if the loop has ended.
func (l *Loop) Post(fn func()) bool {
	l.started.Add(1)
	if l.enqueue(postedWork{fn: fn}) {
		return true
	}
	l.finished.Add(1)
	return false
}

// Call runs fn on the loop, as Post does, and waits until it has returned. It must not be called on a
// loop. A panic in fn is logged and counted, and then Call panics too: its caller would otherwise go
// on with a result that fn never produced. It returns false, and fn never runs, if the loop has ended.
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

// Start queues r to run as a task in this turn of the loop, on a pooled
// coroutine.
func (l *Loop) Start(r Runner) {
	if r == nil {
		panic("reactor: Start of no runner")
	}
	l.started.Add(1)
	l.count.tasks.Add(1)
	l.queue = append(l.queue, runnable{runner: r})
}

// run is the loop's goroutine. It keeps to one thread: the scheduler would move
// it from one to another every few waits, and its caches with it. The thread
// ends with the goroutine, as the tasks' coroutines are bound to its lock.
func (l *Loop) run() {
	runtime.LockOSThread()
	loopsRunning.Add(1)
	defer loopsRunning.Add(-1)
	l.batchSched = newBatchScheduling()
	defer l.batchSched.close()
	l.poller.start()
	l.runTurns()
}

// runTurns is the loop: it does what was asked, resumes whom something has come
// for, and asks the kernel for more.
func (l *Loop) runTurns() {
	ended := false
	defer func() {
		if !ended {
			// A task called runtime.Goexit, which ends the goroutine that
			// resumed it too, but not before its deferred calls have
			// returned. The loop goes on in this one, on its thread.
			if t := l.current; t != nil {
				l.current = nil
				l.finishTask(t)
			}
			l.runTurns()
		}
	}()
	for {
		l.clock = now()
		l.activity.recordTurn(l.clock)
		l.runPosted()
		l.expireTimers()
		l.resumeQueued()
		if l.tryStop() {
			break
		}
		l.reschedule()
		l.poll()
	}
	_, _, _ = l.poller.wait(noWait, false) // what was put off to the next wait
	for _, t := range l.taskPool {
		t.stop()
	}
	l.count.pooled.Store(0)
	ended = true
	l.engine.running.Done()
}

// Clock tells when the turn began or its last task parked, as the time since some moment before.
// Unlike a look at the clock that costs nothing, and it does not move while a task runs.
func (l *Loop) Clock() time.Duration { return time.Duration(l.clock) }

// Now is Clock as a time.
func (l *Loop) Now() time.Time { return epoch.Add(l.Clock()) }

// Since tells how long ago it was what Clock told.
func (l *Loop) Since(clock time.Duration) time.Duration { return time.Duration(now()) - clock }

// reschedule passes through the Go scheduler if it is time (scheduler.go), and sees whether the loop
// is to be courteous.
func (l *Loop) reschedule() {
	if !l.activity.claimYield(l.clock) {
		return
	}
	l.count.batchScheduled.Store(l.batchSched.update(len(l.tasks) - l.residents + l.expected))
	if !l.activity.isIdle() {
		yieldToScheduler()
	}
}

// tryStop reports whether the loop may end, and if so closes its door.
func (l *Loop) tryStop() bool {
	if !l.closing {
		return false
	}
	if l.engine.isQuiescent() {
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

// beginShutdown begins the end of the loop.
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

// runPosted does what other goroutines have asked for.
func (l *Loop) runPosted() {
	l.mu.Lock()
	l.asleep = false
	if len(l.batch) == 0 { // always, but after a Goexit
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
			l.callPosted(p.fn)
		} else if p.task.generation == p.generation {
			p.task.wake(p.why)
		}
	}
	if cap(array) <= 4096 { // a storm's array is not kept
		l.spare = array
	}
	l.clock = now()
}

// callPosted runs a posted function.
func (l *Loop) callPosted(fn func()) {
	defer l.finished.Add(1)
	defer func() {
		if v := recover(); v != nil {
			l.count.panics.Add(1)
			l.engine.options.Log.Error("panic on the event loop", "panic", v, "stack", panics.Record(v))
		}
	}()
	fn()
}

// expireTimers resumes the tasks whose deadline has come.
func (l *Loop) expireTimers() {
	for len(l.timers) > 0 && l.timers[0].at <= l.clock {
		t := l.timers[0].task
		l.timers.remove(t)
		l.unpark(t, Deadline)
	}
}

// resumeQueued runs what is queued and what that queues in turn, up to a
// limit, and watches the clock for tasks that do not park.
func (l *Loop) resumeQueued() {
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
			l.recordStall(runner, ran, l.clock)
		}
	}
	left := copy(l.queue, l.queue[l.head:])
	clear(l.queue[left:])
	l.queue, l.head = l.queue[:left], 0
	l.count.runnable.Store(int64(left + len(l.yielded)))
}

// resumeTask runs a task until it parks or ends.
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

// unpark queues a parked task to be resumed if why is among what it waits for.
// This is the only way a parked task comes back, and it clears what the task
// waits for: a second cause finds it not parked.
func (l *Loop) unpark(t *Task, why Cause) {
	if t.waitingFor&why == 0 {
		return
	}
	t.waitingFor = 0
	t.resumeCause = why
	l.timers.remove(t)
	l.queue = append(l.queue, runnable{task: t})
}

// acquireTask makes a task that runs r.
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

// finishTask takes a task that has ended off the books.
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

// recycleTask pools the coroutine of a task that has ended, or ends it too.
func (l *Loop) recycleTask(t *Task) {
	if len(l.taskPool) == maxPooledTasks {
		t.stop()
		return
	}
	l.taskPool = append(l.taskPool, t)
	l.count.pooled.Add(1)
}

// recordStall counts a task that kept the loop too long, and logs it, once a second at
// most. That a loop is late now and then is for those who look for the cause: on a
// busy machine it is the want of a processor. When it was gone for a hundred times as
// long, its clients have noticed, and their operator should read why.
func (l *Loop) recordStall(r Runner, ran time.Duration, at int64) {
	n := l.count.stalls.Add(1)
	level := slog.LevelDebug
	switch {
	case ran >= 100*l.engine.options.Stall:
		level = slog.LevelWarn
	case l.lastStallLogAt != 0 && at-l.lastStallLogAt < int64(time.Second):
		return
	default:
		l.lastStallLogAt = at
	}
	l.engine.options.Log.Log(context.Background(), level, "task kept its event loop", "task", fmt.Sprintf("%T", r), "ran", ran, "stalls", n)
}

// poll asks the kernel what has become ready, and waits if there is nothing
// else to do.
func (l *Loop) poll() {
	events, woken, err := l.poller.wait(l.prepareWait(), l.activity.isIdle())
	if err != nil {
		panic(fmt.Sprintf("reactor: %v", err)) // the descriptor is ours: a broken invariant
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

// prepareWait is until when the kernel may wait: not at all if something was asked
// for meanwhile. From here until drain, post wakes the kernel.
func (l *Loop) prepareWait() int64 {
	if len(l.queue)+len(l.yielded) > 0 {
		return noWait
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.asleep = len(l.posted) == 0 && !l.engine.ended.Load(); !l.asleep {
		return noWait
	}
	return l.timers.earliest()
}
