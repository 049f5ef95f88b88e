//go:build linux

package reactor

import (
	"errors"
	"iter"
	"runtime/debug"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/panics"
)

// opBudget is how many reads, writes and non-parking waits a task may perform before it yields to
// the other tasks of its loop.
const opBudget = 64

// Runner is the code that a task runs. If Run panics and the runner also has a method Panicked(v
// any), that method is called with the panic value, on the loop and in the same task.
type Runner interface{ Run(*Task) }

// Prompt is a Runner with a fast path that needs no task. Whenever the runner is started, the loop
// first calls Try outside any task, so Try must not park. If Try returns false, Run follows
// immediately. A panic in Try is handled like a panic in Run.
type Prompt interface {
	Runner
	Try() (done bool)
}

// Cause is a bit set of the reasons why a task was resumed.
type Cause uint8

// The reasons for resuming a task.
const (
	Ready    Cause = 1 << iota // a connection is ready, or was closed
	Woken                      // Waker.Wake was called
	Deadline                   // the deadline has passed
	Closed                     // the engine is closing

	proceed // internal: the task may continue after Task.Yield or Task.Offload
)

func (c Cause) String() string {
	s := ""
	for i, name := range [...]string{"ready", "woken", "deadline", "closed"} {
		if c&(1<<i) != 0 {
			s += "+" + name
		}
	}
	if s == "" {
		return "none"
	}
	return s[1:]
}

// Task is one run of a Runner, on a coroutine of its loop. It is valid until Run returns. Only the
// task itself may call its methods.
type Task struct {
	loop   *Loop
	runner Runner
	// generation is incremented each time this reusable coroutine finishes a task. It lets the loop
	// ignore a wake-up that was meant for an earlier task.
	generation uint64

	waitingFor  Cause // causes that may resume the task; 0 while it runs or is queued
	resumeCause Cause // the cause that last resumed the task
	woken       bool  // a wake-up has arrived that Task.Wait has not reported yet
	opsUsed     int   // reads, writes and waits since the task was last resumed; it yields after opBudget
	timerPos    int   // 1 + the task's index in loop.timers; 0 if it has no timer
	index       int   // the task's index in loop.tasks

	resident bool

	next  func() (struct{}, bool) // runs the coroutine until it yields
	stop  func()                  // ends the idle coroutine
	yield func(struct{}) bool     // suspends the coroutine and returns control to the event loop
}

func newTask(l *Loop) *Task {
	t := &Task{loop: l}
	t.next, t.stop = iter.Pull(t.runCoroutine)
	return t
}

// runCoroutine is the body of the coroutine. It runs one runner after another until it is stopped.
func (t *Task) runCoroutine(yield func(struct{}) bool) {
	t.yield = yield
	for {
		t.runAndRecover()
		t.runner = nil
		if !yield(struct{}{}) {
			return
		}
	}
}

// errGoexit is reported as the panic value when a task ends by calling runtime.Goexit, as
// testing.T.FailNow does.
var errGoexit = errors.New("reactor: the task called runtime.Goexit")

// runAndRecover calls the runner's Run method and recovers from a panic in it.
func (t *Task) runAndRecover() {
	returned := false
	defer func() {
		if returned {
			return
		}
		v := recover()
		if v == nil {
			v = errGoexit
		}
		t.loop.handlePanic(t.runner, v)
	}()
	t.runner.Run(t)
	returned = true
}

// tryWithoutTask runs the runner's fast path, p.Try, without starting a task, and reports whether
// the runner has finished. A panic also finishes the runner.
func (l *Loop) tryWithoutTask(p Prompt) (done bool) {
	defer func() {
		if v := recover(); v != nil {
			l.handlePanic(p, v)
			done = true
		}
	}()
	return p.Try()
}

// handlePanic logs the panic that ended a runner, and calls the runner's Panicked method if it has
// one.
func (l *Loop) handlePanic(r Runner, v any) {
	l.logPanic(v)
	if r, ok := r.(interface{ Panicked(v any) }); ok {
		defer func() {
			if v := recover(); v != nil {
				l.logPanic(v)
			}
		}()
		r.Panicked(v)
	}
}

// logPanic logs and counts a panic. It must be called from a deferred function, so that the stack
// trace shows where the panic happened.
func (l *Loop) logPanic(v any) {
	l.count.panics.Add(1)
	l.engine.options.Log.Error("panic in a task", "panic", v, "stack", panics.Record(v))
}

// Resident marks the task as a background task that lives as long as its loop. The loop does not
// count it among the tasks in flight.
func (t *Task) Resident() {
	if !t.resident {
		t.resident = true
		t.loop.residents++
		t.loop.count.tasks.Add(-1)
	}
}

// Loop returns the task's loop.
func (t *Task) Loop() *Loop { return t.loop }

