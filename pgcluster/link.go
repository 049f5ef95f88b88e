package pgcluster

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/ports"
)

// Link is a TCP proxy that injects network faults on demand. The faults are independent of each
// other and apply to both open and new connections. It is safe for concurrent use.
//
// If the target server is down, a connection through a Link is accepted and then reset, rather than
// refused.
type Link struct {
	listener *net.TCPListener
	running  sync.WaitGroup // counts the link's goroutines; Close waits for them

	mu         sync.Mutex
	targets    []string // new connections go to these in rotation
	nextTarget int
	faults     faults
	changed    chan struct{} // closed, and replaced, when faults change
	open       map[*net.TCPConn]struct{}
}

type faults struct {
	delay     time.Duration
	blackhole bool
	refuse    bool
	closed    bool
}

// NewLink listens on a free port of 127.0.0.1 and relays to target, host:port.
func NewLink(target string) (*Link, error) {
	var listener net.Listener
	var err error
	for range 10 { // another process may take the port first
		listener, err = net.Listen("tcp4", ports.NextAddress())
		if err == nil {
			break
		}
	}
	if err != nil {
		return nil, fmt.Errorf("link to %s: %w", target, err)
	}
	return newLink(listener, target), nil
}

// NewLinkAt is like NewLink, but listens on the given IP:port address.
func NewLinkAt(address, target string) (*Link, error) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("link to %s: %w", target, err)
	}
	return newLink(listener, target), nil
}

func newLink(listener net.Listener, target string) *Link {
	l := &Link{
		targets:  []string{target},
		listener: listener.(*net.TCPListener),
		changed:  make(chan struct{}),
		open:     make(map[*net.TCPConn]struct{}),
	}
	l.running.Go(l.accept) // runs until Close
	return l
}

// Addr returns the host:port on which the link listens.
func (l *Link) Addr() string { return l.listener.Addr().String() }

// SetDelay delays every byte by d in each direction, including bytes already in transit. It does
// not limit throughput, and is accurate to about a millisecond.
func (l *Link) SetDelay(d time.Duration) { l.updateFaults(func(f *faults) { f.delay = d }) }

// Blackhole holds back all data and EOFs in both directions. Connections stay open, and new ones
// are accepted but receive nothing. The held data is delivered after Heal.
func (l *Link) Blackhole() { l.updateFaults(func(f *faults) { f.blackhole = true }) }

// Lead sends new connections to another target, like a virtual IP address that moves. Open
// connections are unaffected.
func (l *Link) Lead(target string) { l.Balance(target) }

// Balance sends new connections to the targets in turn, as a round-robin balancer does.
func (l *Link) Balance(first string, others ...string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.targets = append([]string{first}, others...)
}

// Refuse makes the link refuse new connections. Open connections are unaffected.
func (l *Link) Refuse() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.faults.refuse {
		return nil
	}
	l.updateFaultsLocked(func(f *faults) { f.refuse = true })
	// A socket that is shut down no longer listens, but keeps its port.
	return l.withListenerFD(func(fd int) error { return syscall.Shutdown(fd, syscall.SHUT_RD) })
}

// Heal removes all faults, including the delay. It does not restore connections that were reset.
func (l *Link) Heal() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.faults.refuse {
		if err := l.withListenerFD(func(fd int) error { return syscall.Listen(fd, syscall.SOMAXCONN) }); err != nil {
			return err
		}
	}
	l.updateFaultsLocked(func(f *faults) { *f = faults{closed: f.closed} })
	return nil
}

// Reset ends every open connection with a TCP reset on both sides.
func (l *Link) Reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for conn := range l.open {
		resetConn(conn)
	}
}

// Close resets every connection, stops listening and waits for the link's goroutines.
func (l *Link) Close() {
	l.updateFaults(func(f *faults) { f.closed = true })
	l.listener.Close()
	l.Reset()
	l.running.Wait()
}

func (l *Link) updateFaults(f func(*faults)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.updateFaultsLocked(f)
}

func (l *Link) updateFaultsLocked(f func(*faults)) {
	f(&l.faults)
	close(l.changed)
	l.changed = make(chan struct{})
}

// withListenerFD calls f with the file descriptor of the listening socket.
func (l *Link) withListenerFD(f func(fd int) error) error {
	raw, err := l.listener.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = raw.Control(func(fd uintptr) { failed = f(int(fd)) })
	return errors.Join(err, failed)
}

