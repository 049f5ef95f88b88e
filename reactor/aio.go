//go:build linux

package reactor

import (
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// aio writes to several sockets by one call of the kernel, where there is no io_uring: by
// io_submit(2), which containers allow. On sockets there is nothing asynchronous about it: all
// is done when the call returns.
type aio struct {
	context  *aioRing // nil: not to be had, and each write is a call of its own
	blocks   [mostLetters]iocb
	pointers [mostLetters]*iocb
}

// iocb and ioEvent are those of the kernel's include/uapi/linux/aio_abi.h, on little-endian machines.
type iocb struct {
	data     uint64
	_, flags uint32
	op, _    uint16
	fd       uint32
	address  uint64
	length   uint64
	_        [3]uint64
}

type ioEvent struct {
	data, _   uint64
	result, _ int64
}

// aioRing is what a context points to: memory of the kernel's, with the results behind this head
// (fs/aio.c). To take them from there, as fio does, saves a call.
type aioRing struct {
	_, size                        uint32
	head, tail                     atomic.Uint32
	magic, _, incompatible, length uint32
}

const (
	aioWrite = 1          // IOCB_CMD_PWRITE
	aioMagic = 0xa10a10a1 // AIO_RING_MAGIC
)

// known reports whether the ring is laid out as it is here.
func (r *aioRing) known() bool {
	return r.magic == aioMagic && r.incompatible == 0 && uintptr(r.length) == unsafe.Sizeof(*r)
}

// reap notes in the letters what has become of them.
func (r *aioRing) reap(letters []letter) {
	results := unsafe.Slice((*ioEvent)(unsafe.Add(unsafe.Pointer(r), r.length)), r.size)
	tail := r.tail.Load()
	for i := r.head.Load(); i != tail; i = (i + 1) % r.size {
		l, result := &letters[results[i].data], results[i].result
		l.sent, l.errno = int(max(0, result)), unix.Errno(max(0, -result))
	}
	r.head.Store(tail)
}

// letter is what is to be written to a socket, and what has become of it.
type letter struct {
	key
	fd    int
	text  []byte
	sent  int
	errno unix.Errno
}

// open asks the kernel for a context, and keeps it if it works: older kernels and
// sandboxes have the calls, but not for sockets.
func (a *aio) open() {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(pair[0])
	defer unix.Close(pair[1])
	if _, _, errno := syscall.Syscall(unix.SYS_IO_SETUP, mostLetters, uintptr(unsafe.Pointer(&a.context)), 0); errno != 0 {
		return
	}
	if trial := []letter{{fd: pair[0], text: trialText}}; !a.context.known() || a.submit(trial) != 1 || trial[0].sent != len(trialText) {
		a.close()
	}
}

var trialText = []byte{0} // on no stack: see address

func (a *aio) close() {
	if a.context != nil {
		_, _, _ = syscall.Syscall(unix.SYS_IO_DESTROY, uintptr(unsafe.Pointer(a.context)), 0, 0)
		a.context = nil
	}
}

// send writes as much of each letter as its socket has room for.
func (a *aio) send(letters []letter) {
	done := 0
	if a.context != nil && len(letters) > 1 {
		done = a.submit(letters)
	}
	for i := done; i < len(letters); i++ {
		l := &letters[i]
		l.sent, l.errno = send(l.fd, l.text)
	}
}

// submit is send by one call. It returns how many of the letters the kernel has seen to. A broken
// pipe raises SIGPIPE, which a Go program does not mind.
func (a *aio) submit(letters []letter) int {
	for i := range letters {
		l := &letters[i]
		a.blocks[i] = iocb{data: uint64(i), flags: unix.RWF_NOWAIT, op: aioWrite, fd: uint32(l.fd), address: address(l.text), length: uint64(len(l.text))}
		a.pointers[i] = &a.blocks[i]
		l.errno = unix.EIO // until it is known
	}
	n, _, errno := syscall.RawSyscall(unix.SYS_IO_SUBMIT, uintptr(unsafe.Pointer(a.context)), uintptr(len(letters)), uintptr(unsafe.Pointer(&a.pointers)))
	if errno != 0 {
		return 0
	}
	a.context.reap(letters)
	return int(n)
}
