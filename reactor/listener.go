//go:build linux

package reactor

import (
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// Quiet moves the socket of ln out of the Go runtime's network poller: it duplicates the descriptor
// and closes ln. The runtime polls every listener of package net, and would otherwise wake a thread
// for each connection that a loop accepts.
func Quiet(ln net.Listener) (*QuietListener, error) {
	socket, ok := ln.(syscall.Conn)
	if !ok {
		return nil, fmt.Errorf("cannot take socket from %T: not a socket", ln)
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil, fmt.Errorf("take the socket: %w", err)
	}
	q := &QuietListener{addr: ln.Addr()}
	q.fd, err = dupSocket(raw)
	if err != nil {
		return nil, fmt.Errorf("take the socket: %w", err)
	}
	if u, ok := ln.(*net.UnixListener); ok {
		u.SetUnlinkOnClose(false)
	}
	_ = ln.Close()
	return q, nil
}

// QuietListener is a listening socket that the Go runtime does not poll. Only an Engine can accept
// on it; its Accept method always fails. It is safe for concurrent use.
type QuietListener struct {
	addr net.Addr

	mu     sync.Mutex
	fd     int  // -1 once closed
	unlink bool // Close removes the file of a Unix socket
}

func (q *QuietListener) Addr() net.Addr                        { return q.addr }
func (q *QuietListener) Accept() (net.Conn, error)             { return nil, errors.ErrUnsupported }
func (q *QuietListener) SyscallConn() (syscall.RawConn, error) { return q, nil }
func (q *QuietListener) Read(func(uintptr) bool) error         { return errors.ErrUnsupported }
func (q *QuietListener) Write(func(uintptr) bool) error        { return errors.ErrUnsupported }

func (q *QuietListener) Control(f func(uintptr)) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.fd < 0 {
		return net.ErrClosed
	}
	f(uintptr(q.fd))
	return nil
}

// SetUnlinkOnClose sets whether Close removes the file of a Unix socket. Unlike a net.UnixListener,
// a QuietListener keeps the file by default.
func (q *QuietListener) SetUnlinkOnClose(unlink bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.unlink = unlink
}

func (q *QuietListener) Close() error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.fd < 0 {
		return net.ErrClosed
	}
	if q.unlink {
		_ = os.Remove(q.addr.String())
	}
	err := unix.Close(q.fd)
	q.fd = -1
	return os.NewSyscallError("close", err)
}
