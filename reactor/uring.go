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
	inBuffers    = 256      // that the kernel receives into: a power of two
	inBufferSize = 16 << 10 // of which short messages touch the first page only
	mostHeld     = 8        // buffers that a connection holds before its socket is left alone
	outboxSize   = 256 << 10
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
	eventfd int
	alarm   alarm
	sockets []stream // by slot
	events  []event  // for the next wait
	told    []event  // by the last one
	woken   bool

	memory   []byte            // a ring by which the kernel gets buffers for what comes, and these
	offers   *[inBuffers]offer // the ring
	offered  uint16            // its end
	received [inBuffers]received

	// What was written since requests were last submitted: one parcel for a socket,
	// so that what one has no room for cannot be overtaken.
	outbox  []byte
	parcels []parcel
	batch   uint32 // the number of that lot, from 1 on

	// trails are what sockets had no room for, by the data of the request.
	trails map[uint64][]byte

	accepted map[key][]int // by listening socket: descriptors that nobody has taken yet
}

// stream is an attached socket.
type stream struct {
	generation  uint32
	fd          int32 // -1: there is none in the slot
	batch       uint32
	first, last uint16 // of the received buffers, from 1 on; 0: none
	held        uint16 // how many
	readError   uint16 // an errno; with over
	writeError  uint16
	over        bool // nothing comes any more
	armed       bool // the kernel receives, or accepts
	stopping    bool // it was told not to
	watched     bool // the kernel looks for a hang-up
	hungUp      bool // and has found one
	full        bool // a trail is under way
	ended       bool // by closeWrite
	leaving     bool // what is cancelled is not begun again
}

// offer is an io_uring_buf. The end of the ring of them lies in the first one.
type offer struct {
	address uint64
	length  uint32
	id      uint16
	tail    uint16
}

// received is what of a buffer was received and not read, and the next one of its socket.
type received struct{ from, to, next uint16 }

// parcel is what was written to a socket: a part of the outbox.
type parcel struct {
	key
	from, to int
	request  uint32 // its number
}

// What a completion is about stands in the first byte of its data. The rest is the
// connection's key, or the number of a parcel.
const (
	aboutNothing = iota << 56
	aboutWake
	aboutAlarm
	aboutInput
	aboutHangUp
	aboutParcel
	aboutTrail
	aboutArrival
	aboutMask = 0xff << 56
)

const offersSize = inBuffers * int(unsafe.Sizeof(offer{}))

func (k key) data(about uint64) uint64 { return about | uint64(k.slot)<<32 | uint64(k.generation) }

func newUring() (*uring, error) {
	r, err := newRing()
	if err != nil {
		return nil, err
	}
	k := &uring{ring: r, eventfd: -1, batch: 1, outbox: make([]byte, 0, outboxSize), trails: map[uint64][]byte{}, accepted: map[key][]int{}}
	if err := k.alarm.open(); err != nil {
		k.close()
		return nil, err
	}
	if k.eventfd, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK); err != nil {
		k.close()
		return nil, os.NewSyscallError("eventfd", err)
	}
	if k.memory, err = unix.Mmap(-1, 0, offersSize+inBuffers*inBufferSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE); err != nil {
		k.close()
		return nil, os.NewSyscallError("mmap", err)
	}
	k.offers = (*[inBuffers]offer)(unsafe.Pointer(&k.memory[0]))
	arg := struct {
		ring         uint64
		entries      uint32
		group, flags uint16
		_            [3]uint64
	}{ring: uint64(uintptr(unsafe.Pointer(k.offers))), entries: inBuffers}
	if err := k.register(registerBuffers, unsafe.Pointer(&arg), 1); err != nil {
		k.close()
		return nil, err
	}
	for id := range uint16(inBuffers) {
		k.offer(id)
	}
	return k, nil
}

func (k *uring) close() {
	k.ring.close()
	k.alarm.close()
	if k.eventfd >= 0 {
		unix.Close(k.eventfd)
	}
	if k.memory != nil {
		_ = unix.Munmap(k.memory)
	}
}

func (k *uring) begin() {
	if err := k.register(registerEnable, nil, 0); err != nil {
		panic(fmt.Sprintf("reactor: %v", err)) // it is ours, and was made to be enabled
	}
	k.hear(k.eventfd, aboutWake)
	k.hear(k.alarm.fd, aboutAlarm)
}

// hear makes each event of the eventfd or the alarm a completion; the count need never be read.
func (k *uring) hear(fd int, about uint64) {
	k.put(request{op: opPoll, fd: int32(fd), length: multiPoll, opFlags: unix.POLLIN, data: about})
}

