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
	numRecvBuffers = 256      // that the kernel receives into: a power of two
	recvBufferSize = 16 << 10 // of which short messages touch the first page only
	maxHeldBuffers = 8        // buffers that a connection holds before its socket is left alone
	writeBufSize   = 256 << 10
)

// uring is the kernel interface by io_uring. What sockets receive lies in buffers
// of ours before a task reads it, and what tasks write goes with the next wait:
// in the best case a turn of the loop is one call of the kernel.
//
// With one thing to do in a turn there is nothing to gather, and what is written goes at once: the
// peer is at work on it while the task ends, and often has answered before the loop would sleep.
//
// A socket of which more comes than is read is left alone: it is read by hand then,
// as with epoll, until it is empty.
type uring struct {
	*ring
	eventfd    int
	alarm      alarm
	sockets    []socketState // by slot
	events     []event       // for the next wait
	lastEvents []event       // by the last one
	woken      bool

	recvMem     []byte                        // a ring by which the kernel gets buffers for what comes, and these
	bufRing     *[numRecvBuffers]bufRingEntry // the ring
	bufRingTail uint16                        // its end
	recvRanges  [numRecvBuffers]recvRange

	// What was written since requests were last submitted: one parcel for a socket,
	// so that what one has no room for cannot be overtaken.
	writeBuf    []byte
	queuedSends []queuedSend
	batch       uint32 // the number of that lot, from 1 on

	// partialWrites are what sockets had no room for, by the data of the request.
	partialWrites map[uint64][]byte

	accepted map[connKey][]int // by listening socket: descriptors that nobody has taken yet
}

// socketState is an attached socket.
type socketState struct {
	generation      uint32
	fd              int32 // -1: there is none in the slot
	batch           uint32
	first, last     uint16 // of the received buffers, from 1 on; 0: none
	held            uint16 // how many
	readError       uint16 // an errno; with over
	writeError      uint16
	inputEnded      bool // nothing comes any more
	armed           bool // the kernel receives, or accepts
	cancelling      bool // it was told not to
	pollingHangUp   bool // the kernel looks for a hang-up
	hungUp          bool // and has found one
	hasPartialWrite bool // a trail is under way
	writeClosed     bool // by closeWrite
	detaching       bool // what is cancelled is not begun again
}

// bufRingEntry is an io_uring_buf. The end of the ring of them lies in the first one.
type bufRingEntry struct {
	address uint64
	length  uint32
	id      uint16
	tail    uint16
}

// recvRange is what of a buffer was received and not read, and the next one of its socket.
type recvRange struct{ from, to, next uint16 }

// queuedSend is what was written to a socket: a part of the outbox.
type queuedSend struct {
	connKey
	from, to int
	request  uint32 // its number
}

// What a completion is about stands in the first byte of its data. The rest is the
// connection's key, or the number of a parcel.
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

func (k connKey) userData(tag uint64) uint64 { return tag | uint64(k.slot)<<32 | uint64(k.generation) }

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
	if k.eventfd, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK); err != nil {
		k.close()
		return nil, os.NewSyscallError("eventfd", err)
	}
	if k.recvMem, err = unix.Mmap(-1, 0, bufRingSize+numRecvBuffers*recvBufferSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE); err != nil {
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
		k.provideBuffer(id)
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
		panic(fmt.Sprintf("reactor: %v", err)) // it is ours, and was made to be enabled
	}
	k.pollReadable(k.eventfd, tagWake)
	k.pollReadable(k.alarm.fd, tagAlarm)
}

// pollReadable makes each event of the eventfd or the alarm a completion; the count need never be read.
func (k *uring) pollReadable(fd int, tag uint64) {
	k.queueRequest(request{op: opPoll, fd: int32(fd), length: pollMultishot, opFlags: unix.POLLIN, data: tag})
}

func (k *uring) wake() { signalEventfd(k.eventfd) }

