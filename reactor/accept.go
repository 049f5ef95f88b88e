//go:build linux

package reactor

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strconv"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// acceptPause is how long nobody is accepted when descriptors or memory have run out.
const acceptPause = 100 * time.Millisecond

// Accept accepts the connections of ln on the engine's first loop and hands each over as a
// non-blocking descriptor, which is each's to close or to give to Loop.Welcome. In all else it is
// Admit.
func (e *Engine) Accept(ln net.Listener, each func(fd int, remote net.Addr)) (stop func(), err error) {
	return e.admit(ln, e.loops[:1], func(_ *Loop, c *Conn) { each(c.fd, c.RemoteAddr()) })
}

// Admit has the loops accept the connections of ln, whichever has time. On the loop each gets the
// connection, detached: it is to Attach it there or elsewhere, or to close it, and must not
// block. When descriptors run out that is said in the log, and tried again until some are free.
// stop ends it and leaves ln open; until then the socket is open though ln be closed. It must not be
// called on a loop. The error tells of a listener that is neither TCP nor Unix.
func (e *Engine) Admit(ln net.Listener, each func(l *Loop, c *Conn)) (stop func(), err error) {
	return e.admit(ln, e.loops, each)
}

func (e *Engine) admit(ln net.Listener, loops []*Loop, each func(*Loop, *Conn)) (stop func(), err error) {
	socket, ok := ln.(syscall.Conn)
	if !ok {
		return nil, fmt.Errorf("accept on a %T: not a socket", ln)
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil, fmt.Errorf("accept: %w", err)
	}
	if err := raw.Control(func(fd uintptr) { _ = unix.SetNonblock(int(fd), true) }); err != nil { // a loop must not wait in accept4
		return nil, fmt.Errorf("accept: %w", err)
	}
	_, isUnix := ln.Addr().(*net.UnixAddr)
	passesOn := isUnix || e.setInherited(raw) == nil
	var doors []*door
	for _, l := range loops {
		fd, err := duplicate(raw)
		if err != nil {
			for _, d := range doors {
				d.socket.Close()
			}
			return nil, fmt.Errorf("accept: %w", err)
		}
		doors = append(doors, &door{loop: l, socket: &Conn{fd: fd, listens: true}, each: each, passesOn: passesOn, shut: make(chan struct{})})
	}
	for _, d := range doors {
		if !d.loop.Post(func() { d.loop.Start(d) }) { // the engine has ended
			d.socket.Close()
			close(d.shut)
		}
	}
	return func() {
		for _, d := range doors {
			d.loop.Post(d.stop)
		}
		for _, d := range doors {
			<-d.shut
		}
	}, nil
}

// setInherited gives a listening socket the options of a connection.
func (e *Engine) setInherited(ln syscall.RawConn) error {
	var err error
	outer := ln.Control(func(fd uintptr) { err = setOptions(int(fd), e.options.Keepalive) })
	return errors.Join(outer, err)
}

// door is where one loop accepts the connections of a listening socket. The kernel tells one of the
// loops that wait, and that one accepts until nobody is left.
type door struct {
	loop   *Loop
	socket *Conn // a duplicate of its own
	each   func(*Loop, *Conn)
	shut   chan struct{} // closed when the task has ended

	admitting *Conn // the connection that each is being called with

	stopping bool
	waker    Waker // the task's

	// Connections have their options from the listening socket (tcp(7)), unless it speaks
	// MPTCP, which does not take all of them, or they had connected before Admit, and so
	// are accepted first.
	passesOn bool
	caughtUp bool
}

func (d *door) stop() {
	d.stopping = true
	d.waker.WakeOn(d.loop)
}

// Run implements Runner.
func (d *door) Run(t *Task) {
	t.Resident()
	d.waker = t.Waker()
	if d.socket.loop == nil { // else each has panicked
		_ = d.loop.Attach(d.socket) // fails only while the engine ends
	}
	for !d.stopping && !d.loop.closing {
		if d.accept(t) {
			t.Wait(time.Time{}, Interest{Conn: d.socket})
		}
	}
	// Of whom this loop was told, no other was, and another process may go on with the socket.
	d.socket.Detach()
	d.accept(t)
	d.socket.Close()
	close(d.shut)
}

// Panicked closes the connection on which each has panicked, and goes on accepting.
func (d *door) Panicked(any) {
	if c := d.admitting; c != nil {
		d.admitting = nil
		_ = c.Close()
	}
	d.loop.Start(d)
}

// accept accepts all who are there. If it cannot, it pauses and reports false.
func (d *door) accept(t *Task) (all bool) {
	for !d.loop.closing {
		c, err := d.next()
		switch {
		case err == nil:
			d.admitting = c
			d.each(d.loop, c)
			d.admitting = nil
			t.spent++
			t.giveWay()
		case errors.Is(err, unix.EAGAIN):
			d.caughtUp = true
			d.socket.ready &^= canRead
			return true
		case !passing(err):
			d.loop.engine.options.Log.Error("cannot accept connections, trying again", "error", os.NewSyscallError("accept4", err), "pause", acceptPause)
			t.Wait(time.Now().Add(acceptPause))
			return false
		}
	}
	return true
}

