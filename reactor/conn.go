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
)

// againError is the type of ErrAgain: a temporary net.Error, after which crypto/tls
// goes on.
type againError struct{}

func (againError) Error() string   { return "reactor: not ready" }
func (againError) Timeout() bool   { return true }
func (againError) Temporary() bool { return true }

// ErrAgain says that nothing can be read now.
var ErrAgain net.Error = againError{}

var errDetached = errors.New("reactor: connection is not attached to a loop")

// Conn is a stream socket attached to a loop. Its methods may be called on its
// loop only; Read and Write only by a task. One task at a time may read and one
// may write. All errors but io.EOF, ErrAgain, net.ErrClosed,
// os.ErrDeadlineExceeded and those of crypto/tls are *os.SyscallError.
type Conn struct {
	loop            *Loop // nil while detached
	fd              int   // -1 once closed
	key             connKey
	ready           readiness // announced and not consumed
	nonpark         bool      // Read answers ErrAgain instead of parking
	unix            bool
	expectsResponse bool        // an answer is due (Expect)
	isListener      bool        // it is a listening socket (accept.go)
	tls             *TLS        // between the socket and whoever uses it; nil: nothing is
	buffered        *bufferedIO // nil: none

	onReady        Runner
	onHangUp       func()
	reader, writer *Task // who waits
	readDeadline   int64 // deadlines, instants
	writeDeadline  int64
	remote         netip.AddrPort // kept, for a log line after the peer has gone
}

// Loop returns the loop the connection is attached to, nil if none.
func (c *Conn) Loop() *Loop { return c.loop }

// Quiet returns for how long nothing has come from the peer; 0 if that is not known.
func (c *Conn) Quiet() time.Duration {
	if c.fd < 0 || c.unix {
		return 0
	}
	info, err := unix.GetsockoptTCPInfo(c.fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return 0
	}
	return time.Duration(info.Last_data_recv) * time.Millisecond
}

// Unread reports whether something has come from the peer that nobody has taken yet, also if the
// loop has not heard of it.
func (c *Conn) Unread() bool {
	switch {
	case c.fd < 0:
		return false
	case c.buffered != nil && len(c.buffered.unread) > 0:
		return true
	case c.loop == nil:
		return hasUnreadBytes(c.fd)
	}
	return c.loop.poller.unread(c)
}

// OnReady makes the loop start r, once, when the connection is or becomes
// readable, hangs up or is closed, and no task waits to read it. nil disarms.
// It may fire with nothing to read.
func (c *Conn) OnReady(r Runner) {
	c.clearExpected()
	c.onReady = r
	switch {
	case c.loop != nil && c.isReady(false):
		c.startOnReady()
	case c.tls != nil:
		c.tls.releaseBuffers()
	}
}

// Expect is OnReady for an answer that is due on an attached connection: until it comes, the loop
// counts it among what is in flight, as if a task waited for it.
func (c *Conn) Expect(r Runner) {
	if c.OnReady(r); c.onReady != nil {
		c.expectsResponse = true
		c.loop.expected++
	}
}

func (c *Conn) clearExpected() {
	if c.expectsResponse {
		c.expectsResponse = false
		c.loop.expected--
	}
}

// OnHangUp makes the loop call f, outside any task, when the peer ends its side, and when the
// connection is found dead, whoever waits for it and whatever there is to read.
func (c *Conn) OnHangUp(f func()) { c.onHangUp = f }

// HungUp reports whether the peer sends nothing any more; it may still read.
func (c *Conn) HungUp() bool { return c.ready&hungUp != 0 }

// Dead reports whether the connection is known to be over both ways: it was reset, or the peer's
// host has not answered for too long.
func (c *Conn) Dead() bool { return c.ready&dead != 0 }

// startOnReady starts what OnReady armed.
func (c *Conn) startOnReady() {
	if r := c.onReady; r != nil {
		c.clearExpected()
		c.onReady = nil
		c.loop.Start(r)
	}
}

// markReady notes readiness and resumes who waits for it.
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
		c.startOnReady()
	}
}

// Readable reports whether a read is worth trying: readiness was announced and
// not consumed, or the connection is closed.
func (c *Conn) Readable() bool {
	if c.tls != nil && c.fd >= 0 {
		return c.tls.isReadable()
	}
	return c.fd < 0 || c.ready&canRead != 0
}

// Writable reports whether a write is worth trying.
func (c *Conn) Writable() bool { return c.ready&canWrite != 0 }

// isReady reports whether trying would tell something: data, room, or the end.
func (c *Conn) isReady(write bool) bool {
	if c.fd < 0 {
		return true
	}
	if write {
		return c.Writable()
	}
	return c.Readable()
}

// setWaiter names the task that waits in one direction; nil: nobody any more.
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

// TryRead reads what is there, up to len(p) bytes, and never parks: n, nil |
// 0, ErrAgain | 0, io.EOF | 0, an error.
func (c *Conn) TryRead(p []byte) (int, error) {
	if c.tls != nil {
		return c.tls.tryRead(p)
	}
	return c.readRaw(p)
}

