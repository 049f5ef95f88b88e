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

// acceptRetryDelay is how long nobody is accepted when descriptors or memory have run out.
const acceptRetryDelay = 100 * time.Millisecond

// Accept accepts the connections of ln on the engine's first loop and hands each over as a
// non-blocking descriptor, which is each's to close or to give to Loop.Welcome. In all else it is
// Admit.
func (e *Engine) Accept(ln net.Listener, each func(fd int, remote net.Addr)) (stop func(), err error) {
	return e.startAcceptors(ln, e.loops[:1], func(_ *Loop, c *Conn) { each(c.fd, c.RemoteAddr()) })
}

// Admit has the loops accept the connections of ln, whichever has time. On the loop each gets the
// connection, detached: it is to Attach it there or elsewhere, or to close it, and must not
// block. When descriptors run out that is said in the log, and tried again until some are free.
// stop ends it and leaves ln open; until then the socket is open though ln be closed. It must not be
// called on a loop. The error tells of a listener that is neither TCP nor Unix.
func (e *Engine) Admit(ln net.Listener, each func(l *Loop, c *Conn)) (stop func(), err error) {
	return e.startAcceptors(ln, e.loops, each)
}

func (e *Engine) startAcceptors(ln net.Listener, loops []*Loop, each func(*Loop, *Conn)) (stop func(), err error) {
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
	inheritsOptions := isUnix || e.setListenerOptions(raw) == nil
	var acceptors []*acceptor
	for _, l := range loops {
		fd, err := dupSocket(raw)
		if err != nil {
			for _, a := range acceptors {
				a.socket.Close()
			}
			return nil, fmt.Errorf("accept: %w", err)
		}
		acceptors = append(acceptors, &acceptor{loop: l, socket: &Conn{fd: fd, isListener: true}, onAccept: each, inheritsOptions: inheritsOptions, done: make(chan struct{})})
	}
	for _, a := range acceptors {
		if !a.loop.Post(func() { a.loop.Start(a) }) { // the engine has ended
			a.socket.Close()
			close(a.done)
		}
	}
	return func() {
		for _, a := range acceptors {
			a.loop.Post(a.stop)
		}
		for _, a := range acceptors {
			<-a.done
		}
	}, nil
}

// setListenerOptions gives a listening socket the options of a connection.
func (e *Engine) setListenerOptions(ln syscall.RawConn) error {
	var err error
	outer := ln.Control(func(fd uintptr) { err = setTCPOptions(int(fd), e.options.Keepalive) })
	return errors.Join(outer, err)
}

// acceptor is where one loop accepts the connections of a listening socket. The kernel tells one of the
// loops that wait, and that one accepts until nobody is left.
type acceptor struct {
	loop     *Loop
	socket   *Conn // a duplicate of its own
	onAccept func(*Loop, *Conn)
	done     chan struct{} // closed when the task has ended

	current *Conn // the connection that each is being called with

	stopping bool
	waker    Waker // the task's

	// Connections have their options from the listening socket (tcp(7)), unless it speaks
	// MPTCP, which does not take all of them, or they had connected before Admit, and so
	// are accepted first.
	inheritsOptions bool
	backlogDrained  bool
}

func (a *acceptor) stop() {
	a.stopping = true
	a.waker.WakeOn(a.loop)
}

// Run implements Runner.
func (a *acceptor) Run(t *Task) {
	t.Resident()
	a.waker = t.Waker()
	if a.socket.loop == nil { // else each has panicked
		_ = a.loop.Attach(a.socket) // fails only while the engine ends
	}
	for !a.stopping && !a.loop.closing {
		if a.acceptAll(t) {
			t.Wait(time.Time{}, Interest{Conn: a.socket})
		}
	}
	// Of whom this loop was told, no other was, and another process may go on with the socket.
	a.socket.Detach()
	a.acceptAll(t)
	a.socket.Close()
	close(a.done)
}

// Panicked closes the connection on which each has panicked, and goes on accepting.
func (a *acceptor) Panicked(any) {
	if c := a.current; c != nil {
		a.current = nil
		_ = c.Close()
	}
	a.loop.Start(a)
}

