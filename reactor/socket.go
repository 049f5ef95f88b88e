//go:build linux

package reactor

import (
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxTransfer limits the bytes of one read or write. These calls do not notify the Go scheduler, so
// a garbage collection that must stop this thread has to wait for them.
const maxTransfer = 256 << 10

// recvSocket reads from fd without blocking.
//
// recvSocket and sendSocket use recvfrom and sendto, which take a slightly shorter path in the
// kernel than read and write, and report a broken pipe without a signal. System calls on a query's
// path use package syscall, because x/sys adds two jumps.

func recvSocket(fd int, p []byte) (int, unix.Errno) {
	p = p[:min(len(p), maxTransfer)]
	for {
		n, _, errno := syscall.RawSyscall6(unix.SYS_RECVFROM, uintptr(fd),
			uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)), unix.MSG_DONTWAIT, 0, 0)
		if errno != unix.EINTR {
			return bytesTransferred(n, errno), errno
		}
	}
}

// sendSocket writes to fd without blocking, and returns the number of bytes written.
func sendSocket(fd int, p []byte) (int, unix.Errno) {
	p = p[:min(len(p), maxTransfer)]
	for {
		n, _, errno := syscall.RawSyscall6(unix.SYS_SENDTO, uintptr(fd),
			uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)), unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL, 0, 0)
		if errno != unix.EINTR {
			return bytesTransferred(n, errno), errno
		}
	}
}

func bytesTransferred(n uintptr, errno unix.Errno) int {
	if errno != 0 {
		return 0
	}
	return int(n)
}

// hasUnreadBytes reports whether the socket's receive queue holds data.
func hasUnreadBytes(fd int) bool {
	n, err := unix.IoctlGetInt(fd, unix.TIOCINQ)
	return err == nil && n > 0
}

// shutdownWrite shuts down the sending side of the socket.
func shutdownWrite(fd int) error {
	return os.NewSyscallError("shutdown", unix.Shutdown(fd, unix.SHUT_WR))
}

// setLingerTimeout limits how long a socket that stays open only to send its remaining data waits
// for a peer that does not read.
func setLingerTimeout(fd int) {
	const milliseconds = 60_000
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, milliseconds) // fails harmlessly on a Unix socket
}

// signalEventfd adds one to an eventfd, which wakes the loop that polls it.
func signalEventfd(eventfd int) {
	one := [8]byte{1}
	for {
		_, err := unix.Write(eventfd, one[:])
		if err != unix.EINTR {
			return // ignore EAGAIN: the counter fills only after 2^64 wake-ups
		}
	}
}
