package scripted

import (
	"context"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// network implements virtualnet.Network with Unix sockets. Unlike TCP, they deliver data and
// hang-ups before the system call returns, so nothing is in flight when the clock advances.
type network struct {
	dial func(ctx context.Context, address string) (net.Conn, error)

	mu      sync.Mutex
	waiters map[chan struct{}]unix.PollFd
	arrived map[uint64]time.Time // when data last arrived, by the socket's inode
}

func (n *network) Dial(ctx context.Context, address string) (net.Conn, error) {
	return n.dial(ctx, address)
}

func (n *network) AwaitInput(fd int, deadline time.Time) { n.await(fd, unix.POLLIN, deadline, nil) }

// await blocks until fd has one of the events, the deadline passes, or interrupt is closed.
func (n *network) await(fd int, events int16, deadline time.Time, interrupt <-chan struct{}) {
	ready := make(chan struct{})
	n.mu.Lock()
	n.waiters[ready] = unix.PollFd{Fd: int32(fd), Events: events}
	n.mu.Unlock()
	n.Notify()
	var expired <-chan time.Time
	if !deadline.IsZero() {
		expired = time.After(time.Until(deadline))
	}
	select {
	case <-ready:
	case <-expired:
	case <-interrupt:
	}
	n.mu.Lock()
	delete(n.waiters, ready)
	n.mu.Unlock()
}

// Notify wakes the waiters whose descriptors are ready.
func (n *network) Notify() {
	n.mu.Lock()
	defer n.mu.Unlock()
	channels, fds := make([]chan struct{}, 0, len(n.waiters)), make([]unix.PollFd, 0, len(n.waiters))
	for ready, fd := range n.waiters {
		channels, fds = append(channels, ready), append(fds, fd)
	}
	for err := error(unix.EINTR); err == unix.EINTR; {
		_, err = unix.Poll(fds, 0)
	}
	for i, ready := range channels {
		if fds[i].Revents != 0 {
			delete(n.waiters, ready)
			close(ready)
		}
	}
}

func (n *network) Quiet(fd int) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if at, ok := n.arrived[inode(fd)]; ok {
		return time.Since(at)
	}
	return 0
}

// inode identifies a socket, whose descriptor changes when it moves to an event loop.
func inode(fd int) uint64 {
	var stat unix.Stat_t
	_ = unix.Fstat(fd, &stat)
	return stat.Ino
}

// pair returns the two ends of a new connection to address.
func (n *network) pair(address string) (client, server *conn, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, err
	}
	client, server = n.newConn(fds[0], address), n.newConn(fds[1], "")
	client.peer, server.peer = inode(fds[1]), inode(fds[0])
	return client, server, nil
}

// connect connects to a listening Unix socket.
func (n *network) connect(address string) (*conn, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.Connect(fd, &unix.SockaddrUnix{Name: address}); err != nil {
		_ = unix.Close(fd)
		return nil, err
	}
	n.Notify()
	return n.newConn(fd, address), nil
}

// conn is a net.Conn that waits on the virtual clock. It has one deadline for reads and writes.
type conn struct {
	network *network
	file    *os.File
	remote  string
	peer    uint64 // inode of the other end

	mu       sync.Mutex
	deadline time.Time
	changed  chan struct{} // closed and replaced when a waiting read or write must look again
}

func (n *network) newConn(fd int, remote string) *conn {
	return &conn{network: n, file: os.NewFile(uintptr(fd), remote), remote: remote, changed: make(chan struct{})}
}

// retry repeats a system call until it does not return EAGAIN.
func (c *conn) retry(events int16, call func(fd int) error) error {
	defer c.network.Notify()
	for {
		c.mu.Lock()
		fd, deadline, changed := int(c.file.Fd()), c.deadline, c.changed
		var err error
		switch {
		case fd < 0:
			err = net.ErrClosed
		case !deadline.IsZero() && !time.Now().Before(deadline):
			err = os.ErrDeadlineExceeded
		default:
			err = call(fd)
		}
		c.mu.Unlock()
		if err != unix.EAGAIN {
			return err
		}
		c.network.await(fd, events, deadline, changed)
	}
}

func (c *conn) Read(p []byte) (n int, err error) {
	err = c.retry(unix.POLLIN, func(fd int) (err error) {
		n, _, err = unix.Recvfrom(fd, p, unix.MSG_DONTWAIT)
		return err
	})
	if n == 0 && err == nil {
		err = io.EOF
	}
	return max(n, 0), err
}

func (c *conn) Write(p []byte) (written int, err error) {
	for written < len(p) && err == nil {
		err = c.retry(unix.POLLOUT, func(fd int) error {
			c.network.mu.Lock()
			defer c.network.mu.Unlock()
			n, err := unix.SendmsgN(fd, p[written:], nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
			if err == nil {
				written, c.network.arrived[c.peer] = written+n, time.Now()
			}
			return err
		})
	}
	return written, err
}

// update changes the connection, and makes a waiting read or write look again.
func (c *conn) update(change func()) error {
	defer c.network.Notify()
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
	close(c.changed)
	c.changed = make(chan struct{})
	return nil
}

func (c *conn) Close() error                          { return c.update(func() { _ = c.file.Close() }) }
func (c *conn) SetDeadline(t time.Time) error         { return c.update(func() { c.deadline = t }) }
func (c *conn) SetReadDeadline(t time.Time) error     { return c.SetDeadline(t) }
func (c *conn) SetWriteDeadline(t time.Time) error    { return c.SetDeadline(t) }
func (c *conn) LocalAddr() net.Addr                   { return &net.UnixAddr{Net: "unix"} }
func (c *conn) RemoteAddr() net.Addr                  { return &net.UnixAddr{Net: "unix", Name: c.remote} }
func (c *conn) SyscallConn() (syscall.RawConn, error) { return c.file.SyscallConn() }
