//go:build linux

package reactor

import (
	"bytes"
	"os"

	"golang.org/x/sys/unix"
)

// A write wakes the process that reads the socket, and on a busy machine that process takes the CPU
// as soon as the system call returns. The loop resumes later, with cold caches. So when an
// iteration of the loop has several events to handle, small writes are queued and sent together at
// the end of the iteration.

const (
	maxPendingWrites   = 32      // limits the number of queued writes, so that the first one is not delayed for long
	maxQueuedWriteSize = 4 << 10 // longer writes are sent at once, without a copy
	minEventsToQueue   = 2       // in a loop iteration with fewer events than this, writes are sent at once instead of queued
)

// writeQueue holds data that the epoll poller has accepted for writing but not yet passed to the
// sockets.
type writeQueue struct {
	aio           aioWriter
	writeBuf      []byte         // holds the bytes of the queued writes; never reallocated, since they point into it
	pendingWrites []pendingWrite // at most one per socket, so that a short write cannot reorder data
	partialWrites map[connKey]*partialWrite
}

// partialWrite is the unsent remainder of a queued write, or its error. The socket accepts no
// further write until the remainder is sent.
type partialWrite struct {
	fd              int
	remaining       []byte
	errno           unix.Errno // set if the write failed permanently
	shutdownPending bool       // shut down the sending side after the remainder is sent
	closePending    bool       // the Conn is closed; close the socket after the remainder is sent
}

func (k *epoll) write(c *Conn, p []byte) (int, unix.Errno) {
	if t := k.flushQueuedWriteForConn(c); t != nil {
		return 0, t.errnoForNewWrite()
	}
	if len(p) > maxQueuedWriteSize || k.lastEventCount < minEventsToQueue {
		return sendSocket(c.fd, p)
	}
	if len(k.pendingWrites) == maxPendingWrites {
		k.flushWrites()
	}
	from := len(k.writeBuf)
	k.writeBuf = append(k.writeBuf, p...)
	k.pendingWrites = append(k.pendingWrites, pendingWrite{connKey: c.key, fd: c.fd, buf: k.writeBuf[from:]})
	return len(p), 0
}

// errnoForNewWrite returns the error for a new write to a socket whose previous write is still incomplete
// or has failed.
func (t *partialWrite) errnoForNewWrite() unix.Errno {
	switch {
	case t.errno != 0:
		return t.errno
	case t.shutdownPending:
		return unix.EPIPE
	}
	return unix.EAGAIN
}

// flushQueuedWriteForConn flushes the queue if it holds a write for c. It returns the partial write of c, or nil
// if everything was sent.
func (k *epoll) flushQueuedWriteForConn(c *Conn) *partialWrite {
	for i := range k.pendingWrites {
		if k.pendingWrites[i].connKey == c.key {
			k.flushWrites()
			break
		}
	}
	if len(k.partialWrites) == 0 {
		return nil
	}
	return k.partialWrites[c.key]
}

// flushWrites sends all queued writes, and records a partialWrite for each that was short or
// failed.
func (k *epoll) flushWrites() {
	k.aio.sendAll(k.pendingWrites)
	for i := range k.pendingWrites {
		switch l := &k.pendingWrites[i]; {
		case l.sent == len(l.buf):
		case l.errno == 0 || l.errno == unix.EAGAIN:
			k.partialWrites[l.connKey] = &partialWrite{fd: l.fd, remaining: bytes.Clone(l.buf[l.sent:])}
		default:
			t := &partialWrite{fd: l.fd}
			t.fail(l.errno)
			k.partialWrites[l.connKey] = t
		}
	}
	k.writeBuf, k.pendingWrites = k.writeBuf[:0], k.pendingWrites[:0]
}

// fail discards the remainder and shuts the socket down in both directions. The task that wrote the
// data may be waiting for a response, and the shutdown wakes it.
func (t *partialWrite) fail(errno unix.Errno) {
	t.remaining, t.errno = nil, errno
	_ = unix.Shutdown(t.fd, unix.SHUT_RDWR)
}

// resumeWrite continues the partial write, if any, of a socket that has become writable.
func (k *epoll) resumeWrite(id connKey) {
	t := k.partialWrites[id]
	if t == nil || t.errno != 0 {
		return
	}
	n, errno := sendSocket(t.fd, t.remaining)
	t.remaining = t.remaining[n:]
	if errno != 0 && errno != unix.EAGAIN {
		t.fail(errno)
	}
	switch {
	case len(t.remaining) > 0, t.errno != 0 && !t.closePending:
		return
	case t.closePending:
		unix.Close(t.fd)
	case t.shutdownPending:
		_ = shutdownWrite(t.fd)
	}
	delete(k.partialWrites, id)
}

func (k *epoll) closeWrite(c *Conn) error {
	if t := k.flushQueuedWriteForConn(c); t != nil {
		t.shutdownPending = true
		return nil
	}
	return shutdownWrite(c.fd)
}

func (k *epoll) closeSocket(c *Conn) error {
	if t := k.flushQueuedWriteForConn(c); t != nil && t.errno == 0 {
		t.closePending = true
		setLingerTimeout(c.fd)
		return nil
	}
	delete(k.partialWrites, c.key)
	return os.NewSyscallError("close", unix.Close(c.fd))
}
