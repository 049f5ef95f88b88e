package pool

import (
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// waiter is a session in line. Whoever takes it out of the line, under the lock, sets conn or err
// and then wakes it, by a copy of waker: by then the waiter may be another session.
type waiter struct {
	prev, next *waiter

	loop    *reactor.Loop
	waker   reactor.Waker
	since   time.Time
	conn    *backend.Conn
	err     error
	request Request
}

// waitQueue is those who wait, longest first. Where there are more clients than connections every
// statement stands in it, so that takes no memory.
type waitQueue struct {
	first, last *waiter
	length      int

	free []*waiter
}

// maxFreeWaiters is how many a line keeps.
const maxFreeWaiters = 64

// push puts an empty waiter at the end.
func (l *waitQueue) push() (w *waiter) {
	if last := len(l.free) - 1; last >= 0 {
		w, l.free = l.free[last], l.free[:last]
	} else {
		w = new(waiter)
	}
	if w.prev = l.last; l.last == nil {
		l.first = w
	} else {
		l.last.next = w
	}
	l.last = w
	l.length++
	return w
}

// remove takes w out. It still tells who stood behind it.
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

// recycle takes back a waiter that has left, when its session has seen why.
func (l *waitQueue) recycle(w *waiter) {
	if len(l.free) < maxFreeWaiters {
		*w = waiter{}
		l.free = append(l.free, w)
	}
}
