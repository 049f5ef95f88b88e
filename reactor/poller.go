//go:build linux

package reactor

import (
	"golang.org/x/sys/unix"
)

// poller is the interface through which a loop does socket I/O and waits for events. It keeps the
// loop independent of epoll, so that a test can replace the kernel. All methods except wake and
// close are called only on the loop's thread.
type poller interface {
	// attach starts reporting the readiness of c's socket under c's key, beginning with its current
	// state. Initial writability need not be reported, because the caller assumes it.
	attach(c *Conn) error
	// detach stops reporting events for c, although events that are already queued may still
	// arrive. Output of c that the poller still holds moves to c.unsent, where attach finds it.
	detach(c *Conn)
	// wait returns the pending events. If there are none, it blocks until the given deadline, which
	// may also be noLimit or noWait. The slice is valid until the next call. The result woken is
	// true if the wake method was called since the previous call. The argument idle says that the
	// loop is mostly idle, and should release its Go scheduler processor (P) before it blocks.
	wait(until int64, idle bool) (events []event, woken bool, err error)
	// wake makes the current or the next wait return. Any goroutine may call it.
	wake()
	// The methods read and write never block. EAGAIN or a short write means that the socket is not
	// ready, and a later event reports when it is. If read returns more = true, another read is
	// worth trying without waiting for an event.
	//
	// A write can fail after it was accepted; an event and the next read or write then report the
	// failure. Accepted data is delivered to a peer that reads it, even if c is closed afterwards.
	read(c *Conn, p []byte) (n int, more bool, errno unix.Errno)
	write(c *Conn, p []byte) (int, unix.Errno)
	// accept accepts a connection from a listening socket without blocking. EAGAIN means that the
	// backlog is empty; a later event reports a new connection.
	accept(ln *Conn) (*Conn, error)
	// unread reports whether c has data to read, even if no event has reported it yet.
	unread(c *Conn) bool
	// closeWrite shuts down the sending side once the data already written has been sent.
	closeWrite(c *Conn) error
	// closeSocket closes the socket of the attached connection c.
	closeSocket(c *Conn) error
	close()
}

// connKey identifies a connection to the poller by its slot in the loop's table and the slot's
// generation. The generation distinguishes late events of a closed connection from those of the
// next connection in the same slot.
type connKey struct{ slot, generation uint32 }

// event reports that the connection with the given key has become ready.
type event struct {
	connKey
	ready readiness
}

// readiness is a bit set of the states of a socket.
type readiness uint8

const (
	canRead readiness = 1 << iota
	// never reported alone after the peer has hung up; a write then returns the error
	canWrite
	hungUp // the peer has closed its side, or the connection is dead
	dead   // the connection is closed in both directions
)