// acceptAll accepts all who are there. If it cannot, it pauses and reports false.
func (a *acceptor) acceptAll(t *Task) (drained bool) {
	for !a.loop.closing {
		c, err := a.acceptOne()
		switch {
		case err == nil:
			a.current = c
			a.onAccept(a.loop, c)
			a.current = nil
			t.opsUsed++
			t.maybeYield()
		case errors.Is(err, unix.EAGAIN):
			a.backlogDrained = true
			a.socket.ready &^= canRead
			return true
		case !isPerConnError(err):
			a.loop.engine.options.Log.Error("cannot accept connections, trying again", "error", os.NewSyscallError("accept4", err), "pause", acceptRetryDelay)
			t.Wait(time.Now().Add(acceptRetryDelay))
			return false
		}
	}
	return true
}

// dupSocket returns another descriptor of a socket.
func dupSocket(raw syscall.RawConn) (fd int, err error) {
	outer := raw.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0) })
	return fd, errors.Join(outer, os.NewSyscallError("fcntl", err))
}

// acceptOne accepts one connection.
func (a *acceptor) acceptOne() (c *Conn, err error) {
	switch ln := a.socket; {
	case ln.loop != nil:
		c, err = ln.loop.poller.accept(ln)
	case ln.buffered != nil && len(ln.buffered.accepted) > 0:
		c, err = newAcceptedConn(ln.buffered.accepted[0])
		ln.buffered.accepted = ln.buffered.accepted[1:]
	default:
		c, err = acceptSocket(ln.fd)
	}
	if err == nil && !c.unix && !(a.inheritsOptions && a.backlogDrained) {
		_ = setTCPOptions(c.fd, a.loop.engine.options.Keepalive) // fails only for a connection that is dead
	}
	return c, err
}

// newAcceptedConn makes a connection of a descriptor that was accepted without its peer's address.
func newAcceptedConn(fd int) (*Conn, error) {
	peer, err := unix.Getpeername(fd)
	if err != nil { // it is gone already
		unix.Close(fd)
		return nil, unix.ECONNABORTED
	}
	c := &Conn{fd: fd}
	c.remote, c.unix = toAddrPort(peer)
	return c, nil
}

// acceptSocket accepts a connection from a listening socket.
func acceptSocket(ln int) (*Conn, error) {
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
		c.remote, _ = toAddrPort(&unix.SockaddrInet4{Addr: from.Addr, Port: decodePort(from.Port)})
	case unix.AF_INET6:
		from := (*unix.RawSockaddrInet6)(unsafe.Pointer(&peer))
		c.remote, _ = toAddrPort(&unix.SockaddrInet6{Addr: from.Addr, Port: decodePort(from.Port), ZoneId: from.Scope_id})
	default:
		c.unix = true
	}
	return c, nil
}

// decodePort reads the number of a port that is in network order.
func decodePort(n uint16) int {
	return int(binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, n)))
}

// isPerConnError reports whether an error of accept concerns one connection only: the
// next may be accepted at once. The list is that of accept(2), where Linux
// passes on errors that were pending on the new connection.
func isPerConnError(err error) bool {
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
	if fd, err = dupSocket(raw); err != nil {
		return -1, fmt.Errorf("take the socket: %w", err)
	}
	return fd, nil
}

// toAddrPort is a socket address in short form: zero, and true, for a Unix one.
func toAddrPort(sa unix.Sockaddr) (addr netip.AddrPort, isUnix bool) {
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

// toNetAddr is a socket address as package net has it.
func toNetAddr(sa unix.Sockaddr) net.Addr {
	if sa, ok := sa.(*unix.SockaddrUnix); ok {
		return &net.UnixAddr{Name: sa.Name, Net: "unix"}
	}
	addr, isUnix := toAddrPort(sa)
	if isUnix {
		return &net.UnixAddr{Net: "unix"}
	}
	return net.TCPAddrFromAddrPort(addr)
}
