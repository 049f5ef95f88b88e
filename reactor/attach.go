//go:build linux

package reactor

import (
	"net"
	"os"

	"golang.org/x/sys/unix"
)

// Adopt takes over the stream socket fd and attaches it. It is closed if that
// fails, with net.ErrClosed when the engine is closing.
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

// Welcome is Adopt for a socket that Accept has handed over: its peer is known, and
// its options are those of the listening socket.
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

// initSocket sets the socket's options and learns its peer.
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

// setTCPOptions sets those of a TCP socket.
func setTCPOptions(fd int, k Keepalive) error {
	if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1); err != nil {
		return os.NewSyscallError("setsockopt", err)
	}
	return k.apply(fd)
}

// Attach takes over a detached connection. It is closed if that fails, with
// net.ErrClosed when the engine is closing.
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
	c.key = l.allocSlot(c)
	if err := l.poller.attach(c); err != nil {
		l.freeSlot(c.key)
		c.Close()
		return err
	}
	c.loop = l
	// Most often there is room to write, and the kernel's word on it comes
	// only with the next turn: a write may be tried until then.
	c.ready = canWrite
	if c.buffered != nil && len(c.buffered.unread) > 0 {
		c.ready |= canRead
	}
	return nil
}

// allocSlot gives c a slot.
func (l *Loop) allocSlot(c *Conn) connKey {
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

// freeSlot frees a slot; events still on their way to it will be recognised.
func (l *Loop) freeSlot(k connKey) {
	if !l.slots[k.slot].conn.isListener {
		l.count.connections.Add(-1)
	}
	l.slots[k.slot] = slot{generation: k.generation + 1}
	l.freeSlots = append(l.freeSlots, k.slot)
}

// Descriptor returns the socket, for another process to be given a copy of; -1 once it is
// closed. It stays c's.
func (c *Conn) Descriptor() int { return c.fd }

// Whole reports whether the socket of a detached connection is all there is of it: nothing that has
// come, or is to go, lies here. Only then another process can go on with the socket.
func (c *Conn) Whole() bool {
	return c.tls == nil && (c.buffered == nil || len(c.buffered.unread)+len(c.buffered.unsent) == 0)
}

// Detach deregisters the connection, so that another loop may Attach it.
// Nothing is lost: what is ready then is announced there. No task may wait for
// it; OnReady is disarmed.
func (c *Conn) Detach() {
	if c.loop == nil || c.fd < 0 {
		return
	}
	if c.reader != nil || c.writer != nil {
		panic("reactor: Detach of a connection that a task waits for")
	}
	c.clearExpected()
	c.loop.poller.detach(c)
	c.loop.freeSlot(c.key)
	c.loop, c.onReady, c.ready = nil, nil, 0
}
