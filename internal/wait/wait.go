// Package wait is the only way in which a session's task waits, other than for a pooled connection or in a read or write.
// Every deadline is a topology.Instant.
package wait

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clock"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Forever is the deadline of a wait that has none.
const Forever topology.Instant = 0

// Longest is the longest wait that has a deadline. The sum of an instant and a longer duration could overflow.
const Longest = 100 * 365 * 24 * time.Hour

// After returns the deadline that is d from now.
func After(d time.Duration) topology.Instant {
	return max(1, topology.Now()+topology.Instant(min(d, Longest)))
}

// At returns t as a deadline.
func At(t time.Time) topology.Instant { return max(1, topology.Instant(t.Sub(clock.Origin))) }

// HasPassed reports whether a deadline other than Forever has been reached.
func HasPassed(deadline topology.Instant) bool { return topology.Now() >= deadline }

// Waiter parks one task. It is used only on the event loop of that task.
type Waiter struct {
	Task      *reactor.Task // nil while no task is running
	Cluster   *Cluster
	Cancelled bool // set by a cancel request, which also wakes the task
}

// Waker returns the Waker of the task, or one that does nothing if no task is running.
func (w *Waiter) Waker() reactor.Waker {
	if w.Task == nil {
		return reactor.Waker{}
	}
	return w.Task.Waker()
}

// Wake makes the task, if there is one, check again what it waits for.
func (w *Waiter) Wake() { w.Waker().Wake() }

// Yield lets the loop's other sessions run, if the caller is a task.
func (w *Waiter) Yield() {
	if w.Task != nil {
		w.Task.Yield()
	}
}

// Park waits once: for a wake-up, a socket, the deadline or the end of the event loop. It returns the causes.
func (w *Waiter) Park(deadline topology.Instant, on ...reactor.Interest) reactor.Cause {
	if deadline == Forever {
		return w.Task.Wait(time.Time{}, on...)
	}
	return w.Task.Wait(clock.Origin.Add(time.Duration(deadline)), on...)
}

// Sleep waits for d, whatever wakes the task. It returns false if the event loop ends first.
func (w *Waiter) Sleep(d time.Duration) bool { return w.Task.Sleep(d)&reactor.Closed == 0 }

// Until calls done after each wake-up until it returns true. It returns false if the deadline passes or the event loop ends
// first. A cancel request does not end the wait, unless done says so.
func (w *Waiter) Until(deadline topology.Instant, done func() bool) bool {
	for !done() {
		if w.Park(deadline)&(reactor.Deadline|reactor.Closed) != 0 {
			return false
		}
	}
	return true
}

// ForCall calls start, and waits until any goroutine has called the function that start gets. It returns false if the event
// loop ends first.
func (w *Waiter) ForCall(start func(done func())) bool {
	var called atomic.Bool
	waker := w.Waker()
	start(func() {
		called.Store(true)
		waker.Wake()
	})
	return w.Until(Forever, called.Load)
}

// ForGoroutine is like ForCall, for a function that runs in a new goroutine of the group.
func (w *Waiter) ForGoroutine(group *sync.WaitGroup, f func()) bool {
	return w.ForCall(func(done func()) {
		group.Go(func() {
			f()
			done()
		})
	})
}
