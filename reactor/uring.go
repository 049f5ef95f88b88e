//go:build linux

package reactor

import (
	"bytes"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	numRecvBuffers = 256      // buffers that the kernel receives into; must be a power of two
	recvBufferSize = 16 << 10 // a large size is cheap, because short messages touch only a buffer's first page
	maxHeldBuffers = 8        // a socket's multishot receive is cancelled once it has this many unread buffers
	writeBufSize   = 256 << 10
)

// uring is the poller that uses io_uring. The kernel receives into the poller's buffers before a
// task reads, and writes are submitted with the next wait. In the best case an iteration of the
// loop makes a single system call.
//
// In an iteration with only one event there is nothing to batch, so writes are sent at once. The
// peer then works while the task finishes, and has often responded before the loop would sleep.
//
// If a socket receives data faster than its task reads, the multishot receive is cancelled. The
// socket is then read with direct system calls, as with epoll, until it is drained.
type uring struct {
	*ring
	eventfd    int
	alarm      alarm
	sockets    []socketState // indexed by connKey.slot
	events     []event       // events that the next wait will return
	lastEvents []event       // events that the last wait returned
	woken      bool

	recvMem     []byte                        // mapping that holds bufRing, followed by the receive buffers
	bufRing     *[numRecvBuffers]bufRingEntry // ring through which free buffers are provided to the kernel
	bufRingTail uint16                        // tail index of bufRing
	recvRanges  [numRecvBuffers]recvRange

	// These fields hold the writes queued since requests were last submitted. Each socket has at
	// most one queuedSend, so that a short write cannot reorder its data.
	writeBuf    []byte
	queuedSends []queuedSend
	batch       uint32 // sequence number of the current batch of queued writes, starting at 1

	// partialWrites holds the data that sockets had no room for, keyed by the user_data value of
	// the io_uring request that sends it.
	partialWrites map[uint64][]byte

	accepted map[connKey][]int // per listening socket, descriptors that the kernel has accepted but the loop has not yet taken
}

// socketState is the io_uring poller's state for one attached socket.
type socketState struct {
	generation      uint32
	fd              int32 // -1 if the slot is unused
	batch           uint32
	first, last     uint16 // ends of the list of buffers with unread data, each as buffer ID + 1; 0 if empty
	held            uint16 // number of buffers with unread data
	readError       uint16 // errno of a failed receive, or 0 for EOF; valid once the input has ended
	writeError      uint16
	inputEnded      bool // EOF or a receive error has occurred
	armed           bool // a multishot receive or accept is active
	cancelling      bool // cancellation of the receive has been requested
	pollingHangUp   bool // a poll request for a hang-up is active
	hungUp          bool // the poll request for a hang-up has reported that the peer hung up
	hasPartialWrite bool // the remainder of a short write is being sent
	writeClosed     bool // the sending side has been shut down, or will be after the unsent data
	detaching       bool // the socket is leaving this loop, so cancelled requests are not restarted
}

// bufRingEntry is the kernel's struct io_uring_buf. The tail field of the first entry holds the
// tail index of the whole ring.
type bufRingEntry struct {
	address uint64
	length  uint32
	id      uint16
	tail    uint16
}

// recvRange is the unread part of a receive buffer. next links to the following buffer of the same
// socket.
type recvRange struct{ from, to, next uint16 }

// queuedSend is a queued write to one socket: the range from:to of uring.writeBuf.
type queuedSend struct {
	connKey
	from, to int
	request  uint32 // position of the request in the submission queue
}

// The top byte of a request's user data is a tag that gives the kind of request. The other bytes
// hold the connection's key, or the index of a queuedSend.
const (
	tagNone = iota << 56
	tagWake
	tagAlarm
	tagRecv
	tagHangUp
	tagQueuedSend
	tagPartialWrite
	tagAccept
	tagMask = 0xff << 56
)

const bufRingSize = numRecvBuffers * int(unsafe.Sizeof(bufRingEntry{}))

func (k connKey) encodeUserData(tag uint64) uint64 {
	return tag | uint64(k.slot)<<32 | uint64(k.generation)
}