// park suspends the task until one of the given causes occurs, and returns that cause. The argument
// at is the deadline, or 0 for none.
func (t *Task) park(causes Cause, at int64) Cause {
	if t.loop.current != t {
		panic("reactor: a task was asked to park while another runs")
	}
	if at != 0 {
		t.loop.timers.add(t, at)
	}
	t.waitingFor = causes
	t.yield(struct{}{})
	return t.resumeCause
}

// Interest names a connection, and the direction in which a task waits for it to become ready.
type Interest struct {
	Conn  *Conn
	Write bool // wait until writable; if false, until readable
}

// Wait parks the task until one of the interests is ready, the task is woken, the deadline passes
// or the engine closes, and returns the causes. A zero deadline means none. If a cause already
// applies, Wait returns at once. Each wake-up is reported once. Ready means only that a read or
// write is worth trying. Two tasks must not wait for the same direction of a connection.
func (t *Task) Wait(deadline time.Time, on ...Interest) Cause {
	why := t.pendingWakeReasons(on)
	if why != 0 {
		t.opsUsed++
		t.maybeYield()
		return why
	}
	for _, i := range on {
		i.Conn.setWaiter(t, i.Write)
	}
	why = t.park(Ready|Woken|Deadline|Closed, toMonotonicNanos(deadline))
	for _, i := range on {
		i.Conn.setWaiter(nil, i.Write)
	}
	return why | t.pendingWakeReasons(on)
}

// pendingWakeReasons returns the reasons for which the task need not wait: a ready connection, a
// wake-up or a closing engine. It consumes a pending wake-up.
func (t *Task) pendingWakeReasons(on []Interest) Cause {
	var why Cause
	for _, i := range on {
		if i.Conn.isReady(i.Write) {
			why |= Ready
		}
	}
	if t.woken {
		t.woken = false
		why |= Woken
	}
	if t.loop.closing {
		why |= Closed
	}
	return why
}

// Yield suspends the task until the other queued tasks have run and the loop has polled for events.
func (t *Task) Yield() {
	t.loop.yielded = append(t.loop.yielded, t)
	t.park(proceed, 0)
}

// maybeYield yields if the task has done opBudget I/O operations since it was last resumed. It
// always yields while the engine is closing: waits then return immediately, and a task that keeps
// retrying must not stop the others from ending.
func (t *Task) maybeYield() {
	if t.opsUsed >= opBudget || t.loop.closing {
		t.Yield()
	}
}

// Sleep parks the task for d and returns Deadline, or returns Closed early if the engine is
// closing. A wake-up does not end the sleep; the next Wait reports it.
func (t *Task) Sleep(d time.Duration) Cause {
	if t.loop.closing {
		t.maybeYield()
		return Closed
	}
	return t.park(Deadline|Closed, now()+int64(max(d, 0)))
}

// Offload runs fn on a new goroutine and parks the task until fn returns. Nothing interrupts the
// wait, not even closing the engine, so fn must end by itself. A panic in fn is logged with its
// stack and raised again in the task.
func (t *Task) Offload(fn func()) {
	e := t.loop.engine
	var failure any
	done := postedWork{task: t, generation: t.generation, why: proceed}
	// The goroutine ends when fn returns. Engine.Close waits for it.
	e.offloads.Go(func() {
		defer t.loop.enqueue(done)
		defer func() {
			if failure = recover(); failure != nil {
				e.options.Log.Error("panic in an offloaded function", "panic", failure, "stack", string(debug.Stack()))
			}
		}()
		fn()
	})
	t.park(proceed, 0)
	if failure != nil {
		panic(failure)
	}
}

// Waker returns a handle that wakes this task while it is parked in Task.Wait. Any code on the
// task's loop may call this method.
func (t *Task) Waker() Waker { return Waker{t, t.generation} }

// Waker wakes one task. The zero Waker does nothing. A Waker may be copied, compared, and kept
// after its task has ended.
type Waker struct {
	task       *Task
	generation uint64
}

// Wake ends the task's current or next call of Task.Wait, which returns the cause Woken. It does
// nothing if the task has ended. Any goroutine may call it, and it never blocks.
func (w Waker) Wake() {
	if w.task != nil {
		w.task.loop.enqueue(postedWork{task: w.task, generation: w.generation, why: Woken})
	}
}

// WakeOn wakes the task, for a caller that runs on loop l. If the task belongs to l, it resumes in
// the current iteration of the loop, without another poll.
func (w Waker) WakeOn(l *Loop) {
	switch {
	case w.task == nil:
	case w.task.loop != l:
		w.Wake()
	case w.task.generation == w.generation:
		w.task.wake(Woken)
	}
}

// wake delivers a wake-up to the task. It must be called on the task's loop.
func (t *Task) wake(why Cause) {
	if why == Woken {
		t.woken = true
	}
	t.loop.unpark(t, why)
}
