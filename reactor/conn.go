//go:build linux

package reactor

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/internal/virtualnet"
)

// againError is the type of ErrAgain. It is a temporary net.Error, so crypto/tls stays usable after
// receiving it.
type againError struct{}

func (againError) Error() string   { return "reactor: not ready" }
func (againError) Timeout() bool   { return true }
func (againError) Temporary() bool { return true }

// ErrAgain is returned by a non-blocking read when no data is available.
var ErrAgain net.Error = againError{}

var errDetached = errors.New("reactor: connection is not attached to a loop")

// Conn is a stream socket attached to a loop. Its methods may be called on its
// loop only; Read and Write only by a task. One task at a time may read and one
// may write. A failed system call returns an *os.SyscallError. Other errors
// include io.EOF, ErrAgain, net.ErrClosed, os.ErrDeadlineExceeded and those of
// crypto/tls.
type Conn struct {
	loop            *Loop // nil while detached
	fd              int   // -1 once closed
	key             connKey
	ready           readiness // readiness that the poller has reported and that has not been used up yet
	nonpark         bool      // if set, Conn.Read returns ErrAgain instead of waiting for data
	unix            bool
	expectsResponse bool   // a response is due on this connection, so the loop counts it as a request in flight
	isListener      bool   // the socket is a listening socket
	tls             *TLS   // nil if the connection is not encrypted
	unsent          []byte // while detached, the output that a write has accepted but the socket has not

	onReady        Runner
	onHangUp       func()
	reader, writer *Task // the tasks waiting to read and to write, or nil
	readDeadline   int64 // in nanoseconds on the monotonic clock; 0 means no deadline
	writeDeadline  int64
	remote         netip.AddrPort // cached, so that it can be logged after the peer has gone
}

// Loop returns the loop the connection is attached to, nil if none.
func (c *Conn) Loop() *Loop { return c.loop }

// Quiet returns the time since data was last received from the peer, or 0 if that is unknown.
func (c *Conn) Quiet() time.Duration {
	if virtualnet.Active != nil {
		return virtualnet.Active.Quiet(c.fd)
	}
	if c.fd < 0 || c.unix {
		return 0
	}
	info, err := unix.GetsockoptTCPInfo(c.fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return 0
	}
	return time.Duration(info.Last_data_recv) * time.Millisecond
}

// Unread reports whether the peer has sent data that has not been read yet, even if the loop has
// not received the readiness event.
func (c *Conn) Unread() bool {
	switch {
	case c.fd < 0:
		return false
	case c.loop == nil:
		return hasUnreadBytes(c.fd)
	}
	return c.loop.poller.unread(c)
}

// OnReady makes the loop start the runner r once, when the connection is or becomes readable, hangs
// up or is closed. The runner is not started if a task is waiting to read the connection. A nil r
// cancels the request. The runner may find nothing to read.
func (c *Conn) OnReady(r Runner) {
	c.stopExpectingResponse()
	c.onReady = r
	switch {
	case c.loop != nil && c.isReady(false):
		c.startOnReadyRunner()
	case c.tls != nil:
		c.tls.releaseBuffers()
	}
}

// Expect makes the loop start the runner r when a response arrives on this attached connection, as
// Conn.OnReady does. Until then, the loop also counts the connection as a request in flight, as if
// a task were waiting for it.
func (c *Conn) Expect(r Runner) {
	if c.OnReady(r); c.onReady != nil {
		c.expectsResponse = true
		c.loop.expected++
	}
}

// stopExpectingResponse stops counting the connection as a request in flight.
func (c *Conn) stopExpectingResponse() {
	if c.expectsResponse {
		c.expectsResponse = false
		c.loop.expected--
	}
}

// OnHangUp makes the loop call f, outside any task, when the peer closes its side and when the
// connection is found dead. f is called even if a task is waiting on the connection or unread data
// remains.
func (c *Conn) OnHangUp(f func()) { c.onHangUp = f }

// HungUp reports whether the peer has stopped sending. The peer may still be reading.
func (c *Conn) HungUp() bool { return c.ready&hungUp != 0 }

// Dead reports whether the connection is known to be closed in both directions, for example because
// it was reset or TCP timed out.
func (c *Conn) Dead() bool { return c.ready&dead != 0 }

// startOnReadyRunner starts the runner that was registered with Conn.OnReady, if any, and clears the
// registration.
func (c *Conn) startOnReadyRunner() {
	if r := c.onReady; r != nil {
		c.stopExpectingResponse()
		c.onReady = nil
		c.loop.Start(r)
	}
}

