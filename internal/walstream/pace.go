package walstream

import (
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Each commit arrives in a separate packet, and waking up for a packet costs more than decoding it.
// So while no client query is waiting for the WAL stream, the socket is read in batches, with
// pauses in between.
const (
	batchPause = 100 * time.Millisecond
	batchBytes = 256 << 10 // a batch of at least this size is not followed by a pause
	// readerWindow is the interval over which client demand is tracked. After a client query has
	// needed the WAL stream, WAL is decoded without pauses for one to two such intervals.
	readerWindow = 500 * time.Millisecond

	// blockedRead is a threshold: a socket read that takes at least this long is assumed to have
	// waited for data.
	blockedRead = 50 * time.Microsecond
)

// pace records whether clients' reads currently depend on the WAL stream.
type pace struct {
	noted  atomic.Bool // a client query has needed the WAL stream in the current interval
	paused atomic.Bool
	resume chan struct{} // signaled to end a pause
}

// RecordDependentRead records that a client query needs the WAL stream to be up to date, so that WAL is
// decoded without pauses. It usually costs one atomic load.
func (s *Stream) RecordDependentRead() {
	if !s.pace.noted.Load() {
		s.pace.noted.Store(true)
		select {
		case s.pace.resume <- struct{}{}:
		default:
		}
	}
}

// Paused reports whether reading from the replication socket is paused because no client query has
// needed the WAL stream lately. Unread WAL may then be waiting in the socket.
func (s *Stream) Paused() bool { return s.pace.paused.Load() }

// batchingReader reads the replication connection, with a timeout and with pauses.
type batchingReader struct {
	pace    *pace
	conn    net.Conn
	socket  net.Conn // the connection below TLS
	timeout time.Duration

	windowEnd time.Time
	readers   bool // a client query needed the WAL stream in the previous interval
	drained   bool // the last read of the socket had to wait
	batch     int  // bytes since the socket was last drained
}

func (r *batchingReader) Read(p []byte) (int, error) {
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

// pause sleeps until the next batch. It raises the socket's low-water mark meanwhile, because
// otherwise every packet would wake the runtime's poller.
func (r *batchingReader) pause() {
	r.pace.paused.Store(true)
	defer r.pace.paused.Store(false)
	r.setReceiveLowWaterMark(batchBytes)
	defer r.setReceiveLowWaterMark(1)
	select {
	case <-r.pace.resume:
	case <-time.After(batchPause):
	}
}

func (r *batchingReader) setReceiveLowWaterMark(bytes int) {
	if socket, ok := r.socket.(syscall.Conn); ok {
		if raw, err := socket.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVLOWAT, bytes) })
		}
	}
}