func (k *uring) wake() { wake(k.eventfd) }

// offer gives the kernel a buffer to receive into.
func (k *uring) offer(id uint16) {
	o := &k.offers[k.offered%inBuffers]
	o.address, o.length, o.id = uint64(uintptr(unsafe.Pointer(&k.buffer(id)[0]))), inBufferSize, id
	k.offered++
	// The kernel looks at it only when this thread calls it.
	k.offers[0].tail = k.offered
}

func (k *uring) buffer(id uint16) []byte {
	return k.memory[offersSize+int(id)*inBufferSize:][:inBufferSize]
}

func (k *uring) attach(c *Conn) error {
	for int(c.key.slot) >= len(k.sockets) {
		k.sockets = append(k.sockets, stream{fd: -1})
	}
	s := &k.sockets[c.key.slot]
	*s = stream{generation: c.key.generation, fd: int32(c.fd)}
	if c.listens {
		return nil
	}
	k.arm(c.key, s)
	if c.luggage != nil && len(c.luggage.unsent) > 0 {
		k.trail(c.key, s, c.luggage.unsent)
		c.luggage.unsent = nil
	}
	return nil
}

// arm has the kernel receive whatever comes.
func (k *uring) arm(id key, s *stream) {
	s.armed = true
	k.put(request{op: opReceive, flags: fromRing, priority: multishot, fd: s.fd, data: id.data(aboutInput)})
}

// watch has the kernel tell of the hang-up of a socket that it does not receive from; after the
// end of the input, of the connection's.
func (k *uring) watch(id key, s *stream) {
	if s.watched || s.leaving {
		return
	}
	s.watched = true
	var events uint32 // POLLHUP and POLLERR are always told
	if !s.over && !s.hungUp {
		events = unix.POLLRDHUP
	}
	k.put(request{op: opPoll, fd: s.fd, opFlags: events, data: id.data(aboutHangUp)})
}

func (k *uring) cancel(data uint64) {
	k.put(request{op: opCancel, flags: quietly, address: data, data: aboutNothing})
}

func (k *uring) detach(c *Conn) {
	if c.listens {
		c.luggage = &luggage{accepted: k.stopAccepting(c)}
	}
	s := &k.sockets[c.key.slot]
	k.settle(s)
	if s.armed {
		k.cancel(c.key.data(aboutInput))
	}
	if s.watched {
		k.cancel(c.key.data(aboutHangUp))
	}
	trail := c.key.data(aboutTrail)
	if s.full {
		k.cancel(trail)
	}
	s.leaving = true
	for s.armed || s.watched || s.full {
		k.enter(1)
	}
	if unsent := k.trails[trail]; s.first != 0 || len(unsent) > 0 {
		if c.luggage == nil {
			c.luggage = &luggage{}
		}
		c.luggage.unsent = unsent
		for s.first != 0 {
			var b [inBufferSize]byte
			n := k.take(s, b[:])
			c.luggage.unread = append(c.luggage.unread, b[:n]...)
		}
	}
	delete(k.trails, trail)
	*s = stream{fd: -1}
}

func (k *uring) closeSocket(c *Conn) error {
	if c.listens {
		for _, fd := range k.stopAccepting(c) {
			unix.Close(fd)
		}
	}
	s := &k.sockets[c.key.slot]
	k.settle(s)
	for s.first != 0 {
		k.drop(s)
	}
	// A request keeps the socket open. A trail is to do so.
	if s.full {
		linger(c.fd)
	}
	if s.armed {
		k.cancel(c.key.data(aboutInput))
	}
	if s.watched {
		k.cancel(c.key.data(aboutHangUp))
	}
	// Behind all requests that name the descriptor, before somebody else gets it.
	k.put(request{op: opClose, flags: quietly, fd: s.fd, data: aboutNothing})
	*s = stream{fd: -1}
	return nil
}

func (k *uring) closeWrite(c *Conn) error {
	s := &k.sockets[c.key.slot]
	k.settle(s)
	s.ended = true
	if s.full {
		return nil // the end follows the trail
	}
	return shutdown(c.fd)
}

func (k *uring) unread(c *Conn) bool { return k.sockets[c.key.slot].first != 0 || pending(c.fd) }

