//go:build linux

package reactor

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Keepalive holds the TCP options that detect a peer that has vanished without closing the
// connection (tcp(7)). A zero duration or count leaves the socket's current value in place.
type Keepalive struct {
	On       bool          // send keepalive probes on an idle connection
	Idle     time.Duration // idle time before the first probe
	Interval time.Duration // time between probes
	Count    int           // unanswered probes after which the connection is dropped

	// UserTimeout drops a connection whose data has stayed unacknowledged, or unsent because the
	// peer's window is full, for this long. It takes precedence over Count.
	UserTimeout time.Duration
}

// apply sets the TCP keepalive options on fd.
func (k Keepalive) apply(fd int) error {
	on := 0
	if k.On {
		on = 1
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE, on); err != nil {
		return os.NewSyscallError("setsockopt", err)
	}
	seconds := func(d time.Duration) int { return int((d + time.Second - 1) / time.Second) }
	for _, option := range [...]struct{ name, value int }{
		{unix.TCP_KEEPIDLE, seconds(k.Idle)},
		{unix.TCP_KEEPINTVL, seconds(k.Interval)},
		{unix.TCP_KEEPCNT, k.Count},
		{unix.TCP_USER_TIMEOUT, int(k.UserTimeout.Milliseconds())},
	} {
		if option.value == 0 || !k.On && option.name != unix.TCP_USER_TIMEOUT {
			continue
		}
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, option.name, option.value); err != nil {
			return os.NewSyscallError("setsockopt", err)
		}
	}
	return nil
}