// readRaw is TryRead of what comes over the wire.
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
	c.countOp()
	if c.buffered != nil && len(c.buffered.unread) > 0 {
		n := copy(p, c.buffered.unread)
		c.buffered.unread = c.buffered.unread[n:]
		return n, nil
	}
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
		// The next byte makes a new event. After a hang-up there is none to come,
		// only the end to read.
		c.ready &^= canRead
	}
	return n, nil
}

// TryWrite writes what there is room for and never parks: n < len(p) with no
// error means that the socket is full.
func (c *Conn) TryWrite(p []byte) (int, error) {
	if c.tls != nil {
		return c.tls.tryWrite(p)
	}
	return c.writeRaw(p)
}

// writeRaw is TryWrite of what goes over the wire.
func (c *Conn) writeRaw(p []byte) (int, error) {
	switch {
	case c.fd < 0:
		return 0, net.ErrClosed
	case c.loop == nil:
		return 0, errDetached
	}
	done := 0
	for done < len(p) && c.Writable() {
		c.countOp()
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

// countOp counts a read or write against the share of the task that makes it.
func (c *Conn) countOp() {
	if t := c.loop.current; t != nil {
		t.opsUsed++
	}
}

// Read reads up to len(p) bytes, and parks the task until there are some.
func (c *Conn) Read(p []byte) (int, error) {
	for {
		n, err := 0, c.yieldAndCheckDeadline(c.readDeadline)
		if err == nil {
			n, err = c.TryRead(p)
		}
		if err != ErrAgain || c.nonpark {
			return n, err
		}
		c.park(false, c.readDeadline)
	}
}

// Write writes all of p, and parks the task while there is no room.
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
			c.park(true, c.writeDeadline)
		}
	}
}

// yieldAndCheckDeadline answers os.ErrDeadlineExceeded if the instant by has passed, and lets
// others have their turn.
func (c *Conn) yieldAndCheckDeadline(deadline int64) error {
	if c.loop == nil {
		return nil // TryRead and TryWrite know why
	}
	if t := c.loop.current; t != nil && t.opsUsed >= opBudget && !c.nonpark {
		t.maybeYield()
	}
	if deadline != 0 && now() >= deadline {
		return os.ErrDeadlineExceeded
	}
	return nil
}

// park parks the current task until the connection is worth trying in one
// direction, the instant by passes, or it must look again.
func (c *Conn) park(write bool, deadline int64) {
	t := c.loop.current
	if t == nil {
		panic("reactor: Read or Write outside a task would block the loop")
	}
	c.setWaiter(t, write)
	t.park(Ready|Deadline, deadline)
	c.setWaiter(nil, write)
}

// SetNonpark makes Read answer ErrAgain where it would park. Through
// crypto/tls, which tolerates it, this makes a Read that takes what has come
// and returns.
func (c *Conn) SetNonpark(on bool) { c.nonpark = on }

// SetDeadline sets both deadlines; the zero time means none.
func (c *Conn) SetDeadline(t time.Time) error {
	if err := c.SetReadDeadline(t); err != nil {
		return err
	}
	return c.SetWriteDeadline(t)
}

// SetReadDeadline bounds Read, one that is parked included.
func (c *Conn) SetReadDeadline(t time.Time) error { return c.setDeadline(&c.readDeadline, c.reader, t) }

// SetWriteDeadline bounds Write, one that is parked included.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	return c.setDeadline(&c.writeDeadline, c.writer, t)
}

func (c *Conn) setDeadline(deadline *int64, waiter *Task, t time.Time) error {
	if c.fd < 0 {
		return net.ErrClosed
	}
	*deadline = toInstant(t)
	if waiter != nil && waiter.waitingFor&Woken == 0 { // in Read or Write, not in Wait
		c.loop.unpark(waiter, Ready)
	}
	return nil
}

// CloseWrite ends the outgoing direction: the peer reads what was written and
// then the end.
func (c *Conn) CloseWrite() error {
	if c.fd < 0 {
		return net.ErrClosed
	}
	if c.tls != nil && !c.tls.closeWrite() {
		return nil // the end follows the rest
	}
	if c.loop == nil {
		return shutdownWrite(c.fd)
	}
	return c.loop.poller.closeWrite(c)
}

// Close closes the connection, attached or detached. Who waits for it is
// resumed, and what OnReady armed is started: a read will tell them
// net.ErrClosed.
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
	c.fd, c.ready, c.buffered = -1, 0, nil
	if l := c.loop; l != nil {
		l.freeSlot(c.key)
		for _, t := range [...]*Task{c.reader, c.writer} {
			if t != nil {
				l.unpark(t, Ready)
			}
		}
		c.startOnReady()
	}
	return err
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

// File returns the number of the socket's descriptor, for a list of those; -1 once it is closed.
func (c *Conn) File() int { return c.fd }

// RemoteAddr returns the peer's address, also after it has gone.
func (c *Conn) RemoteAddr() net.Addr {
	if c.unix {
		return &net.UnixAddr{Net: "unix"}
	}
	return net.TCPAddrFromAddrPort(c.remote)
}
