package session_test

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// unreadBytes returns the number of unread bytes in a socket's receive buffer.
func unreadBytes(raw syscall.RawConn) (n int) {
	_ = raw.Control(func(fd uintptr) { n, _ = unix.IoctlGetInt(int(fd), unix.TIOCINQ) })
	return n
}
