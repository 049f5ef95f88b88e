package pool

import (
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// waiter is a session that waits for a connection. The code that dequeues a waiter sets its conn or
// err field under the group's lock. It then wakes the session through a copy of the waker field,
// because the waiter may be recycled once the lock is released.
type waiter struct {
	prev, next *waiter

	loop    *reactor.Loop
	waker   reactor.Waker
	since   time.Time
	conn    *backend.Conn
	err     error
	request Request

	granted     bool // the waiter has been granted its permit to run a read on the leader
	mayUseSpare bool // the waiter may use the one extra connection allowed beyond the group's limit
}

// waitQueue is a doubly linked list of waiters, oldest first, guarded by its owner's lock. Waiters
// are recycled to avoid allocations, since every statement passes through the queue when clients
// outnumber connections.
type waitQueue struct {
	first, last *waiter
	length      int

	free []*waiter
}

// maxFreeWaiters is how many unused waiters a queue keeps for reuse.
const maxFreeWaiters = 64

// add puts task t into the queue and returns its waiter. The queue is ordered by the time at which
// waiting began, so a request that has already waited elsewhere (Request.QueuedAt) may be placed
// ahead of others.
func (l *waitQueue) add(t *reactor.Task, r *Request) (w *waiter) {
	if last := len(l.free) - 1; last >= 0 {
		w, l.free = l.free[last], l.free[:last]
	} else {
		w = new(waiter)
	}
	w.loop, w.waker, w.request, w.since, w.mayUseSpare = t.Loop(), t.Waker(), *r, r.QueuedAt, r.Brief
	if w.since.IsZero() {
		w.since = time.Now()
	}
	w.prev = l.last
	for w.prev != nil && w.prev.since.After(w.since) {
		w.prev, w.next = w.prev.prev, w.prev
	}
	if w.prev == nil {
		l.first = w
	} else {
		w.prev.next = w
	}
	if w.next == nil {
		l.last = w
	} else {
		w.next.prev = w
	}
	l.length++
	return w
}

// oldestWait returns how long the first waiter has been waiting, or 0 if the queue is empty.
func (l *waitQueue) oldestWait() time.Duration {
	if l.first == nil {
		return 0
	}
	return time.Since(l.first.since)
}

// remove unlinks w from the queue. w.next stays valid, so that an iteration can continue.
func (l *waitQueue) remove(w *waiter) {
	if w.prev == nil {
		l.first = w.next
	} else {
		w.prev.next = w.next
	}
	if w.next == nil {
		l.last = w.prev
	} else {
		w.next.prev = w.prev
	}
	l.length--
}

// recycle keeps a removed waiter for reuse. Call it only after the session has read the waiter's
// result.
func (l *waitQueue) recycle(w *waiter) {
	if len(l.free) < maxFreeWaiters {
		*w = waiter{}
		l.free = append(l.free, w)
	}
}
