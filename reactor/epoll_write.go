//go:build linux

package reactor

import (
	"bytes"
	"os"

	"golang.org/x/sys/unix"
)

// A write wakes its reader, and on a busy machine that one takes the processor as soon as the call
// returns. The loop goes on later, with cold caches. So short writes are gathered while there are
// several things to do in a turn, and go together at its end.

// maxPendingWrites is how many writes are gathered: the first is not to wait long for the last.
const maxPendingWrites = 32

// writeQueue is what was written and is not in the sockets yet.
type writeQueue struct {
	aio           aioWriter
	writeBuf      []byte         // of the letters; it never grows, for they point into it
	pendingWrites []pendingWrite // one for a socket, so that what one has no room for cannot be overtaken
	partialWrites map[connKey]*partialWrite
}

// partialWrite is what has become of a letter that did not go whole. Nothing else is written before it has.
type partialWrite struct {
	fd              int
	remaining       []byte
	errno           unix.Errno // why it never will
	shutdownPending bool       // the end of the outgoing direction is to follow
	closePending    bool       // the socket is open only for this
}

func (k *epoll) write(c *Conn, p []byte) (int, unix.Errno) {
	if t := k.flushConn(c); t != nil {
		return 0, t.writeErrno()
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

// writeErrno is what a write behind the trail is told.
func (t *partialWrite) writeErrno() unix.Errno {
	switch {
	case t.errno != 0:
		return t.errno
	case t.shutdownPending:
		return unix.EPIPE
	}
	return unix.EAGAIN
}

// flushConn sends what was written to c, and returns what is left of it; nil: nothing.
func (k *epoll) flushConn(c *Conn) *partialWrite {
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

// flushWrites sends all letters.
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

// fail gives the trail up. Whoever has written it may wait for an answer: the end of the
// connection tells him.
func (t *partialWrite) fail(errno unix.Errno) {
	t.remaining, t.errno = nil, errno
	_ = unix.Shutdown(t.fd, unix.SHUT_RDWR)
}

// resumeWrite goes on with the trail of a socket that has room again, if it has one.
func (k *epoll) resumeWrite(id connKey) {
	t := k.partialWrites[id]
	if t == nil || t.errno != 0 {
		return
	}
	n, errno := sendSocket(t.fd, t.remaining)
	if t.remaining = t.remaining[n:]; errno != 0 && errno != unix.EAGAIN {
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
	if t := k.flushConn(c); t != nil {
		t.shutdownPending = true
		return nil
	}
	return shutdownWrite(c.fd)
}

func (k *epoll) closeSocket(c *Conn) error {
	if t := k.flushConn(c); t != nil && t.errno == 0 {
		t.closePending = true
		setLingerTimeout(c.fd)
		return nil
	}
	delete(k.partialWrites, c.key)
	return os.NewSyscallError("close", unix.Close(c.fd))
}
