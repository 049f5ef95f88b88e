//go:build linux

package reactor

import (
	"golang.org/x/sys/unix"
)

// accept first drains the backlog with direct system calls, and then starts a multishot accept
// request. If an error ends that request, accept falls back to the direct call, which returns the
// error.

func (k *uring) accept(ln *Conn) (*Conn, error) {
	s := &k.sockets[ln.key.slot]
	if fds := k.accepted[ln.key]; len(fds) > 0 {
		k.accepted[ln.key] = fds[1:]
		return newAcceptedConn(fds[0])
	}
	if s.armed {
		return nil, unix.EAGAIN
	}
	c, err := acceptSocket(ln.fd)
	if err == unix.EAGAIN {
		s.armed = true
		k.queueRequest(request{op: opAccept, priority: acceptMultishot, fd: s.fd, opFlags: unix.SOCK_NONBLOCK | unix.SOCK_CLOEXEC, data: ln.key.encodeUserData(tagAccept)})
	}
	return c, err
}

// handleAccept handles a completion of the multishot accept: a new connection, or the end of the
// request.
func (k *uring) handleAccept(id connKey, s *socketState, c completion) {
	if c.result >= 0 {
		k.accepted[id] = append(k.accepted[id], int(c.result))
	}
	s.armed = c.flags&cqeMore != 0
	k.addEvent(id, canRead)
}

// stopAccepting cancels the multishot accept request and waits for it to end. It returns the
// descriptors that the kernel has accepted but the loop has not yet taken.
func (k *uring) stopAccepting(ln *Conn) (fds []int) {
	s := &k.sockets[ln.key.slot]
	if s.armed {
		k.cancelRequest(ln.key.encodeUserData(tagAccept))
	}
	for s.armed {
		k.submitAndHandleCompletions(1)
	}
	fds = k.accepted[ln.key]
	delete(k.accepted, ln.key)
	return fds
}