func (k *uring) read(c *Conn, p []byte) (n int, more bool, errno unix.Errno) {
	s := &k.sockets[c.key.slot]
	n = k.take(s, p)
	switch {
	case n > 0:
		return n, s.first != 0 || !s.armed, 0
	case s.over:
		return 0, true, unix.Errno(s.readError)
	case s.armed:
		return 0, false, unix.EAGAIN
	}
	n, errno = receive(c.fd, p)
	if errno == unix.EAGAIN || errno == 0 && 0 < n && n < min(len(p), maxTransfer) {
		k.arm(c.key, s) // it is empty
		return n, false, errno
	}
	return n, true, errno
}

// take reads what was received.
func (k *uring) take(s *stream, p []byte) int {
	n := 0
	for n < len(p) && s.first != 0 {
		r := &k.received[s.first-1]
		taken := copy(p[n:], k.buffer(s.first - 1)[r.from:r.to])
		n += taken
		if r.from += uint16(taken); r.from == r.to {
			k.drop(s)
		}
	}
	return n
}

// drop gives the first of a socket's buffers back.
func (k *uring) drop(s *stream) {
	id := s.first - 1
	s.first = k.received[id].next
	s.held--
	k.offer(id)
}

func (k *uring) write(c *Conn, p []byte) (int, unix.Errno) {
	s := &k.sockets[c.key.slot]
	if s.batch == k.batch && k.extend(c.key, p) {
		return len(p), 0
	}
	k.settle(s)
	switch {
	case s.ended:
		return 0, unix.EPIPE
	case s.writeError != 0:
		return 0, unix.Errno(s.writeError)
	case s.full:
		return 0, unix.EAGAIN
	case len(p) > mostQueued, len(k.told) < company:
		return k.writeNow(c, s, p)
	}
	for len(k.outbox)+len(p) > outboxSize { // it must not move: the requests say where it is
		k.enter(0)
	}
	from := len(k.outbox)
	k.outbox = append(k.outbox, p...)
	k.parcels = append(k.parcels, parcel{c.key, from, len(k.outbox), k.tail})
	s.batch = k.batch
	// Whole or not at all, which is then told, and now.
	k.put(request{
		op: opSend, flags: quietly, fd: s.fd, address: address(k.outbox[from:]), length: uint32(len(p)),
		opFlags: unix.MSG_DONTWAIT | unix.MSG_WAITALL | unix.MSG_NOSIGNAL, data: aboutParcel | uint64(len(k.parcels)-1),
	})
	return len(p), 0
}

// extend adds p to the last parcel, if that is the socket's and not on its way.
func (k *uring) extend(id key, p []byte) bool {
	last := &k.parcels[len(k.parcels)-1]
	if last.key != id || last.request-k.sent >= ringRequests || len(k.outbox)+len(p) > outboxSize {
		return false
	}
	k.outbox = append(k.outbox, p...)
	last.to = len(k.outbox)
	k.requests[last.request%ringRequests].length = uint32(last.to - last.from)
	return true
}

// settle submits what was written to a socket, and finds out whether there was room.
func (k *uring) settle(s *stream) {
	for s.batch == k.batch { // once, unless the kernel is short of memory
		k.enter(0)
	}
}

// writeNow writes at once. If there is no room for all of p, it takes a little more than
// there is: when that has gone, there is room again.
func (k *uring) writeNow(c *Conn, s *stream, p []byte) (int, unix.Errno) {
	n, errno := send(c.fd, p)
	if errno != 0 && errno != unix.EAGAIN || n == min(len(p), maxTransfer) {
		return n, errno
	}
	more := min(len(p)-n, inBufferSize)
	k.trail(c.key, s, p[n:n+more])
	return n + more, 0
}

// trail has the kernel write p, which is kept, when there is room.
func (k *uring) trail(id key, s *stream, p []byte) {
	p = bytes.Clone(p)
	data := id.data(aboutTrail)
	k.trails[data] = p
	s.full = true
	k.put(request{
		op: opSend, fd: s.fd, address: address(p), length: uint32(len(p)),
		opFlags: unix.MSG_WAITALL | unix.MSG_NOSIGNAL, data: data,
	})
}

// address is where b lies. The collector moves nothing but stacks.
func address(b []byte) uint64 { return uint64(uintptr(unsafe.Pointer(unsafe.SliceData(b)))) }

func (k *uring) wait(until int64, idle bool) ([]event, bool, error) {
	k.idle = idle
	if len(k.events) == 0 && !k.woken && k.alarm.set(until) {
		k.enter(1)
	} else {
		k.enter(0)
	}
	k.events, k.told = k.told[:0], k.events
	woken := k.woken
	k.woken = false
	return k.told, woken, nil
}

