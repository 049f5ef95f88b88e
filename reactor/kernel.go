//go:build linux

package reactor

import (
	"golang.org/x/sys/unix"
)

// poller is what a loop asks of the operating system. Every method but wake and
// close is called on the loop's thread only.
type poller interface {
	// start is the first call on the loop's thread.
	start()
	// attach begins to report readiness of c's socket under c's key, the present
	// readiness first, but for room to write, which is taken for granted.
	attach(c *Conn) error
	// detach ends the reports; events already on their way may still come. What
	// the kernel interface has of c's bytes by then, c keeps in its luggage.
	detach(c *Conn)
	// wait tells what has happened. It waits for the first event until an instant at
	// most, or noLimit, or noWait. The events are good until the next wait. woken says
	// that wake was called since the last one. idle is for block.
	wait(until int64, idle bool) (events []event, woken bool, err error)
	// wake makes the present or the next wait return; any goroutine.
	wake()
	// read and write never block: EAGAIN, or less written than asked, means not
	// now, and a later event says when. more says that another read is worth
	// trying before that. A write may fail after it was taken, and be told of by
	// an event and the next read or write. What was taken arrives, if the peer
	// reads it, though c be closed behind it.
	read(c *Conn, p []byte) (n int, more bool, errno unix.Errno)
	write(c *Conn, p []byte) (int, unix.Errno)
	// accept takes a connection from a listening socket, and never blocks: EAGAIN means
	// that there is none, and a later event says when there is.
	accept(ln *Conn) (*Conn, error)
	// unread reports whether there is something to read, also if no event told.
	unread(c *Conn) bool
	// closeWrite ends the outgoing direction behind what was written.
	closeWrite(c *Conn) error
	// closeSocket closes c's socket, which is attached.
	closeSocket(c *Conn) error
	close()
}

const (
	maxQueuedWriteSize = 4 << 10 // longer writes are made at once, without a copy
	minEventsToQueue   = 2       // events in one turn that are worth gathering the answers to
)

// bufferedIO is what a detached connection carries to its next loop: bytes that are
// no longer in its socket, or not yet.
type bufferedIO struct {
	unread, unsent []byte
	accepted       []int // of a listening socket: descriptors
}

// connKey names a connection to the kernel: its slot in the loop's table, and the
// slot's generation, by which an event of a closed connection is told from one
// of its successor in the slot.
type connKey struct{ slot, generation uint32 }

// event says that the connection under the key has become ready.
type event struct {
	connKey
	ready readiness
}

// readiness is a set of what a socket is ready for.
type readiness uint8

const (
	canRead  readiness = 1 << iota
	canWrite           // never reported alone after hungUp: the write tells the error
	hungUp             // the peer has ended its side, or the connection is dead
	dead               // it is: nothing can be sent either
)
