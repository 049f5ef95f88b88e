//go:build linux

package reactor

import (
	"net"
	"os"

	"golang.org/x/sys/unix"
)

// Adopt takes ownership of the stream socket fd, sets its options and attaches it to the loop. On
// failure it closes fd. It returns net.ErrClosed if the engine is closing.
func (l *Loop) Adopt(fd int) (*Conn, error) {
	c := &Conn{fd: fd}
	if err := c.initSocket(l.engine.options.Keepalive); err != nil {
		unix.Close(fd)
		return nil, err
	}
	if err := l.Attach(c); err != nil {
		return nil, err
	}
	return c, nil
}

// Welcome attaches a socket that came from Engine.Accept to the loop. Unlike Loop.Adopt, it neither
// queries the peer's address nor sets socket options, because accepting has done both.
func (l *Loop) Welcome(fd int, remote net.Addr) (*Conn, error) {
	c := &Conn{fd: fd, unix: true}
	if a, ok := remote.(*net.TCPAddr); ok {
		c.remote, c.unix = a.AddrPort(), false
	}
	if err := l.Attach(c); err != nil {
		return nil, err
	}
	return c, nil
}

// initSocket records the peer's address, makes the socket non-blocking and sets its TCP options.
func (c *Conn) initSocket(k Keepalive) error {
	peer, err := unix.Getpeername(c.fd)
	if err != nil {
		return os.NewSyscallError("getpeername", err)
	}
	c.remote, c.unix = toAddrPort(peer)
	if err := unix.SetNonblock(c.fd, true); err != nil {
		return os.NewSyscallError("fcntl", err)
	}
	if c.unix {
		return nil
	}
	return setTCPOptions(c.fd, k)
}

// setTCPOptions sets TCP_NODELAY and the keepalive options on fd.
func setTCPOptions(fd int, k Keepalive) error {
	if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1); err != nil {
		return os.NewSyscallError("setsockopt", err)
	}
	return k.apply(fd)
}

// Attach attaches a detached connection to the loop. On failure it closes the connection. It
// returns net.ErrClosed if the engine is closing.
func (l *Loop) Attach(c *Conn) error {
	switch {
	case c.loop != nil:
		panic("reactor: Attach of a connection that is attached")
	case c.fd < 0:
		return net.ErrClosed
	case l.closing:
		c.Close()
		return net.ErrClosed
	}
	c.key = l.allocConnSlot(c)
	if err := l.poller.attach(c); err != nil {
		l.freeConnSlot(c.key)
		c.Close()
		return err
	}
	c.loop = l
	// Assume that the socket is writable. It usually is, and the kernel would not report that until
	// the next iteration of the loop.
	c.ready = canWrite
	return nil
}

// allocConnSlot stores c in the loop's connection table and returns its key.
func (l *Loop) allocConnSlot(c *Conn) connKey {
	if !c.isListener {
		l.count.connections.Add(1)
	}
	last := len(l.freeSlots) - 1
	if last < 0 {
		l.slots = append(l.slots, slot{conn: c})
		return connKey{slot: uint32(len(l.slots) - 1)}
	}
	n := l.freeSlots[last]
	l.freeSlots = l.freeSlots[:last]
	l.slots[n].conn = c
	return connKey{n, l.slots[n].generation}
}

// freeConnSlot frees the slot of k and increments its generation, so that late events for the old
// connection are ignored.
func (l *Loop) freeConnSlot(k connKey) {
	if !l.slots[k.slot].conn.isListener {
		l.count.connections.Add(-1)
	}
	l.slots[k.slot] = slot{generation: k.generation + 1}
	l.freeSlots = append(l.freeSlots, k.slot)
}

// Descriptor returns the socket's file descriptor, or -1 after Close, so that a copy can be sent to
// another process. c still owns the descriptor.
func (c *Conn) Descriptor() int { return c.fd }

// Whole reports whether all state of a detached connection is in its socket: it does not use TLS,
// and this process buffers none of its output. Only then can another process take over the socket.
func (c *Conn) Whole() bool { return c.tls == nil && len(c.unsent) == 0 }

// Detach removes the connection from its loop, so that it can be attached to another loop. No data
// or readiness is lost. It cancels the callback registered with Conn.OnReady, and panics if a task
// is waiting on the connection.
func (c *Conn) Detach() {
	if c.loop == nil || c.fd < 0 {
		return
	}
	if c.reader != nil || c.writer != nil {
		panic("reactor: Detach of a connection that a task waits for")
	}
	c.stopExpectingResponse()
	c.loop.poller.detach(c)
	c.loop.freeConnSlot(c.key)
	c.loop, c.onReady, c.ready = nil, nil, 0
}