// enter submits requests, waits for so many completions at least, and sees to them.
func (k *uring) enter(least uintptr) {
	if errno := k.ring.enter(least); errno != 0 {
		panic(fmt.Sprintf("reactor: io_uring_enter: %v", errno)) // the descriptor is ours: a broken invariant
	}
	sent := k.sent == k.tail
	for {
		for c, ok := k.next(); ok; c, ok = k.next() {
			k.complete(c)
		}
		if !k.overflown() {
			break
		}
		k.ring.enter(0)
	}
	if sent { // and those parcels that did not go were told of
		k.outbox, k.parcels = k.outbox[:0], k.parcels[:0]
		k.batch++
	}
}

func (k *uring) complete(c completion) {
	about, rest := c.data&aboutMask, c.data&^aboutMask
	switch about {
	case aboutNothing:
		return
	case aboutWake:
		k.woken = true
		if c.flags&moreToCome == 0 {
			k.hear(k.eventfd, about)
		}
		return
	case aboutAlarm:
		k.alarm.rang()
		if c.flags&moreToCome == 0 {
			k.hear(k.alarm.fd, about)
		}
		return
	case aboutParcel:
		k.returned(&k.parcels[rest], c.result)
		return
	}
	id := key{uint32(rest >> 32), uint32(rest)}
	s := &k.sockets[id.slot]
	if s.fd < 0 || s.generation != id.generation {
		s = nil // closed
	}
	switch {
	case about == aboutArrival:
		k.arrival(id, s, c)
	case about == aboutTrail:
		k.trailed(id, s, c)
	case s != nil && about == aboutInput:
		k.input(id, s, c)
	case s != nil:
		k.hangUp(id, s, c)
	case c.result > 0 && about == aboutInput:
		k.offer(uint16(c.flags >> 16))
	}
}

func (k *uring) tell(id key, r readiness) { k.events = append(k.events, event{id, r}) }

// input is what the kernel has received from s, or why it does not go on.
func (k *uring) input(id key, s *stream, c completion) {
	ready := canRead
	switch errno := unix.Errno(-c.result); {
	case c.result > 0:
		k.hold(s, uint16(c.flags>>16), uint16(c.result))
		if s.held >= mostHeld && !s.stopping {
			s.stopping = true
			k.cancel(id.data(aboutInput))
		}
	case c.result == 0:
		s.over = true
		ready |= hungUp
	case errno == unix.ENOBUFS, errno == unix.ECANCELED: // it is read by hand
	default:
		s.over, s.readError, s.writeError = true, uint16(errno), uint16(unix.EPIPE)
		ready |= canWrite | hungUp | dead
	}
	if c.flags&moreToCome == 0 {
		s.armed, s.stopping = false, false
		if ready&dead == 0 {
			k.watch(id, s)
		}
	}
	k.tell(id, ready)
}

// hold adds a buffer to those that a task is to read.
func (k *uring) hold(s *stream, id, n uint16) {
	k.received[id] = received{to: n}
	if s.first == 0 {
		s.first = id + 1
	} else {
		k.received[s.last-1].next = id + 1
	}
	s.last = id + 1
	s.held++
}

// hangUp is a hang-up of a socket that the kernel does not receive from.
func (k *uring) hangUp(id key, s *stream, c completion) {
	s.watched = false
	switch {
	case c.result < 0: // cancelled
	case c.result&(unix.POLLHUP|unix.POLLERR) != 0:
		k.tell(id, canRead|canWrite|hungUp|dead)
	default:
		k.tell(id, canRead|hungUp)
		s.hungUp = true
		k.watch(id, s)
	}
}

// returned is a parcel for which a socket had no room, or not enough.
func (k *uring) returned(p *parcel, result int32) {
	s := &k.sockets[p.slot]
	if errno := unix.Errno(-result); result < 0 && errno != unix.EAGAIN {
		s.writeError = uint16(errno)
		k.tell(p.key, canWrite)
		return
	}
	k.trail(p.key, s, k.outbox[p.from+max(0, int(result)):p.to])
}

// trailed is the end of a trail.
func (k *uring) trailed(id key, s *stream, c completion) {
	data := id.data(aboutTrail)
	left := k.trails[data][max(0, c.result):]
	delete(k.trails, data)
	if s == nil {
		return
	}
	s.full = false
	switch errno := unix.Errno(-c.result); {
	case s.leaving:
		k.trails[data] = left
		return
	case c.result < 0:
		s.writeError = uint16(errno)
	case len(left) > 0: // an error came in between, and will be told
		k.trail(id, s, left)
		return
	case s.ended:
		_ = shutdown(int(s.fd))
	}
	k.tell(id, canWrite)
}