// waitForFaults waits for the duration that the hold function computes from the current faults, and
// calls that function again whenever the faults change. It reports whether the link is still open.
func (l *Link) waitForFaults(hold func(faults) time.Duration) bool {
	for {
		l.mu.Lock()
		now, changed := l.faults, l.changed
		l.mu.Unlock()
		if now.closed {
			return false
		}
		rest := hold(now)
		if rest <= 0 {
			return true
		}
		select {
		case <-changed:
		case <-time.After(rest):
		}
	}
}

const forever = time.Duration(math.MaxInt64)

func waitWhileRefusing(f faults) time.Duration {
	if f.refuse {
		return forever
	}
	return 0
}

func waitWhileBlackholed(f faults) time.Duration {
	if f.blackhole {
		return forever
	}
	return 0
}

func (l *Link) accept() {
	for l.waitForFaults(waitWhileRefusing) {
		conn, err := l.listener.AcceptTCP()
		if err != nil {
			// The link is refusing connections or closed, or file descriptors have run out.
			time.Sleep(time.Millisecond)
			continue
		}
		l.running.Go(func() { l.serve(conn) }) // runs until the connection ends
	}
}

// serve relays one client's connection.
func (l *Link) serve(client *net.TCPConn) {
	if !l.track(client) {
		return
	}
	defer l.closeAndUntrack(client)
	if !l.waitForFaults(waitWhileBlackholed) {
		return
	}
	l.mu.Lock()
	target := l.targets[l.nextTarget%len(l.targets)]
	l.nextTarget++
	l.mu.Unlock()
	conn, err := net.Dial("tcp", target)
	if err != nil {
		resetConn(client)
		return
	}
	server := conn.(*net.TCPConn)
	if !l.track(server) {
		return
	}
	defer l.closeAndUntrack(server)
	var both sync.WaitGroup
	both.Go(func() { l.relay(server, client) })
	both.Go(func() { l.relay(client, server) })
	both.Wait()
}

// track registers an open connection for Reset. If the link is already closed, it resets the
// connection and returns false.
func (l *Link) track(conn *net.TCPConn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.faults.closed {
		resetConn(conn)
		return false
	}
	l.open[conn] = struct{}{}
	return true
}

func (l *Link) closeAndUntrack(conn *net.TCPConn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.open, conn)
	conn.Close()
}

// chunk is the result of one read, with its time. The last chunk of a connection holds the error
// that ended it instead of bytes.
type chunk struct {
	bytes  []byte
	readAt time.Time
	err    error
}

// relay copies bytes from src to dst. It forwards an EOF, and resets both connections after any
// other error.
func (l *Link) relay(dst, src *net.TCPConn) {
	// The queue limits the data in transit, like the TCP window of a fast link with high latency.
	queue := make(chan chunk, 1024)
	var reading sync.WaitGroup
	reading.Go(func() { l.readChunks(src, queue) }) // runs until src ends or is reset below
	if err := l.writeChunks(dst, queue); err != nil {
		resetConn(src)
		resetConn(dst)
	}
	for range queue {
		// Drain the queue, so that the reader can finish.
	}
	reading.Wait()
}

// readChunks reads from src into queue until EOF or an error, and then closes queue.
func (l *Link) readChunks(src *net.TCPConn, queue chan<- chunk) {
	defer close(queue)
	buf := make([]byte, 32<<10)
	for {
		n, err := src.Read(buf)
		if n > 0 {
			queue <- chunk{bytes: bytes.Clone(buf[:n]), readAt: time.Now()}
		}
		if err != nil {
			queue <- chunk{readAt: time.Now(), err: err}
			return
		}
		l.waitForFaults(waitWhileBlackholed) // while this waits, the sender's TCP window fills
	}
}

// writeChunks writes each queued chunk to dst once its delay has passed. It returns nil after
// forwarding an EOF.
func (l *Link) writeChunks(dst *net.TCPConn, queue <-chan chunk) error {
	for c := range queue {
		open := l.waitForFaults(func(f faults) time.Duration {
			return max(waitWhileBlackholed(f), time.Until(c.readAt.Add(f.delay)))
		})
		if !open {
			return net.ErrClosed
		}
		if c.err == io.EOF {
			return dst.CloseWrite()
		}
		if c.err != nil {
			return c.err
		}
		if _, err := dst.Write(c.bytes); err != nil {
			return err
		}
	}
	return nil
}

// resetConn closes conn with a TCP reset instead of an orderly shutdown.
func resetConn(conn *net.TCPConn) {
	_ = conn.SetLinger(0) // fails on a closed connection only
	conn.Close()
}
