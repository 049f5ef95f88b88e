//go:build linux

package reactor

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// What a wait may last until, beside an instant.
const (
	noLimit = 0 // as for deadlines
	noWait  = -1
)

// alarm ends waits, which have no timeouts of their own: for those the kernel would start a timer
// and stop it again, twice for each query. The alarm stays set from wait to wait. So it may ring for
// a deadline that is gone, which costs an idle turn.
type alarm struct {
	fd int   // a timerfd. Each ring is an event of its own; the count need never be read
	at int64 // the instant that it is set to; 0: it is not
}

func (a *alarm) open() (err error) {
	a.fd, err = unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	return os.NewSyscallError("timerfd_create", err)
}

func (a *alarm) close() {
	if a.fd >= 0 {
		unix.Close(a.fd)
	}
}

// set has it ring at until, or earlier, and reports whether there is time to wait before that.
func (a *alarm) set(until int64) (wait bool) {
	switch {
	case until == noWait:
		return false
	case until == noLimit, a.at != 0 && a.at <= until:
		return true
	}
	remaining := until - now()
	if remaining <= 0 {
		return false
	}
	if err := unix.TimerfdSettime(a.fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(remaining)}, nil); err != nil {
		panic(fmt.Sprintf("reactor: timerfd_settime: %v", err)) // the descriptor is ours: a broken invariant
	}
	a.at = until
	return true
}

// markFired takes note of its event.
func (a *alarm) markFired() { a.at = 0 }