// provideBuffer gives the kernel a buffer to receive into.
func (k *uring) provideBuffer(id uint16) {
	o := &k.bufRing[k.bufRingTail%numRecvBuffers]
	o.address, o.length, o.id = uint64(uintptr(unsafe.Pointer(&k.buffer(id)[0]))), recvBufferSize, id
	k.bufRingTail++
	// The kernel looks at it only when this thread calls it.
	k.bufRing[0].tail = k.bufRingTail
}

func (k *uring) buffer(id uint16) []byte {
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

// startRecv has the kernel receive whatever comes.
func (k *uring) startRecv(id connKey, s *socketState) {
	s.armed = true
	k.queueRequest(request{op: opReceive, flags: sqeBufferSelect, priority: recvMultishot, fd: s.fd, data: id.userData(tagRecv)})
}

// pollHangUp has the kernel tell of the hang-up of a socket that it does not receive from; after the
// end of the input, of the connection's.
func (k *uring) pollHangUp(id connKey, s *socketState) {
	if s.pollingHangUp || s.detaching {
		return
	}
	s.pollingHangUp = true
	var events uint32 // POLLHUP and POLLERR are always told
	if !s.inputEnded && !s.hungUp {
		events = unix.POLLRDHUP
	}
	k.queueRequest(request{op: opPoll, fd: s.fd, opFlags: events, data: id.userData(tagHangUp)})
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
		k.cancelRequest(c.key.userData(tagRecv))
	}
	if s.pollingHangUp {
		k.cancelRequest(c.key.userData(tagHangUp))
	}
	partialID := c.key.userData(tagPartialWrite)
	if s.hasPartialWrite {
		k.cancelRequest(partialID)
	}
	s.detaching = true
	for s.armed || s.pollingHangUp || s.hasPartialWrite {
		k.enter(1)
	}
	if unsent := k.partialWrites[partialID]; s.first != 0 || len(unsent) > 0 {
		if c.buffered == nil {
			c.buffered = &bufferedIO{}
		}
		c.buffered.unsent = unsent
		for s.first != 0 {
			var b [recvBufferSize]byte
			n := k.copyReceived(s, b[:])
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
	// A request keeps the socket open. A trail is to do so.
	if s.hasPartialWrite {
		setLingerTimeout(c.fd)
	}
	if s.armed {
		k.cancelRequest(c.key.userData(tagRecv))
	}
	if s.pollingHangUp {
		k.cancelRequest(c.key.userData(tagHangUp))
	}
	// Behind all requests that name the descriptor, before somebody else gets it.
	k.queueRequest(request{op: opClose, flags: sqeSkipSuccess, fd: s.fd, data: tagNone})
	*s = socketState{fd: -1}
	return nil
}

func (k *uring) closeWrite(c *Conn) error {
	s := &k.sockets[c.key.slot]
	k.flushSocket(s)
	s.writeClosed = true
	if s.hasPartialWrite {
		return nil // the end follows the trail
	}
	return shutdownWrite(c.fd)
}

func (k *uring) unread(c *Conn) bool { return k.sockets[c.key.slot].first != 0 || hasUnreadBytes(c.fd) }

func (k *uring) read(c *Conn, p []byte) (n int, more bool, errno unix.Errno) {
	s := &k.sockets[c.key.slot]
	n = k.copyReceived(s, p)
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
		k.startRecv(c.key, s) // it is empty
		return n, false, errno
	}
	return n, true, errno
}

// copyReceived reads what was received.
func (k *uring) copyReceived(s *socketState, p []byte) int {
	n := 0
	for n < len(p) && s.first != 0 {
		r := &k.recvRanges[s.first-1]
		taken := copy(p[n:], k.buffer(s.first - 1)[r.from:r.to])
		n += taken
		if r.from += uint16(taken); r.from == r.to {
			k.releaseFirstBuffer(s)
		}
	}
	return n
}

// releaseFirstBuffer gives the first of a socket's buffers back.
func (k *uring) releaseFirstBuffer(s *socketState) {
	id := s.first - 1
	s.first = k.recvRanges[id].next
	s.held--
	k.provideBuffer(id)
}

func (k *uring) write(c *Conn, p []byte) (int, unix.Errno) {
	s := &k.sockets[c.key.slot]
	if s.batch == k.batch && k.extendLastSend(c.key, p) {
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
	for len(k.writeBuf)+len(p) > writeBufSize { // it must not move: the requests say where it is
		k.enter(0)
	}
	from := len(k.writeBuf)
	k.writeBuf = append(k.writeBuf, p...)
	k.queuedSends = append(k.queuedSends, queuedSend{c.key, from, len(k.writeBuf), k.tail})
	s.batch = k.batch
	// Whole or not at all, which is then told, and now.
	k.queueRequest(request{
		op: opSend, flags: sqeSkipSuccess, fd: s.fd, address: addressOf(k.writeBuf[from:]), length: uint32(len(p)),
		opFlags: unix.MSG_DONTWAIT | unix.MSG_WAITALL | unix.MSG_NOSIGNAL, data: tagQueuedSend | uint64(len(k.queuedSends)-1),
	})
	return len(p), 0
}

// extendLastSend adds p to the last parcel, if that is the socket's and not on its way.
func (k *uring) extendLastSend(id connKey, p []byte) bool {
	last := &k.queuedSends[len(k.queuedSends)-1]
	if last.connKey != id || last.request-k.submitted >= ringRequests || len(k.writeBuf)+len(p) > writeBufSize {
		return false
	}
	k.writeBuf = append(k.writeBuf, p...)
	last.to = len(k.writeBuf)
	k.requests[last.request%ringRequests].length = uint32(last.to - last.from)
	return true
}

// flushSocket submits what was written to a socket, and finds out whether there was room.
func (k *uring) flushSocket(s *socketState) {
	for s.batch == k.batch { // once, unless the kernel is short of memory
		k.enter(0)
	}
}

// writeNow writes at once. If there is no room for all of p, it takes a little more than
// there is: when that has gone, there is room again.
func (k *uring) writeNow(c *Conn, s *socketState, p []byte) (int, unix.Errno) {
	n, errno := sendSocket(c.fd, p)
	if errno != 0 && errno != unix.EAGAIN || n == min(len(p), maxTransfer) {
		return n, errno
	}
	more := min(len(p)-n, recvBufferSize)
	k.sendRemainder(c.key, s, p[n:n+more])
	return n + more, 0
}

// sendRemainder has the kernel write p, which is kept, when there is room.
func (k *uring) sendRemainder(id connKey, s *socketState, p []byte) {
	p = bytes.Clone(p)
	data := id.userData(tagPartialWrite)
	k.partialWrites[data] = p
	s.hasPartialWrite = true
	k.queueRequest(request{
		op: opSend, fd: s.fd, address: addressOf(p), length: uint32(len(p)),
		opFlags: unix.MSG_WAITALL | unix.MSG_NOSIGNAL, data: data,
	})
}

// addressOf is where b lies. The collector moves nothing but stacks.
func addressOf(b []byte) uint64 { return uint64(uintptr(unsafe.Pointer(unsafe.SliceData(b)))) }

func (k *uring) wait(until int64, idle bool) ([]event, bool, error) {
	k.idle = idle
	if len(k.events) == 0 && !k.woken && k.alarm.set(until) {
		k.enter(1)
	} else {
		k.enter(0)
	}
	k.events, k.lastEvents = k.lastEvents[:0], k.events
	woken := k.woken
	k.woken = false
	return k.lastEvents, woken, nil
}

// enter submits requests, waits for so many completions at least, and sees to them.
func (k *uring) enter(minComplete uintptr) {
	if errno := k.ring.enter(minComplete); errno != 0 {
		panic(fmt.Sprintf("reactor: io_uring_enter: %v", errno)) // the descriptor is ours: a broken invariant
	}
	sent := k.submitted == k.tail
	for {
		for c, ok := k.nextCompletion(); ok; c, ok = k.nextCompletion() {
			k.handleCompletion(c)
		}
		if !k.hasOverflow() {
			break
		}
		k.ring.enter(0)
	}
	if sent { // and those parcels that did not go were told of
		k.writeBuf, k.queuedSends = k.writeBuf[:0], k.queuedSends[:0]
		k.batch++
	}
}

func (k *uring) handleCompletion(c completion) {
	tag, rest := c.data&tagMask, c.data&^tagMask
	switch tag {
	case tagNone:
		return
	case tagWake:
		k.woken = true
		if c.flags&cqeMore == 0 {
			k.pollReadable(k.eventfd, tag)
		}
		return
	case tagAlarm:
		k.alarm.markFired()
		if c.flags&cqeMore == 0 {
			k.pollReadable(k.alarm.fd, tag)
		}
		return
	case tagQueuedSend:
		k.handleShortSend(&k.queuedSends[rest], c.result)
		return
	}
	id := connKey{uint32(rest >> 32), uint32(rest)}
	s := &k.sockets[id.slot]
	if s.fd < 0 || s.generation != id.generation {
		s = nil // closed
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
		k.provideBuffer(uint16(c.flags >> 16))
	}
}

func (k *uring) addEvent(id connKey, r readiness) { k.events = append(k.events, event{id, r}) }

// handleRecv is what the kernel has received from s, or why it does not go on.
func (k *uring) handleRecv(id connKey, s *socketState, c completion) {
	ready := canRead
	switch errno := unix.Errno(-c.result); {
	case c.result > 0:
		k.appendBuffer(s, uint16(c.flags>>16), uint16(c.result))
		if s.held >= maxHeldBuffers && !s.cancelling {
			s.cancelling = true
			k.cancelRequest(id.userData(tagRecv))
		}
	case c.result == 0:
		s.inputEnded = true
		ready |= hungUp
	case errno == unix.ENOBUFS, errno == unix.ECANCELED: // it is read by hand
	default:
		s.inputEnded, s.readError, s.writeError = true, uint16(errno), uint16(unix.EPIPE)
		ready |= canWrite | hungUp | dead
	}
	if c.flags&cqeMore == 0 {
		s.armed, s.cancelling = false, false
		if ready&dead == 0 {
			k.pollHangUp(id, s)
		}
	}
	k.addEvent(id, ready)
}

// appendBuffer adds a buffer to those that a task is to read.
func (k *uring) appendBuffer(s *socketState, id, n uint16) {
	k.recvRanges[id] = recvRange{to: n}
	if s.first == 0 {
		s.first = id + 1
	} else {
		k.recvRanges[s.last-1].next = id + 1
	}
	s.last = id + 1
	s.held++
}

// handleHangUp is a hang-up of a socket that the kernel does not receive from.
func (k *uring) handleHangUp(id connKey, s *socketState, c completion) {
	s.pollingHangUp = false
	switch {
	case c.result < 0: // cancelled
	case c.result&(unix.POLLHUP|unix.POLLERR) != 0:
		k.addEvent(id, canRead|canWrite|hungUp|dead)
	default:
		k.addEvent(id, canRead|hungUp)
		s.hungUp = true
		k.pollHangUp(id, s)
	}
}

// handleShortSend is a parcel for which a socket had no room, or not enough.
func (k *uring) handleShortSend(p *queuedSend, result int32) {
	s := &k.sockets[p.slot]
	if errno := unix.Errno(-result); result < 0 && errno != unix.EAGAIN {
		s.writeError = uint16(errno)
		k.addEvent(p.connKey, canWrite)
		return
	}
	k.sendRemainder(p.connKey, s, k.writeBuf[p.from+max(0, int(result)):p.to])
}

// handleRemainderSent is the end of a trail.
func (k *uring) handleRemainderSent(id connKey, s *socketState, c completion) {
	data := id.userData(tagPartialWrite)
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
	case len(left) > 0: // an error came in between, and will be told
		k.sendRemainder(id, s, left)
		return
	case s.writeClosed:
		_ = shutdownWrite(int(s.fd))
	}
	k.addEvent(id, canWrite)
}
