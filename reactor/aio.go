//go:build linux

package reactor

import (
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// aioWriter writes to several sockets with one system call. It uses io_submit(2), which containers
// allow. On sockets the call is not asynchronous: all writes have finished when it returns.
type aioWriter struct {
	context  *aioRing // nil if io_submit is unavailable; each write then takes its own system call
	blocks   [maxPendingWrites]iocb
	pointers [maxPendingWrites]*iocb
}

// iocb and ioEvent mirror the structs in the kernel's include/uapi/linux/aio_abi.h, on
// little-endian machines.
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

// aioRing is the header of the kernel memory that an AIO context points to (fs/aio.c). The
// completion events follow the header. Reading them directly, as fio does, saves a call to
// io_getevents.
type aioRing struct {
	_, size                        uint32
	head, tail                     atomic.Uint32
	magic, _, incompatible, length uint32
}

const (
	aioOpWrite = 1          // IOCB_CMD_PWRITE
	aioMagic   = 0xa10a10a1 // AIO_RING_MAGIC
)

// hasKnownLayout reports whether the kernel's ring header matches aioRing.
func (r *aioRing) hasKnownLayout() bool {
	return r.magic == aioMagic && r.incompatible == 0 && uintptr(r.length) == unsafe.Sizeof(*r)
}

// collectWriteResults copies each completion from the ring into its entry of writes, and empties the
// ring.
func (r *aioRing) collectWriteResults(writes []pendingWrite) {
	results := unsafe.Slice((*ioEvent)(unsafe.Add(unsafe.Pointer(r), r.length)), r.size)
	tail := r.tail.Load()
	for i := r.head.Load(); i != tail; i = (i + 1) % r.size {
		l, result := &writes[results[i].data], results[i].result
		l.sent, l.errno = int(max(0, result)), unix.Errno(max(0, -result))
	}
	r.head.Store(tail)
}

// pendingWrite is a queued write to one socket. The fields sent and errno receive the result of the
// write.
type pendingWrite struct {
	connKey
	fd    int
	buf   []byte
	sent  int
	errno unix.Errno
}

// open creates an AIO context and keeps it if a test write succeeds. Older kernels and some
// sandboxes have the system calls but do not support sockets.
func (a *aioWriter) open() {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(pair[0])
	defer unix.Close(pair[1])
	if _, _, errno := syscall.Syscall(unix.SYS_IO_SETUP, maxPendingWrites, uintptr(unsafe.Pointer(&a.context)), 0); errno != 0 {
		return
	}
	if trial := []pendingWrite{{fd: pair[0], buf: probeByte}}; !a.context.hasKnownLayout() || a.submit(trial) != 1 || trial[0].sent != len(probeByte) {
		a.close()
	}
}

var probeByte = []byte{0} // a global, because the kernel is given its address and Go may move stack memory

func (a *aioWriter) close() {
	if a.context != nil {
		_, _, _ = syscall.Syscall(unix.SYS_IO_DESTROY, uintptr(unsafe.Pointer(a.context)), 0, 0)
		a.context = nil
	}
}

// sendAll sends as much of each write as its socket has room for, and records the results in
// writes.
func (a *aioWriter) sendAll(writes []pendingWrite) {
	done := 0
	if a.context != nil && len(writes) > 1 {
		done = a.submit(writes)
	}
	for i := done; i < len(writes); i++ {
		l := &writes[i]
		l.sent, l.errno = sendSocket(l.fd, l.buf)
	}
}

// submit sends the writes with one io_submit call and returns how many of them the kernel
// processed. A broken pipe raises SIGPIPE, which the Go runtime ignores for sockets.
func (a *aioWriter) submit(writes []pendingWrite) int {
	for i := range writes {
		l := &writes[i]
		a.blocks[i] = iocb{data: uint64(i), flags: unix.RWF_NOWAIT, op: aioOpWrite, fd: uint32(l.fd), address: addressOf(l.buf), length: uint64(len(l.buf))}
		a.pointers[i] = &a.blocks[i]
		l.errno = unix.EIO // overwritten by the actual result
	}
	n, _, errno := syscall.RawSyscall(unix.SYS_IO_SUBMIT, uintptr(unsafe.Pointer(a.context)), uintptr(len(writes)), uintptr(unsafe.Pointer(&a.pointers)))
	if errno != 0 {
		return 0
	}
	a.context.collectWriteResults(writes)
	return int(n)
}

func addressOf(b []byte) uint64 { return uint64(uintptr(unsafe.Pointer(unsafe.SliceData(b)))) }