// markReady records readiness reported by the poller. It resumes the waiting tasks, and runs the
// OnHangUp and OnReady callbacks.
func (c *Conn) markReady(r readiness) {
	newlyDown := r &^ c.ready & (hungUp | dead)
	c.ready |= r
	if newlyDown != 0 && c.onHangUp != nil {
		c.onHangUp()
	}
	if r&canWrite != 0 && (c.tls == nil || c.tls.flushUnsent()) && c.writer != nil {
		c.loop.unpark(c.writer, Ready)
	}
	if r&canRead == 0 {
		return
	}
	if c.reader != nil {
		c.loop.unpark(c.reader, Ready)
	} else {
		c.startOnReadyRunner()
	}
}

// Readable reports whether a read is worth trying: the poller reported readiness that has not been
// consumed, or the connection is closed.
func (c *Conn) Readable() bool {
	if c.tls != nil && c.fd >= 0 {
		return c.tls.isReadable()
	}
	return c.fd < 0 || c.ready&canRead != 0
}

// Writable reports whether a write is worth trying.
func (c *Conn) Writable() bool { return c.ready&canWrite != 0 }

// isReady reports whether a read is worth trying or, if the argument is true, whether a write is. A
// closed connection is always ready.
func (c *Conn) isReady(write bool) bool {
	if c.fd < 0 {
		return true
	}
	if write {
		return c.Writable()
	}
	return c.Readable()
}

// setWaiter registers t as the task that waits to read or write. A nil t clears the registration.
func (c *Conn) setWaiter(t *Task, write bool) {
	waiter := &c.reader
	if write {
		waiter = &c.writer
	}
	if t != nil && (*waiter != nil || c.loop != t.loop) {
		panic("reactor: a connection is waited for by two tasks, or by one of another loop")
	}
	*waiter = t
}

// TryRead reads up to len(p) bytes without parking. It returns either data and a nil error, or 0
// and an error: ErrAgain if no data is available, io.EOF at the end of the stream.
func (c *Conn) TryRead(p []byte) (int, error) {
	if c.tls != nil {
		return c.tls.tryRead(p)
	}
	return c.readRaw(p)
}

// readRaw is TryRead without the TLS layer.
func (c *Conn) readRaw(p []byte) (int, error) {
	switch {
	case c.fd < 0:
		return 0, net.ErrClosed
	case c.loop == nil:
		return 0, errDetached
	case len(p) == 0:
		return 0, nil
	case c.ready&canRead == 0:
		return 0, ErrAgain
	}
	c.countIOOperation()
	n, more, errno := c.loop.poller.read(c, p)
	switch {
	case errno == unix.EAGAIN:
		c.ready &^= canRead
		return 0, ErrAgain
	case errno != 0:
		return 0, os.NewSyscallError("recv", errno)
	case n == 0:
		return 0, io.EOF
	case !more && c.ready&hungUp == 0:
		// The socket is drained, and new data will cause a new event. After a hang-up no event
		// follows, so the connection stays readable for the EOF.
		c.ready &^= canRead
	}
	return n, nil
}

// TryWrite writes as much of p as the socket has room for, without parking. A short count with a
// nil error means that the socket is full.
func (c *Conn) TryWrite(p []byte) (int, error) {
	if c.tls != nil {
		return c.tls.tryWrite(p)
	}
	return c.writeRaw(p)
}

// writeRaw is TryWrite without the TLS layer.
func (c *Conn) writeRaw(p []byte) (int, error) {
	switch {
	case c.fd < 0:
		return 0, net.ErrClosed
	case c.loop == nil:
		return 0, errDetached
	}
	done := 0
	for done < len(p) && c.Writable() {
		c.countIOOperation()
		rest := p[done:min(len(p), done+maxTransfer)]
		n, errno := c.loop.poller.write(c, rest)
		if errno != 0 && errno != unix.EAGAIN {
			return done, os.NewSyscallError("send", errno)
		}
		done += n
		if n < len(rest) {
			c.ready &^= canWrite
		}
	}
	return done, nil
}

// countIOOperation counts one read or write toward the number of operations after which the current
// task must yield.
func (c *Conn) countIOOperation() {
	if t := c.loop.current; t != nil {
		t.opsUsed++
	}
}

// Read reads up to len(p) bytes, parking the task until data is available.
func (c *Conn) Read(p []byte) (int, error) {
	for {
		n, err := 0, c.yieldAndCheckDeadline(c.readDeadline)
		if err == nil {
			n, err = c.TryRead(p)
		}
		if err != ErrAgain || c.nonpark {
			return n, err
		}
		c.parkUntilReady(false, c.readDeadline)
	}
}

