//go:build linux

package reactor

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// Special values for the deadline of a poller's wait. Any other value is a time in nanoseconds on
// the monotonic clock.
const (
	noLimit = 0 // wait indefinitely; 0 also means "none" for deadlines
	noWait  = -1
)

// alarm is a timerfd that ends a poller's wait at its deadline. The waits have no timeout of their
// own, because the kernel would start and cancel a timer for each wait, twice per query. The alarm
// stays set across waits, so it may fire for a deadline that no longer applies. That costs only one
// empty iteration of the loop.
type alarm struct {
	fd int   // each expiry is a separate event, so the timerfd is never read
	at int64 // the instant at which the alarm fires; 0 if not set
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

// armForDeadline arranges for the alarm to fire no later than the given deadline. It reports whether the
// caller may block: it may not if the deadline is noWait or has passed.
func (a *alarm) armForDeadline(until int64) (wait bool) {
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
		panic(fmt.Sprintf("reactor: timerfd_settime: %v", err)) // cannot fail on a valid timerfd
	}
	a.at = until
	return true
}

// markFired records that the alarm has fired and is no longer set.
func (a *alarm) markFired() { a.at = 0 }
