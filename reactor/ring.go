//go:build linux

package reactor

import (
	"os"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Constants from the kernel's include/uapi/linux/io_uring.h.

const (
	opPoll          = 6  // IORING_OP_POLL_ADD
	opAccept        = 13 // IORING_OP_ACCEPT
	opCancel        = 14 // IORING_OP_ASYNC_CANCEL
	opClose         = 19 // IORING_OP_CLOSE
	opSend          = 26 // IORING_OP_SEND
	opReceive       = 27 // IORING_OP_RECV
	sqeBufferSelect = 1 << 5
	sqeSkipSuccess  = 1 << 6 // IOSQE_CQE_SKIP_SUCCESS: only a failure produces a completion
	recvMultishot   = 1 << 1 // IORING_RECV_MULTISHOT
	acceptMultishot = 1 << 0 // IORING_ACCEPT_MULTISHOT
	pollMultishot   = 1 << 0 // IORING_POLL_ADD_MULTI
	cqeMore         = 1 << 1 // IORING_CQE_F_MORE

	// Only one thread submits requests, and the kernel defers completion work until that thread
	// waits, so that it never interrupts a task.
	setupFlags = 1<<3 | // IORING_SETUP_CQSIZE
		1<<6 | // IORING_SETUP_R_DISABLED: the submitter is the thread that enables the ring
		1<<7 | // IORING_SETUP_SUBMIT_ALL
		1<<12 | // IORING_SETUP_SINGLE_ISSUER
		1<<13 // IORING_SETUP_DEFER_TASKRUN, the newest of these flags (Linux 6.1)

	enterGetEvents = 1 << 0

	registerEnable  = 12 // IORING_REGISTER_ENABLE_RINGS
	registerBuffers = 22 // IORING_REGISTER_PBUF_RING

	sqCQOverflow = 1 << 1 // IORING_SQ_CQ_OVERFLOW
)

// ringParams is the kernel's struct io_uring_params.
type ringParams struct {
	sqEntries, cqEntries, flags, sqThreadCPU, sqThreadIdle, features, wqFD uint32
	_                                                                      [3]uint32
	sq                                                                     struct {
		head, tail, mask, entries, flags, dropped, array, _ uint32
		_                                                   uint64
	}
	cq struct {
		head, tail, mask, entries, overflow, cqes, flags, _ uint32
		_                                                   uint64
	}
}

// request is a submission queue entry (struct io_uring_sqe).
type request struct {
	op, flags uint8
	priority  uint16
	fd        int32
	_         uint64
	address   uint64
	length    uint32
	opFlags   uint32
	data      uint64

	_ [24]byte
}

// completion is a completion queue entry (struct io_uring_cqe).
type completion struct {
	data   uint64
	result int32
	flags  uint32
}

const (
	ringRequests    = 1024 // size of the submission queue
	ringCompletions = 4096 // size of the completion queue; the kernel buffers any overflow
)

// ring is an io_uring instance: a submission queue and a completion queue shared with the kernel.
type ring struct {
	fd         int
	ringMem    []byte // memory mapping of the submission and completion queues
	requestMem []byte
	requests   *[ringRequests]request
	tail       uint32 // total requests queued; the field submitted counts those that the kernel has taken
	submitted  uint32
	idle       bool // the loop is mostly idle, so it releases its Go scheduler processor before it blocks

	sqTail, sqFlags, cqHead, cqTail *uint32
	completions                     *[ringCompletions]completion
}

func newRing() (*ring, error) {
	p := ringParams{flags: setupFlags, cqEntries: ringCompletions}
	fd, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, ringRequests, uintptr(unsafe.Pointer(&p)), 0)
	if errno != 0 {
		return nil, os.NewSyscallError("io_uring_setup", errno)
	}
	r := &ring{fd: int(fd)}
	size := max(p.sq.array+ringRequests*4, p.cq.cqes+ringCompletions*uint32(unsafe.Sizeof(completion{})))
	var err error
	r.ringMem, err = unix.Mmap(r.fd, 0, int(size), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_POPULATE)
	if err == nil {
		r.requestMem, err = unix.Mmap(r.fd, 0x10000000, ringRequests*int(unsafe.Sizeof(request{})), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_POPULATE)
	}
	if err != nil {
		r.close()
		return nil, os.NewSyscallError("mmap", err)
	}
	at := func(offset uint32) *uint32 { return (*uint32)(unsafe.Pointer(&r.ringMem[offset])) }
	r.sqTail, r.sqFlags, r.cqHead, r.cqTail = at(p.sq.tail), at(p.sq.flags), at(p.cq.head), at(p.cq.tail)
	r.requests = (*[ringRequests]request)(unsafe.Pointer(&r.requestMem[0]))
	r.completions = (*[ringCompletions]completion)(unsafe.Pointer(&r.ringMem[p.cq.cqes]))
	for i := range uint32(ringRequests) { // submission queue index i always refers to request i
		*at(p.sq.array + 4*i) = i
	}
	return r, nil
}

