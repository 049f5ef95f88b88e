package walstream

import (
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Each commit arrives as a packet of its own, and waking up for it costs more than decoding it. So while no read
// depends on the stream, the socket is read in batches.
const (
	batchPause   = 100 * time.Millisecond
	batchBytes   = 256 << 10              // with this much since the last pause, the next one is skipped
	readerWindow = 500 * time.Millisecond // WAL is decoded at once for one to two of these after a read

	// blockedRead is the duration from which a read of the socket is assumed to have found it empty.
	blockedRead = 50 * time.Microsecond
)

// pace records whether reads depend on the stream.
type pace struct {
	noted  atomic.Bool // in the current window
	paused atomic.Bool
	resume chan struct{} // one slot: ends a pause
}

// NoteReader says that a read depends on the stream, so that WAL is decoded without delay. It costs an atomic load.
func (s *Stream) NoteReader() {
	if !s.pace.noted.Load() {
		s.pace.noted.Store(true)
		select {
		case s.pace.resume <- struct{}{}:
		default:
		}
	}
}

// Paused reports whether WAL may be waiting in the socket because no read has needed it lately.
func (s *Stream) Paused() bool { return s.pace.paused.Load() }

// pacedReader reads the replication connection, with a timeout and with pauses.
type pacedReader struct {
	pace    *pace
	conn    net.Conn
	socket  net.Conn // below TLS
	timeout time.Duration

	windowEnd time.Time
	readers   bool // in the previous window
	drained   bool // the last read had to wait
	batch     int  // bytes since the socket was last drained
}

func (r *pacedReader) Read(p []byte) (int, error) {
	now := time.Now()
	if now.After(r.windowEnd) {
		r.windowEnd, r.readers = now.Add(readerWindow), r.pace.noted.Swap(false)
		if err := r.conn.SetDeadline(now.Add(r.timeout)); err != nil {
			return 0, err
		}
	}
	if r.drained {
		if r.batch < batchBytes && !r.readers && !r.pace.noted.Load() {
			r.pause()
			now = time.Now()
		}
		r.batch = 0
	}
	n, err := r.conn.Read(p)
	r.batch += n
	r.drained = time.Since(now) > blockedRead
	return n, err
}

// pause sleeps. The kernel would wake the runtime's poller for every packet meanwhile, unless it has a low-water mark.
func (r *pacedReader) pause() {
	r.pace.paused.Store(true)
	defer r.pace.paused.Store(false)
	r.setLowWater(batchBytes)
	defer r.setLowWater(1)
	select {
	case <-r.pace.resume:
	case <-time.After(batchPause):
	}
}

func (r *pacedReader) setLowWater(bytes int) {
	if socket, ok := r.socket.(syscall.Conn); ok {
		if raw, err := socket.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVLOWAT, bytes) })
		}
	}
}
