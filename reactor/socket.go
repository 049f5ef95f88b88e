//go:build linux

package reactor

import (
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxTransfer bounds one read or write in bytes. They are made without telling
// the Go scheduler, so a garbage collection that must stop this thread waits
// for them.
const maxTransfer = 256 << 10

// receive and send go by recvfrom and sendto: a little shorter in the kernel than
// read and write, and a broken pipe is an error without a signal. Calls on the way of a query
// are those of package syscall: x/sys reaches them by two more jumps.

func recvSocket(fd int, p []byte) (int, unix.Errno) {
	p = p[:min(len(p), maxTransfer)]
	for {
		n, _, errno := syscall.RawSyscall6(unix.SYS_RECVFROM, uintptr(fd),
			uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)), unix.MSG_DONTWAIT, 0, 0)
		if errno != unix.EINTR {
			return byteCount(n, errno), errno
		}
	}
}

func sendSocket(fd int, p []byte) (int, unix.Errno) {
	p = p[:min(len(p), maxTransfer)]
	for {
		n, _, errno := syscall.RawSyscall6(unix.SYS_SENDTO, uintptr(fd),
			uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)), unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL, 0, 0)
		if errno != unix.EINTR {
			return byteCount(n, errno), errno
		}
	}
}

func byteCount(n uintptr, errno unix.Errno) int {
	if errno != 0 {
		return 0
	}
	return int(n)
}

// hasUnreadBytes reports whether the socket holds something to read.
func hasUnreadBytes(fd int) bool {
	n, err := unix.IoctlGetInt(fd, unix.TIOCINQ)
	return err == nil && n > 0
}

// shutdownWrite ends the outgoing direction.
func shutdownWrite(fd int) error {
	return os.NewSyscallError("shutdown", unix.Shutdown(fd, unix.SHUT_WR))
}

// setLingerTimeout bounds how long a socket that is open only for the rest of what was written waits for a
// peer that does not read.
func setLingerTimeout(fd int) {
	const milliseconds = 60_000
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, milliseconds) // a Unix socket has no such thing
}

// signalEventfd adds one to an eventfd.
func signalEventfd(eventfd int) {
	one := [8]byte{1}
	for {
		_, err := unix.Write(eventfd, one[:])
		if err != unix.EINTR {
			return // EAGAIN: the count is full, after 2^64 wake-ups
		}
	}
}