// Write writes all of p, parking the task while the socket is full.
func (c *Conn) Write(p []byte) (int, error) {
	done := 0
	for {
		if err := c.yieldAndCheckDeadline(c.writeDeadline); err != nil {
			return done, err
		}
		part := p[done:min(len(p), done+maxTransfer)]
		n, err := c.TryWrite(part)
		done += n
		unsent := c.tls != nil && len(c.tls.transport.unsent) > 0
		if err != nil || done == len(p) && !unsent {
			return done, err
		}
		if n < len(part) || unsent {
			c.parkUntilReady(true, c.writeDeadline)
		}
	}
}

// yieldAndCheckDeadline yields to other tasks if the current task has done its maximum number of
// I/O operations in a row. It then returns os.ErrDeadlineExceeded if the deadline has passed.
func (c *Conn) yieldAndCheckDeadline(deadline int64) error {
	if c.loop == nil {
		return nil // the read or write that follows reports that the connection is detached
	}
	if t := c.loop.current; t != nil && t.opsUsed >= opBudget && !c.nonpark {
		t.maybeYield()
	}
	if deadline != 0 && now() >= deadline {
		return os.ErrDeadlineExceeded
	}
	return nil
}

// parkUntilReady parks the current task until the connection is ready in the given direction, or the deadline
// passes or is changed.
func (c *Conn) parkUntilReady(write bool, deadline int64) {
	t := c.loop.current
	if t == nil {
		panic("reactor: Read or Write outside a task would block the loop")
	}
	c.setWaiter(t, write)
	t.park(Ready|Deadline, deadline)
	c.setWaiter(nil, write)
}

// SetNonpark makes Read return ErrAgain instead of parking. crypto/tls tolerates that error, so a
// tls.Conn on top of c then returns the available data without waiting.
func (c *Conn) SetNonpark(on bool) { c.nonpark = on }

// SetDeadline sets both deadlines; the zero time means none.
func (c *Conn) SetDeadline(t time.Time) error {
	if err := c.SetReadDeadline(t); err != nil {
		return err
	}
	return c.SetWriteDeadline(t)
}

// SetReadDeadline sets the deadline for Read, including a Read that is already parked.
func (c *Conn) SetReadDeadline(t time.Time) error { return c.setDeadline(&c.readDeadline, c.reader, t) }

// SetWriteDeadline sets the deadline for Write, including a Write that is already parked.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	return c.setDeadline(&c.writeDeadline, c.writer, t)
}

func (c *Conn) setDeadline(deadline *int64, waiter *Task, t time.Time) error {
	if c.fd < 0 {
		return net.ErrClosed
	}
	*deadline = toMonotonicNanos(t)
	if waiter != nil && waiter.waitingFor&Woken == 0 { // the waiting task is parked in Read or Write, not in Task.Wait
		c.loop.unpark(waiter, Ready)
	}
	return nil
}

// CloseWrite shuts down the sending side. The peer reads the data already written and then EOF.
func (c *Conn) CloseWrite() error {
	if c.fd < 0 {
		return net.ErrClosed
	}
	if c.tls != nil && !c.tls.closeWrite() {
		return nil // the shutdown happens once the buffered TLS data is sent
	}
	if c.loop == nil {
		return shutdownWrite(c.fd)
	}
	return c.loop.poller.closeWrite(c)
}

// Close closes the connection, whether attached or detached. It resumes the waiting tasks and
// starts the runner registered with OnReady; their next read returns net.ErrClosed.
func (c *Conn) Close() error {
	if c.fd < 0 {
		return net.ErrClosed
	}
	if c.tls != nil {
		c.tls.sendCloseNotify()
	}
	var err error
	if c.loop != nil {
		err = c.loop.poller.closeSocket(c)
	} else {
		err = os.NewSyscallError("close", unix.Close(c.fd))
	}
	c.fd, c.ready, c.unsent = -1, 0, nil
	if l := c.loop; l != nil {
		l.freeConnSlot(c.key)
		c.resumeAfterClose()
	}
	return err
}

// resumeAfterClose resumes the waiting tasks and starts the runner registered with OnReady.
func (c *Conn) resumeAfterClose() {
	for _, t := range [...]*Task{c.reader, c.writer} {
		if t != nil {
			c.loop.unpark(t, Ready)
		}
	}
	c.startOnReadyRunner()
}

// LocalAddr returns the socket's own address, nil once it is closed.
func (c *Conn) LocalAddr() net.Addr {
	if c.fd < 0 {
		return nil
	}
	own, err := unix.Getsockname(c.fd)
	if err != nil {
		return nil
	}
	return toNetAddr(own)
}

// File returns the socket's file descriptor number for display, or -1 after Close.
func (c *Conn) File() int { return c.fd }

// RemoteAddr returns the peer's address, even after the peer has disconnected.
func (c *Conn) RemoteAddr() net.Addr {
	if c.unix {
		return &net.UnixAddr{Net: "unix"}
	}
	return net.TCPAddrFromAddrPort(c.remote)
}