func (r *ring) close() {
	if r.ringMem != nil {
		_ = unix.Munmap(r.ringMem)
	}
	if r.requestMem != nil {
		_ = unix.Munmap(r.requestMem)
	}
	unix.Close(r.fd)
}

func (r *ring) register(op int, arg unsafe.Pointer, n int) error {
	_, _, errno := syscall.Syscall6(unix.SYS_IO_URING_REGISTER, uintptr(r.fd), uintptr(op), uintptr(arg), uintptr(n), 0, 0)
	if errno != 0 {
		return os.NewSyscallError("io_uring_register", errno)
	}
	return nil
}

// queueRequest adds q to the submission queue, for the next io_uring_enter call, and returns its
// entry.
func (r *ring) queueRequest(q request) *request {
	for r.tail-r.submitted == ringRequests { // the submission queue is full
		r.submit()
	}
	at := &r.requests[r.tail%ringRequests]
	*at = q
	r.tail++
	return at
}

// submit passes the queued requests to the kernel without fetching completions.
func (r *ring) submit() {
	atomic.StoreUint32(r.sqTail, r.tail)
	n, _, errno := syscall.Syscall6(unix.SYS_IO_URING_ENTER, uintptr(r.fd), uintptr(r.tail-r.submitted), 0, 0, 0, 0)
	if errno == 0 {
		r.submitted += uint32(n)
	}
}

// submitAndWait submits the queued requests and waits until at least minComplete completions are available.
func (r *ring) submitAndWait(minComplete uintptr) unix.Errno {
	atomic.StoreUint32(r.sqTail, r.tail)
	var n uintptr
	var errno unix.Errno
	if minComplete == 0 { // a call that cannot block need not notify the Go scheduler
		n, _, errno = syscall.RawSyscall6(unix.SYS_IO_URING_ENTER, uintptr(r.fd), uintptr(r.tail-r.submitted), 0, enterGetEvents, 0, 0)
	} else {
		n, errno = blockingSyscall(r.idle, unix.SYS_IO_URING_ENTER, uintptr(r.fd), uintptr(r.tail-r.submitted), minComplete, enterGetEvents)
	}
	switch errno {
	case 0:
		r.submitted += uint32(n)
	case unix.EINTR, unix.EAGAIN, unix.EBUSY: // nothing was submitted, or the kernel is short of memory
		return 0
	}
	return errno
}

// nextCompletion removes and returns the oldest completion. ok is false if there is none.
func (r *ring) nextCompletion() (c completion, ok bool) {
	head := *r.cqHead // only this thread writes cqHead
	if head == atomic.LoadUint32(r.cqTail) {
		return c, false
	}
	c = r.completions[head%ringCompletions]
	atomic.StoreUint32(r.cqHead, head+1)
	return c, true
}

// hasCompletionOverflow reports whether the kernel holds completions that did not fit in the completion
// queue.
func (r *ring) hasCompletionOverflow() bool { return atomic.LoadUint32(r.sqFlags)&sqCQOverflow != 0 }