func newUring() (*uring, error) {
	r, err := newRing()
	if err != nil {
		return nil, err
	}
	k := &uring{ring: r, eventfd: -1, batch: 1, writeBuf: make([]byte, 0, writeBufSize), partialWrites: map[uint64][]byte{}, accepted: map[connKey][]int{}}
	if err := k.alarm.open(); err != nil {
		k.close()
		return nil, err
	}
	k.eventfd, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		k.close()
		return nil, os.NewSyscallError("eventfd", err)
	}
	k.recvMem, err = unix.Mmap(-1, 0, bufRingSize+numRecvBuffers*recvBufferSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		k.close()
		return nil, os.NewSyscallError("mmap", err)
	}
	k.bufRing = (*[numRecvBuffers]bufRingEntry)(unsafe.Pointer(&k.recvMem[0]))
	arg := struct {
		ring         uint64
		entries      uint32
		group, flags uint16
		_            [3]uint64
	}{ring: uint64(uintptr(unsafe.Pointer(k.bufRing))), entries: numRecvBuffers}
	if err := k.register(registerBuffers, unsafe.Pointer(&arg), 1); err != nil {
		k.close()
		return nil, err
	}
	for id := range uint16(numRecvBuffers) {
		k.provideRecvBuffer(id)
	}
	return k, nil
}

func (k *uring) close() {
	k.ring.close()
	k.alarm.close()
	if k.eventfd >= 0 {
		unix.Close(k.eventfd)
	}
	if k.recvMem != nil {
		_ = unix.Munmap(k.recvMem)
	}
}

func (k *uring) start() {
	if err := k.register(registerEnable, nil, 0); err != nil {
		panic(fmt.Sprintf("reactor: %v", err)) // the ring was created disabled, so enabling it cannot fail
	}
	k.startReadablePoll(k.eventfd, tagWake)
	k.startReadablePoll(k.alarm.fd, tagAlarm)
}

// startReadablePoll starts a multishot poll on the wake-up eventfd or the deadline timerfd. Each signal
// produces a completion, so the descriptor never has to be read.
func (k *uring) startReadablePoll(fd int, tag uint64) {
	k.queueRequest(request{op: opPoll, fd: int32(fd), length: pollMultishot, opFlags: unix.POLLIN, data: tag})
}

func (k *uring) wake() { signalEventfd(k.eventfd) }

// provideRecvBuffer gives the kernel the buffer with the given ID to receive into.
func (k *uring) provideRecvBuffer(id uint16) {
	o := &k.bufRing[k.bufRingTail%numRecvBuffers]
	o.address, o.length, o.id = uint64(uintptr(unsafe.Pointer(&k.recvBuffer(id)[0]))), recvBufferSize, id
	k.bufRingTail++
	// No memory barrier is needed: the kernel reads the tail only during this thread's system
	// calls.
	k.bufRing[0].tail = k.bufRingTail
}

func (k *uring) recvBuffer(id uint16) []byte {
	return k.recvMem[bufRingSize+int(id)*recvBufferSize:][:recvBufferSize]
}

func (k *uring) attach(c *Conn) error {
	for int(c.key.slot) >= len(k.sockets) {
		k.sockets = append(k.sockets, socketState{fd: -1})
	}
	s := &k.sockets[c.key.slot]
	*s = socketState{generation: c.key.generation, fd: int32(c.fd)}
	if c.isListener {
		return nil
	}
	k.startRecv(c.key, s)
	if c.buffered != nil && len(c.buffered.unsent) > 0 {
		k.sendRemainder(c.key, s, c.buffered.unsent)
		c.buffered.unsent = nil
	}
	return nil
}

// startRecv starts a multishot receive on the socket.
func (k *uring) startRecv(id connKey, s *socketState) {
	s.armed = true
	k.queueRequest(request{op: opReceive, flags: sqeBufferSelect, priority: recvMultishot, fd: s.fd, data: id.encodeUserData(tagRecv)})
}

// startHangUpPoll starts a poll for a hang-up on a socket that has no active receive. If the peer has
// already closed its side, the poll waits for the connection to close completely.
func (k *uring) startHangUpPoll(id connKey, s *socketState) {
	if s.pollingHangUp || s.detaching {
		return
	}
	s.pollingHangUp = true
	var events uint32 // POLLHUP and POLLERR are always reported
	if !s.inputEnded && !s.hungUp {
		events = unix.POLLRDHUP
	}
	k.queueRequest(request{op: opPoll, fd: s.fd, opFlags: events, data: id.encodeUserData(tagHangUp)})
}

func (k *uring) cancelRequest(data uint64) {
	k.queueRequest(request{op: opCancel, flags: sqeSkipSuccess, address: data, data: tagNone})
}

