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

// acceptRetryDelay is how long accepting pauses after an error such as running out of file
// descriptors or memory.
const acceptRetryDelay = 100 * time.Millisecond

// Accept accepts the connections of ln on the engine's first loop only, and passes each to the
// callback as a non-blocking file descriptor. The callback owns the descriptor: it must close it or
// pass it to Loop.Welcome. In other respects Accept behaves like Engine.Admit.
func (e *Engine) Accept(ln net.Listener, each func(fd int, remote net.Addr)) (stop func(), err error) {
	return e.startAcceptors(ln, e.loops[:1], func(_ *Loop, c *Conn) { each(c.fd, c.RemoteAddr()) })
}

// Admit accepts the connections of ln on all loops of the engine. It passes every new connection,
// not yet attached to a loop, to the callback, on the loop that accepted it. The callback must
// attach the connection to some loop or close it, and must not block. If file descriptors run out,
// the loop logs the error and retries until some are free.
//
// The returned stop function ends accepting and leaves ln open; it must not be called on a loop.
// Until stop is called the socket keeps listening, even if ln is closed. Admit fails if ln is
// closed or is not a TCP or Unix listener.
func (e *Engine) Admit(ln net.Listener, each func(l *Loop, c *Conn)) (stop func(), err error) {
	return e.startAcceptors(ln, e.loops, each)
}

// startAcceptors starts a task that accepts the connections of ln on each of the given loops. The
// returned function stops these tasks.
func (e *Engine) startAcceptors(ln net.Listener, loops []*Loop, each func(*Loop, *Conn)) (stop func(), err error) {
	socket, ok := ln.(syscall.Conn)
	if !ok {
		return nil, fmt.Errorf("cannot accept on %T: not a socket", ln)
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil, fmt.Errorf("accept: %w", err)
	}
	if err := raw.Control(func(fd uintptr) { _ = unix.SetNonblock(int(fd), true) }); err != nil { // accept4 must never block a loop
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
		if !a.loop.Post(func() { a.loop.Start(a) }) { // the engine has stopped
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

// setListenerOptions sets TCP_NODELAY and the keepalive options on a listening socket, so that
// accepted connections inherit them.
func (e *Engine) setListenerOptions(ln syscall.RawConn) error {
	var err error
	outer := ln.Control(func(fd uintptr) { err = setTCPOptions(int(fd), e.options.Keepalive) })
	return errors.Join(outer, err)
}

// acceptor is the task that accepts connections from a listening socket on one loop. The kernel
// wakes one of the waiting loops, whose acceptor then drains the backlog. An acceptor is used only
// on its loop.
type acceptor struct {
	loop     *Loop
	socket   *Conn // this acceptor's own duplicate of the listening socket
	onAccept func(*Loop, *Conn)
	done     chan struct{} // closed when the task has ended

	current *Conn // the connection that onAccept is handling now

	stopping bool
	waker    Waker // wakes the acceptor's task

	// Accepted connections inherit the options of the listening socket (tcp(7)), with two
	// exceptions. First, an MPTCP listener rejects some options, and inheritsOptions is then false.
	// Second, connections that were already in the backlog when the options were set do not have
	// them. Those connections are accepted first, and backlogDrained is set once they are gone.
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
	if a.socket.loop == nil { // the socket is already attached if this task was restarted after a panic
		_ = a.loop.Attach(a.socket) // fails only while the engine is closing
	}
	for !a.stopping && !a.loop.closing {
		if a.acceptAll(t) {
			t.Wait(time.Time{}, Interest{Conn: a.socket})
		}
	}
	// Accept the remaining backlog before stopping. The kernel has notified only this loop of those
	// connections, so another process that keeps using the socket would not be woken for them.
	a.socket.Detach()
	a.acceptAll(t)
	a.socket.Close()
	close(a.done)
}

// Panicked closes the connection whose callback panicked, and restarts the acceptor.
func (a *acceptor) Panicked(any) {
	if c := a.current; c != nil {
		a.current = nil
		_ = c.Close()
	}
	a.loop.Start(a)
}

// acceptAll accepts connections until the backlog is empty. If accept fails for a reason that is
// not specific to one connection, it logs the error, waits for acceptRetryDelay and returns false.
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
			a.loop.engine.options.Log.Error("could not accept connection; retrying", "error", os.NewSyscallError("accept4", err), "pause", acceptRetryDelay)
			t.Wait(time.Now().Add(acceptRetryDelay))
			return false
		}
	}
	return true
}

// dupSocket returns a close-on-exec duplicate of the socket's file descriptor.
func dupSocket(raw syscall.RawConn) (fd int, err error) {
	outer := raw.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0) })
	return fd, errors.Join(outer, os.NewSyscallError("fcntl", err))
}

// acceptOne accepts one connection, and sets its TCP options unless it inherited them.
func (a *acceptor) acceptOne() (c *Conn, err error) {
	if ln := a.socket; ln.loop != nil {
		c, err = ln.loop.poller.accept(ln)
	} else {
		c, err = acceptSocket(ln.fd)
	}
	if err == nil && !c.unix && !(a.inheritsOptions && a.backlogDrained) {
		_ = setTCPOptions(c.fd, a.loop.engine.options.Keepalive) // fails only if the connection is already dead
	}
	return c, err
}

// acceptSocket accepts one connection from the listening socket ln and returns it detached.
func acceptSocket(ln int) (*Conn, error) {
	var peer unix.RawSockaddrAny
	size := uint32(unix.SizeofSockaddrAny)
	// unix.Accept4 would make an extra system call to query the socket's protocol.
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

// decodePort converts a port number from network byte order.
func decodePort(n uint16) int {
	return int(binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, n)))
}

// isPerConnError reports whether an error from accept affects only one connection, so that the next
// can be accepted at once. The list comes from accept(2): Linux reports errors that were already
// pending on the new connection.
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

// Take returns a duplicate of the file descriptor of c, and closes c. The caller owns the
// descriptor and can attach it to an event loop with Loop.Adopt. c must be a connection of package
// net, not of crypto/tls. No input is lost, because package net does not read ahead.
func Take(c net.Conn) (fd int, err error) {
	defer c.Close()
	s, ok := c.(syscall.Conn)
	if !ok {
		return -1, fmt.Errorf("cannot take socket from %T: not a socket", c)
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

// toAddrPort converts a socket address to a netip.AddrPort. For a Unix socket it returns the zero
// value and true.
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

// toNetAddr converts a socket address to a net.Addr.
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
