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

// mostLetters is how many writes are gathered: the first is not to wait long for the last.
const mostLetters = 32

// outbox is what was written and is not in the sockets yet.
type outbox struct {
	aio     aio
	texts   []byte   // of the letters; it never grows, for they point into it
	letters []letter // one for a socket, so that what one has no room for cannot be overtaken
	trails  map[key]*trail
}

// trail is what has become of a letter that did not go whole. Nothing else is written before it has.
type trail struct {
	fd     int
	rest   []byte
	errno  unix.Errno // why it never will
	ended  bool       // the end of the outgoing direction is to follow
	closed bool       // the socket is open only for this
}

func (k *epoll) write(c *Conn, p []byte) (int, unix.Errno) {
	if t := k.settle(c); t != nil {
		return 0, t.refusal()
	}
	if len(p) > mostQueued || k.told < company {
		return send(c.fd, p)
	}
	if len(k.letters) == mostLetters {
		k.flush()
	}
	from := len(k.texts)
	k.texts = append(k.texts, p...)
	k.letters = append(k.letters, letter{key: c.key, fd: c.fd, text: k.texts[from:]})
	return len(p), 0
}

// refusal is what a write behind the trail is told.
func (t *trail) refusal() unix.Errno {
	switch {
	case t.errno != 0:
		return t.errno
	case t.ended:
		return unix.EPIPE
	}
	return unix.EAGAIN
}

// settle sends what was written to c, and returns what is left of it; nil: nothing.
func (k *epoll) settle(c *Conn) *trail {
	for i := range k.letters {
		if k.letters[i].key == c.key {
			k.flush()
			break
		}
	}
	if len(k.trails) == 0 {
		return nil
	}
	return k.trails[c.key]
}

// flush sends all letters.
func (k *epoll) flush() {
	k.aio.send(k.letters)
	for i := range k.letters {
		switch l := &k.letters[i]; {
		case l.sent == len(l.text):
		case l.errno == 0 || l.errno == unix.EAGAIN:
			k.trails[l.key] = &trail{fd: l.fd, rest: bytes.Clone(l.text[l.sent:])}
		default:
			t := &trail{fd: l.fd}
			t.fail(l.errno)
			k.trails[l.key] = t
		}
	}
	k.texts, k.letters = k.texts[:0], k.letters[:0]
}

// fail gives the trail up. Whoever has written it may wait for an answer: the end of the
// connection tells him.
func (t *trail) fail(errno unix.Errno) {
	t.rest, t.errno = nil, errno
	_ = unix.Shutdown(t.fd, unix.SHUT_RDWR)
}

// push goes on with the trail of a socket that has room again, if it has one.
func (k *epoll) push(id key) {
	t := k.trails[id]
	if t == nil || t.errno != 0 {
		return
	}
	n, errno := send(t.fd, t.rest)
	if t.rest = t.rest[n:]; errno != 0 && errno != unix.EAGAIN {
		t.fail(errno)
	}
	switch {
	case len(t.rest) > 0, t.errno != 0 && !t.closed:
		return
	case t.closed:
		unix.Close(t.fd)
	case t.ended:
		_ = shutdown(t.fd)
	}
	delete(k.trails, id)
}

func (k *epoll) closeWrite(c *Conn) error {
	if t := k.settle(c); t != nil {
		t.ended = true
		return nil
	}
	return shutdown(c.fd)
}

func (k *epoll) closeSocket(c *Conn) error {
	if t := k.settle(c); t != nil && t.errno == 0 {
		t.closed = true
		linger(c.fd)
		return nil
	}
	delete(k.trails, c.key)
	return os.NewSyscallError("close", unix.Close(c.fd))
}