func (k *uring) detach(c *Conn) {
	if c.isListener {
		c.buffered = &bufferedIO{accepted: k.stopAccepting(c)}
	}
	s := &k.sockets[c.key.slot]
	k.flushSocket(s)
	if s.armed {
		k.cancelRequest(c.key.encodeUserData(tagRecv))
	}
	if s.pollingHangUp {
		k.cancelRequest(c.key.encodeUserData(tagHangUp))
	}
	partialID := c.key.encodeUserData(tagPartialWrite)
	if s.hasPartialWrite {
		k.cancelRequest(partialID)
	}
	s.detaching = true
	for s.armed || s.pollingHangUp || s.hasPartialWrite {
		k.submitAndHandleCompletions(1)
	}
	if unsent := k.partialWrites[partialID]; s.first != 0 || len(unsent) > 0 {
		if c.buffered == nil {
			c.buffered = &bufferedIO{}
		}
		c.buffered.unsent = unsent
		for s.first != 0 {
			var b [recvBufferSize]byte
			n := k.copyReceivedData(s, b[:])
			c.buffered.unread = append(c.buffered.unread, b[:n]...)
		}
	}
	delete(k.partialWrites, partialID)
	*s = socketState{fd: -1}
}

func (k *uring) closeSocket(c *Conn) error {
	if c.isListener {
		for _, fd := range k.stopAccepting(c) {
			unix.Close(fd)
		}
	}
	s := &k.sockets[c.key.slot]
	k.flushSocket(s)
	for s.first != 0 {
		k.releaseFirstBuffer(s)
	}
	// An active request keeps the socket open. That is intended for a partial write; the other
	// requests are cancelled.
	if s.hasPartialWrite {
		setLingerTimeout(c.fd)
	}
	if s.armed {
		k.cancelRequest(c.key.encodeUserData(tagRecv))
	}
	if s.pollingHangUp {
		k.cancelRequest(c.key.encodeUserData(tagHangUp))
	}
	// Close through the ring, so that the descriptor number cannot be reused before the earlier
	// requests that refer to it are submitted.
	k.queueRequest(request{op: opClose, flags: sqeSkipSuccess, fd: s.fd, data: tagNone})
	*s = socketState{fd: -1}
	return nil
}

func (k *uring) closeWrite(c *Conn) error {
	s := &k.sockets[c.key.slot]
	k.flushSocket(s)
	s.writeClosed = true
	if s.hasPartialWrite {
		return nil // the shutdown happens after the partial write is sent
	}
	return shutdownWrite(c.fd)
}

func (k *uring) unread(c *Conn) bool { return k.sockets[c.key.slot].first != 0 || hasUnreadBytes(c.fd) }

func (k *uring) read(c *Conn, p []byte) (n int, more bool, errno unix.Errno) {
	s := &k.sockets[c.key.slot]
	n = k.copyReceivedData(s, p)
	switch {
	case n > 0:
		return n, s.first != 0 || !s.armed, 0
	case s.inputEnded:
		return 0, true, unix.Errno(s.readError)
	case s.armed:
		return 0, false, unix.EAGAIN
	}
	n, errno = recvSocket(c.fd, p)
	if errno == unix.EAGAIN || errno == 0 && 0 < n && n < min(len(p), maxTransfer) {
		k.startRecv(c.key, s) // the socket is drained
		return n, false, errno
	}
	return n, true, errno
}

// copyReceivedData copies data from the socket's receive buffers into p, and returns the number of
// bytes.
func (k *uring) copyReceivedData(s *socketState, p []byte) int {
	n := 0
	for n < len(p) && s.first != 0 {
		r := &k.recvRanges[s.first-1]
		taken := copy(p[n:], k.recvBuffer(s.first - 1)[r.from:r.to])
		n += taken
		r.from += uint16(taken)
		if r.from == r.to {
			k.releaseFirstBuffer(s)
		}
	}
	return n
}

// releaseFirstBuffer returns the socket's oldest receive buffer to the kernel.
func (k *uring) releaseFirstBuffer(s *socketState) {
	id := s.first - 1
	s.first = k.recvRanges[id].next
	s.held--
	k.provideRecvBuffer(id)
}

