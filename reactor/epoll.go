//go:build linux

package reactor

import (
	"cmp"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Reserved connection slot numbers, which identify the epoll events of the wake-up eventfd and of
// the deadline timerfd.
const (
	wakeSlot = ^uint32(iota)
	alarmSlot
)

// epoll implements poller. Each socket is registered once, edge-triggered, for reading, writing and
// the peer's hang-up.
type epoll struct {
	fd             int
	eventfd        int
	alarm          alarm
	raw            [128]unix.EpollEvent
	events         [128]event
	lastEventCount int // number of socket events that the last wait returned

	writeQueue // writes that are batched until the end of the loop iteration
}

func newEpoll() (*epoll, error) {
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("epoll_create1", err)
	}
	eventfd, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		unix.Close(fd)
		return nil, os.NewSyscallError("eventfd", err)
	}
	k := &epoll{fd: fd, eventfd: eventfd}
	// In edge-triggered mode every write to the eventfd is a separate event, so its counter never
	// has to be read.
	const edges = unix.EPOLLIN | unix.EPOLLET
	if err = k.alarm.open(); err == nil {
		err = cmp.Or(k.register(eventfd, edges, connKey{slot: wakeSlot}), k.register(k.alarm.fd, edges, connKey{slot: alarmSlot}))
	}
	if err != nil {
		k.close()
		return nil, err
	}
	k.writeBuf, k.partialWrites = make([]byte, 0, maxPendingWrites*maxQueuedWriteSize), make(map[connKey]*partialWrite)
	k.aio.open()
	return k, nil
}

func (k *epoll) close() {
	for _, t := range k.partialWrites {
		if t.closePending {
			unix.Close(t.fd)
		}
	}
	k.aio.close()
	k.alarm.close()
	unix.Close(k.eventfd)
	unix.Close(k.fd)
}

func (k *epoll) attach(c *Conn) error {
	if c.isListener {
		return k.register(c.fd, unix.EPOLLIN|unix.EPOLLET|unix.EPOLLEXCLUSIVE, c.key)
	}
	err := k.register(c.fd, unix.EPOLLIN|unix.EPOLLOUT|unix.EPOLLRDHUP|unix.EPOLLET, c.key)
	if err == nil && len(c.unsent) > 0 {
		k.partialWrites[c.key] = &partialWrite{fd: c.fd, remaining: c.unsent}
		c.unsent = nil
	}
	return err
}

// register adds fd to the epoll set. The slot and generation of id go into the event's 64 bits of
// user data, which x/sys calls Fd and Pad.
func (k *epoll) register(fd int, events uint32, id connKey) error {
	e := unix.EpollEvent{Events: events, Fd: int32(id.slot), Pad: int32(id.generation)}
	return os.NewSyscallError("epoll_ctl", unix.EpollCtl(k.fd, unix.EPOLL_CTL_ADD, fd, &e))
}

func (k *epoll) detach(c *Conn) {
	if t := k.flushQueuedWriteForConn(c); t != nil {
		c.unsent = t.remaining
		delete(k.partialWrites, c.key)
	}
	_ = unix.EpollCtl(k.fd, unix.EPOLL_CTL_DEL, c.fd, nil) // fails only for a descriptor that is not registered
}

func (k *epoll) wake() { signalEventfd(k.eventfd) }

func (k *epoll) wait(until int64, idle bool) (events []event, woken bool, err error) {
	if len(k.pendingWrites) > 0 {
		k.flushWrites()
	}
	got, errno := k.poll(k.alarm.armForDeadline(until), idle)
	if errno == unix.EINTR {
		return nil, false, nil
	}
	if errno != 0 {
		return nil, false, os.NewSyscallError("epoll_wait", errno)
	}
	n := 0
	for i := range k.raw[:got] {
		e := &k.raw[i]
		switch uint32(e.Fd) {
		case wakeSlot:
			woken = true
			continue
		case alarmSlot:
			k.alarm.markFired()
			continue
		}
		k.events[n] = event{connKey{uint32(e.Fd), uint32(e.Pad)}, toReadiness(e.Events)}
		if len(k.partialWrites) > 0 && k.events[n].ready&canWrite != 0 {
			k.resumeWrite(k.events[n].connKey)
		}
		n++
	}
	k.lastEventCount = n
	return k.events[:n], woken, nil
}

// poll fetches events into k.raw and returns their number. If the wait argument is true, it blocks
// until there is at least one.
func (k *epoll) poll(wait, idle bool) (int, unix.Errno) {
	if !wait { // a call that cannot block need not notify the Go scheduler
		n, _, errno := syscall.RawSyscall6(unix.SYS_EPOLL_PWAIT, uintptr(k.fd), uintptr(unsafe.Pointer(&k.raw)), uintptr(len(k.raw)), 0, 0, 0)
		return int(n), errno
	}
	const forever = ^uintptr(0) // a timeout of -1
	n, errno := blockingSyscall(idle, unix.SYS_EPOLL_PWAIT, uintptr(k.fd), uintptr(unsafe.Pointer(&k.raw)), uintptr(len(k.raw)), forever)
	return int(n), errno
}

func toReadiness(events uint32) readiness {
	var r readiness
	if events&unix.EPOLLIN != 0 {
		r |= canRead
	}
	if events&unix.EPOLLOUT != 0 {
		r |= canWrite
	}
	if events&unix.EPOLLRDHUP != 0 {
		r |= canRead | hungUp
	}
	if events&(unix.EPOLLHUP|unix.EPOLLERR) != 0 {
		r |= canRead | canWrite | hungUp | dead
	}
	return r
}

// read receives from the socket. A short read means that the socket is drained, so new data will
// trigger a new edge.
func (k *epoll) read(c *Conn, p []byte) (n int, more bool, errno unix.Errno) {
	n, errno = recvSocket(c.fd, p)
	return n, n == min(len(p), maxTransfer), errno
}

func (k *epoll) unread(c *Conn) bool { return hasUnreadBytes(c.fd) }

func (k *epoll) accept(ln *Conn) (*Conn, error) { return acceptSocket(ln.fd) }