// duplicate returns another descriptor of a socket.
func duplicate(raw syscall.RawConn) (fd int, err error) {
	outer := raw.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0) })
	return fd, errors.Join(outer, os.NewSyscallError("fcntl", err))
}

// next accepts one connection.
func (d *door) next() (c *Conn, err error) {
	switch ln := d.socket; {
	case ln.loop != nil:
		c, err = ln.loop.kernel.accept(ln)
	case ln.luggage != nil && len(ln.luggage.accepted) > 0:
		c, err = connOf(ln.luggage.accepted[0])
		ln.luggage.accepted = ln.luggage.accepted[1:]
	default:
		c, err = accept(ln.fd)
	}
	if err == nil && !c.unix && !(d.passesOn && d.caughtUp) {
		_ = setOptions(c.fd, d.loop.engine.options.Keepalive) // fails only for a connection that is dead
	}
	return c, err
}

// connOf makes a connection of a descriptor that was accepted without its peer's address.
func connOf(fd int) (*Conn, error) {
	peer, err := unix.Getpeername(fd)
	if err != nil { // it is gone already
		unix.Close(fd)
		return nil, unix.ECONNABORTED
	}
	c := &Conn{fd: fd}
	c.remote, c.unix = addrPort(peer)
	return c, nil
}

// accept accepts a connection from a listening socket.
func accept(ln int) (*Conn, error) {
	var peer unix.RawSockaddrAny
	size := uint32(unix.SizeofSockaddrAny)
	// Accept4 of x/sys would also ask the kernel for the protocol.
	fd, _, errno := unix.RawSyscall6(unix.SYS_ACCEPT4, uintptr(ln), uintptr(unsafe.Pointer(&peer)),
		uintptr(unsafe.Pointer(&size)), unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0, 0)
	if errno != 0 {
		return nil, errno
	}
	c := &Conn{fd: int(fd)}
	switch peer.Addr.Family {
	case unix.AF_INET:
		from := (*unix.RawSockaddrInet4)(unsafe.Pointer(&peer))
		c.remote, _ = addrPort(&unix.SockaddrInet4{Addr: from.Addr, Port: port(from.Port)})
	case unix.AF_INET6:
		from := (*unix.RawSockaddrInet6)(unsafe.Pointer(&peer))
		c.remote, _ = addrPort(&unix.SockaddrInet6{Addr: from.Addr, Port: port(from.Port), ZoneId: from.Scope_id})
	default:
		c.unix = true
	}
	return c, nil
}

// port reads the number of a port that is in network order.
func port(n uint16) int {
	return int(binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, n)))
}

// passing reports whether an error of accept concerns one connection only: the
// next may be accepted at once. The list is that of accept(2), where Linux
// passes on errors that were pending on the new connection.
func passing(err error) bool {
	for _, e := range [...]unix.Errno{
		unix.EINTR, unix.ECONNABORTED, unix.EPROTO, unix.ENETDOWN, unix.ENOPROTOOPT,
		unix.EHOSTDOWN, unix.ENONET, unix.EHOSTUNREACH, unix.EOPNOTSUPP, unix.ENETUNREACH,
	} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// Take takes the socket out of a connection of package net (not of crypto/tls)
// and closes that: the descriptor returned is the caller's, for Adopt. Nothing
// that was read ahead is lost, since package net does not read ahead.
func Take(c net.Conn) (fd int, err error) {
	defer c.Close()
	s, ok := c.(syscall.Conn)
	if !ok {
		return -1, fmt.Errorf("take the socket of a %T: not a socket", c)
	}
	raw, err := s.SyscallConn()
	if err != nil {
		return -1, fmt.Errorf("take the socket: %w", err)
	}
	if fd, err = duplicate(raw); err != nil {
		return -1, fmt.Errorf("take the socket: %w", err)
	}
	return fd, nil
}

// addrPort is a socket address in short form: zero, and true, for a Unix one.
func addrPort(sa unix.Sockaddr) (addr netip.AddrPort, isUnix bool) {
	switch sa := sa.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(sa.Addr), uint16(sa.Port)), false
	case *unix.SockaddrInet6:
		ip := netip.AddrFrom16(sa.Addr)
		if sa.ZoneId != 0 {
			ip = ip.WithZone(strconv.Itoa(int(sa.ZoneId)))
		}
		return netip.AddrPortFrom(ip, uint16(sa.Port)), false
	default:
		return netip.AddrPort{}, true
	}
}

// netAddr is a socket address as package net has it.
func netAddr(sa unix.Sockaddr) net.Addr {
	if sa, ok := sa.(*unix.SockaddrUnix); ok {
		return &net.UnixAddr{Name: sa.Name, Net: "unix"}
	}
	addr, isUnix := addrPort(sa)
	if isUnix {
		return &net.UnixAddr{Net: "unix"}
	}
	return net.TCPAddrFromAddrPort(addr)
}
