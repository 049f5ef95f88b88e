package pool

import (
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// waiter is a session in line. Whoever takes it out of the line, under the lock, sets conn or err
// and then wakes it, by a copy of waker: by then the waiter may be another session.
type waiter struct {
	before, behind *waiter

	loop    *reactor.Loop
	waker   reactor.Waker
	since   time.Time
	conn    *backend.Conn
	err     error
	request Request
}

// line is those who wait, longest first. Where there are more clients than connections every
// statement stands in it, so that takes no memory.
type line struct {
	first, last *waiter
	length      int

	spare []*waiter
}

// spareWaiters is how many a line keeps.
const spareWaiters = 64

// join puts an empty waiter at the end.
func (l *line) join() (w *waiter) {
	if last := len(l.spare) - 1; last >= 0 {
		w, l.spare = l.spare[last], l.spare[:last]
	} else {
		w = new(waiter)
	}
	if w.before = l.last; l.last == nil {
		l.first = w
	} else {
		l.last.behind = w
	}
	l.last = w
	l.length++
	return w
}

// leave takes w out. It still tells who stood behind it.
func (l *line) leave(w *waiter) {
	if w.before == nil {
		l.first = w.behind
	} else {
		w.before.behind = w.behind
	}
	if w.behind == nil {
		l.last = w.before
	} else {
		w.behind.before = w.before
	}
	l.length--
}

// reuse takes back a waiter that has left, when its session has seen why.
func (l *line) reuse(w *waiter) {
	if len(l.spare) < spareWaiters {
		*w = waiter{}
		l.spare = append(l.spare, w)
	}
}
