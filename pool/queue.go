package pool

import (
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// waiter is a session in the queue. The code that dequeues it sets conn or err under the group's
// lock, and then wakes it through a copy of waker, because the waiter may be recycled once the lock
// is released.
type waiter struct {
	prev, next *waiter

	loop    *reactor.Loop
	waker   reactor.Waker
	since   time.Time
	conn    *backend.Conn
	err     error
	request Request
}

// waitQueue is a doubly linked list of waiters, oldest first, guarded by the group's lock. Waiters
// are recycled to avoid allocations, since every statement passes through the queue when clients
// outnumber connections.
type waitQueue struct {
	first, last *waiter
	length      int

	free []*waiter
}

// maxFreeWaiters is how many unused waiters a queue keeps for reuse.
const maxFreeWaiters = 64

// push appends a zeroed waiter to the queue and returns it.
func (l *waitQueue) push() (w *waiter) {
	if last := len(l.free) - 1; last >= 0 {
		w, l.free = l.free[last], l.free[:last]
	} else {
		w = new(waiter)
	}
	w.prev = l.last
	if l.last == nil {
		l.first = w
	} else {
		l.last.next = w
	}
	l.last = w
	l.length++
	return w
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