func (k *uring) write(c *Conn, p []byte) (int, unix.Errno) {
	s := &k.sockets[c.key.slot]
	if s.batch == k.batch && k.appendToLastQueuedSend(c.key, p) {
		return len(p), 0
	}
	k.flushSocket(s)
	switch {
	case s.writeClosed:
		return 0, unix.EPIPE
	case s.writeError != 0:
		return 0, unix.Errno(s.writeError)
	case s.hasPartialWrite:
		return 0, unix.EAGAIN
	case len(p) > maxQueuedWriteSize, len(k.lastEvents) < minEventsToQueue:
		return k.writeNow(c, s, p)
	}
	for len(k.writeBuf)+len(p) > writeBufSize { // queued requests point into writeBuf, so it must not be reallocated
		k.submitAndHandleCompletions(0)
	}
	from := len(k.writeBuf)
	k.writeBuf = append(k.writeBuf, p...)
	k.queuedSends = append(k.queuedSends, queuedSend{c.key, from, len(k.writeBuf), k.tail})
	s.batch = k.batch
	// With these flags the send never waits, and a short write counts as a failure, so it produces
	// a completion immediately.
	k.queueRequest(request{
		op: opSend, flags: sqeSkipSuccess, fd: s.fd, address: addressOf(k.writeBuf[from:]), length: uint32(len(p)),
		opFlags: unix.MSG_DONTWAIT | unix.MSG_WAITALL | unix.MSG_NOSIGNAL, data: tagQueuedSend | uint64(len(k.queuedSends)-1),
	})
	return len(p), 0
}

// appendToLastQueuedSend appends p to the last queued send and reports whether it could. That send must
// belong to the same socket and must not have been submitted yet.
func (k *uring) appendToLastQueuedSend(id connKey, p []byte) bool {
	last := &k.queuedSends[len(k.queuedSends)-1]
	if last.connKey != id || last.request-k.submitted >= ringRequests || len(k.writeBuf)+len(p) > writeBufSize {
		return false
	}
	k.writeBuf = append(k.writeBuf, p...)
	last.to = len(k.writeBuf)
	k.requests[last.request%ringRequests].length = uint32(last.to - last.from)
	return true
}

// flushSocket submits the socket's queued send, if any, and processes its result.
func (k *uring) flushSocket(s *socketState) {
	for s.batch == k.batch { // runs once, unless the kernel is short of memory
		k.submitAndHandleCompletions(0)
	}
}

// writeNow writes p with a direct system call. After a short write, it queues a small further piece
// of p as an io_uring send. The completion of that send signals that the socket is writable again.
func (k *uring) writeNow(c *Conn, s *socketState, p []byte) (int, unix.Errno) {
	n, errno := sendSocket(c.fd, p)
	if errno != 0 && errno != unix.EAGAIN || n == min(len(p), maxTransfer) {
		return n, errno
	}
	more := min(len(p)-n, recvBufferSize)
	k.sendRemainder(c.key, s, p[n:n+more])
	return n + more, 0
}

// sendRemainder copies p and asks the kernel to send it when the socket has room.
func (k *uring) sendRemainder(id connKey, s *socketState, p []byte) {
	p = bytes.Clone(p)
	data := id.encodeUserData(tagPartialWrite)
	k.partialWrites[data] = p
	s.hasPartialWrite = true
	k.queueRequest(request{
		op: opSend, fd: s.fd, address: addressOf(p), length: uint32(len(p)),
		opFlags: unix.MSG_WAITALL | unix.MSG_NOSIGNAL, data: data,
	})
}

// addressOf returns the address of b's first byte, for use by the kernel. b must not be on a stack,
// the only memory that the Go runtime moves.
func addressOf(b []byte) uint64 { return uint64(uintptr(unsafe.Pointer(unsafe.SliceData(b)))) }

func (k *uring) wait(until int64, idle bool) ([]event, bool, error) {
	k.idle = idle
	if len(k.events) == 0 && !k.woken && k.alarm.armForDeadline(until) {
		k.submitAndHandleCompletions(1)
	} else {
		k.submitAndHandleCompletions(0)
	}
	k.events, k.lastEvents = k.lastEvents[:0], k.events
	woken := k.woken
	k.woken = false
	return k.lastEvents, woken, nil
}

// submitAndHandleCompletions submits the queued requests, waits for at least minComplete completions and handles all
// that are available.
func (k *uring) submitAndHandleCompletions(minComplete uintptr) {
	if errno := k.ring.submitAndWait(minComplete); errno != 0 {
		panic(fmt.Sprintf("reactor: io_uring_enter: %v", errno)) // cannot fail while the ring's descriptor is valid
	}
	sent := k.submitted == k.tail
	for {
		for c, ok := k.nextCompletion(); ok; c, ok = k.nextCompletion() {
			k.handleCompletion(c)
		}
		if !k.hasCompletionOverflow() {
			break
		}
		k.ring.submitAndWait(0)
	}
	if sent { // all queued sends were submitted, and the short ones have been handled
		k.writeBuf, k.queuedSends = k.writeBuf[:0], k.queuedSends[:0]
		k.batch++
	}
}

func (k *uring) handleCompletion(c completion) {
	tag, payload := c.data&tagMask, c.data&^tagMask
	switch tag {
	case tagNone:
		return
	case tagWake:
		k.woken = true
		if c.flags&cqeMore == 0 {
			k.startReadablePoll(k.eventfd, tag)
		}
		return
	case tagAlarm:
		k.alarm.markFired()
		if c.flags&cqeMore == 0 {
			k.startReadablePoll(k.alarm.fd, tag)
		}
		return
	case tagQueuedSend:
		k.handleShortSend(&k.queuedSends[payload], c.result)
		return
	}
	id := connKey{uint32(payload >> 32), uint32(payload)}
	s := &k.sockets[id.slot]
	if s.fd < 0 || s.generation != id.generation {
		s = nil // the connection has been closed
	}
	switch {
	case tag == tagAccept:
		k.handleAccept(id, s, c)
	case tag == tagPartialWrite:
		k.handleRemainderSent(id, s, c)
	case s != nil && tag == tagRecv:
		k.handleRecv(id, s, c)
	case s != nil:
		k.handleHangUp(id, s, c)
	case c.result > 0 && tag == tagRecv:
		k.provideRecvBuffer(uint16(c.flags >> 16))
	}
}

func (k *uring) addEvent(id connKey, r readiness) { k.events = append(k.events, event{id, r}) }

// handleRecv handles a completion of the multishot receive: data, EOF or an error.
func (k *uring) handleRecv(id connKey, s *socketState, c completion) {
	ready := canRead
	switch errno := unix.Errno(-c.result); {
	case c.result > 0:
		k.appendUnreadBuffer(s, uint16(c.flags>>16), uint16(c.result))
		if s.held >= maxHeldBuffers && !s.cancelling {
			s.cancelling = true
			k.cancelRequest(id.encodeUserData(tagRecv))
		}
	case c.result == 0:
		s.inputEnded = true
		ready |= hungUp
	case errno == unix.ENOBUFS, errno == unix.ECANCELED: // not a socket error; later reads use direct system calls
	default:
		s.inputEnded, s.readError, s.writeError = true, uint16(errno), uint16(unix.EPIPE)
		ready |= canWrite | hungUp | dead
	}
	if c.flags&cqeMore == 0 {
		s.armed, s.cancelling = false, false
		if ready&dead == 0 {
			k.startHangUpPoll(id, s)
		}
	}
	k.addEvent(id, ready)
}

// appendUnreadBuffer adds a buffer with n received bytes to the socket's list of unread buffers.
func (k *uring) appendUnreadBuffer(s *socketState, id, n uint16) {
	k.recvRanges[id] = recvRange{to: n}
	if s.first == 0 {
		s.first = id + 1
	} else {
		k.recvRanges[s.last-1].next = id + 1
	}
	s.last = id + 1
	s.held++
}

// handleHangUp handles the completion of a poll request that waits for the peer to close the
// connection.
func (k *uring) handleHangUp(id connKey, s *socketState, c completion) {
	s.pollingHangUp = false
	switch {
	case c.result < 0: // the poll was cancelled
	case c.result&(unix.POLLHUP|unix.POLLERR) != 0:
		k.addEvent(id, canRead|canWrite|hungUp|dead)
	default:
		k.addEvent(id, canRead|hungUp)
		s.hungUp = true
		k.startHangUpPoll(id, s)
	}
}

// handleShortSend handles a queued send that failed or was only partly written.
func (k *uring) handleShortSend(p *queuedSend, result int32) {
	s := &k.sockets[p.slot]
	if errno := unix.Errno(-result); result < 0 && errno != unix.EAGAIN {
		s.writeError = uint16(errno)
		k.addEvent(p.connKey, canWrite)
		return
	}
	k.sendRemainder(p.connKey, s, k.writeBuf[p.from+max(0, int(result)):p.to])
}

// handleRemainderSent handles the completion of a request that sends the rest of a short write.
func (k *uring) handleRemainderSent(id connKey, s *socketState, c completion) {
	data := id.encodeUserData(tagPartialWrite)
	left := k.partialWrites[data][max(0, c.result):]
	delete(k.partialWrites, data)
	if s == nil {
		return
	}
	s.hasPartialWrite = false
	switch errno := unix.Errno(-c.result); {
	case s.detaching:
		k.partialWrites[data] = left
		return
	case c.result < 0:
		s.writeError = uint16(errno)
	case len(left) > 0: // an error interrupted the send; the retry will report it
		k.sendRemainder(id, s, left)
		return
	case s.writeClosed:
		_ = shutdownWrite(int(s.fd))
	}
	k.addEvent(id, canWrite)
}
