//go:build linux

package reactor_test

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// TestOverTLS reruns the connection tests over TLS, which must make no difference to the user of a
// Conn.
func TestOverTLS(t *testing.T) {
	pgtest.Long(t)
	for name, test := range map[string]func(*testing.T){
		"attach to a closing engine": TestAttachToAClosingEngine,
		"back-pressure":              TestBackPressure,
		"close ends everything":      TestCloseEndsEverything,
		"closed by another task":     TestClosedByAnotherTask,
		"deadline moved":             TestDeadlineMovedUnderAParkedRead,
		"deadlines":                  TestDeadlines,
		"disarming":                  TestOnReadyWhenReadableAndDisarm,
		"echo":                       TestEchoOneByteAtATime,
		"half close and read on":     TestHalfCloseAndReadOn,
		"idle":                       TestIdleConnectionStartsRunner,
		"moving between loops":       TestMovingBetweenLoopsLosesNothing,
		"peer half-closes":           TestPeerHalfCloses,
		"reset while reading":        TestResetWhileReading,
		"reset while writing":        TestResetWhileWriting,
		"whichever comes first":      TestWaitForWhicheverComesFirst,
	} {
		t.Run(name, test)
	}
}

func usesTLS(t testing.TB) bool { return strings.Contains(t.Name(), "TLS/") }

// pendingTLS maps each descriptor returned by handshakeTLS to its *reactor.TLS, until adopt uses
// it.
var pendingTLS sync.Map

// tlsPair runs a TLS handshake over two connected sockets. It returns the server's descriptor and
// the client.
func tlsPair(t testing.TB, near net.Conn, peer *net.TCPConn) (raw int, _ peerConn) {
	t.Helper()
	raw, client := handshakeTLS(t, near, peer)
	return raw, tlsPeer{client, peer}
}

func handshakeTLS(t testing.TB, near, peer net.Conn) (raw int, client *tls.Conn) {
	t.Helper()
	own, roots := certificate()
	client = tls.Client(peer, &tls.Config{RootCAs: roots, ServerName: "localhost"})
	shaken := make(chan error, 1)
	go func() { shaken <- client.Handshake() }()
	server := reactor.NewTLS(near, &tls.Config{Certificates: []tls.Certificate{own}, DynamicRecordSizingDisabled: true}, false)
	if err := server.Handshake(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := <-shaken; err != nil {
		t.Fatal(err)
	}
	raw, err := reactor.TakeTLS(server)
	if err != nil {
		t.Fatal(err)
	}
	pendingTLS.Store(raw, server)
	t.Cleanup(func() { pendingTLS.CompareAndDelete(raw, server) }) // a later socket may reuse the descriptor number
	return raw, client
}

// tlsPeer is a TLS client whose CloseWrite shuts down both TLS and TCP.
type tlsPeer struct {
	*tls.Conn
	socket *net.TCPConn
}

func (f tlsPeer) CloseWrite() error {
	if err := f.Conn.CloseWrite(); err != nil {
		return err
	}
	return f.socket.CloseWrite()
}

func (f tlsPeer) SetLinger(seconds int) error { return f.socket.SetLinger(seconds) }

// An incomplete TLS record does not make a connection readable. A read returns all available data
// across record boundaries.
func TestTLSReadableIsAccurate(t *testing.T) {
	l := newEngine(t, reactor.Options{}).Loops()[0]
	fd, peer, below := holdingPair(t)
	done := startTask(t, l, func(task *reactor.Task) {
		c := adopt(t, l, fd)
		defer c.Close()
		task.Sleep(5 * time.Millisecond) // let the loop process all pending events
		if c.Readable() {
			t.Error("readable, and nothing was sent")
		}
		below.passBytes = 7
		peer.Write([]byte("one"))
		task.Sleep(5 * time.Millisecond)
		if c.Readable() {
			t.Error("readable by half a record")
		}
		if err := below.release(); err != nil {
			t.Error(err)
		}
		for _, word := range []string{"two", "three"} {
			peer.Write([]byte(word))
		}
		task.Sleep(5 * time.Millisecond)
		b := make([]byte, 5)
		for _, want := range []string{"onetw", "othre"} {
			if n, err := c.TryRead(b); string(b[:n]) != want || err != nil {
				t.Errorf("read %q, %v, want %q", b[:n], err, want)
			}
		}
		fired := false
		c.OnReady(runnerFunc(func(*reactor.Task) { fired = true }))
		task.Yield()
		if !fired {
			t.Error("crypto/tls has the last byte, and OnReady does not fire")
		}
		if n, err := c.TryRead(b); string(b[:n]) != "e" || err != nil || c.Readable() {
			t.Errorf("read %q, %v, readable after it: %v", b[:n], err, c.Readable())
		}
	})
	waitDone(t, done)
}

// TryWrite to a TLS client that reads nothing stops once the socket buffers and one record are
// full. All accepted data is delivered later.
func TestTLSTryWriteStopsAndLosesNothing(t *testing.T) {
	l := newEngine(t, reactor.Options{}).Loops()[0]
	fd, peer, _ := holdingPair(t)
	want := patternBytes(64 << 20)
	taken := 0
	done := startTask(t, l, func(task *reactor.Task) {
		c := adopt(t, l, fd)
		n, err := c.TryWrite(want)
		if err != nil || n == len(want) || n == 0 || c.Writable() {
			t.Errorf("took %d bytes, %v, writable after it: %v", n, err, c.Writable())
		}
		if more, err := c.TryWrite(want[n:]); more != 0 || err != nil {
			t.Errorf("full, and took %d more, %v", more, err)
		}
		taken = n
		if err := c.CloseWrite(); err != nil {
			t.Error(err)
		}
		if _, err := c.Write([]byte("x")); !errors.Is(err, syscall.EPIPE) {
			t.Errorf("write after CloseWrite: %v", err)
		}
		if n, err := c.Read(make([]byte, 1)); n != 0 || err != io.EOF {
			t.Errorf("read %d, %v", n, err)
		}
		c.Close()
	})
	time.Sleep(20 * time.Millisecond)
	got, err := io.ReadAll(peer)
	peer.Close()
	waitDone(t, done)
	if err != nil || !bytes.Equal(got, want[:taken]) {
		t.Errorf("%d bytes taken, %d arrived, %v", taken, len(got), err)
	}
}

// holdingConn is a TCP connection that can hold back the end of the data written to it.
type holdingConn struct {
	*net.TCPConn
	passBytes int    // bytes still to let through; negative means all
	held      []byte // data held back until release
}

func (h *holdingConn) Write(p []byte) (int, error) {
	if h.passBytes < 0 {
		return h.TCPConn.Write(p)
	}
	n := min(h.passBytes, len(p))
	h.passBytes -= n
	h.held = append(h.held, p[n:]...)
	_, err := h.TCPConn.Write(p[:n])
	return len(p), err
}

func (h *holdingConn) release() error {
	h.passBytes = -1
	_, err := h.TCPConn.Write(h.held)
	return err
}

// holdingPair is like tcpPair with TLS. It also returns the holdingConn beneath the peer's TLS
// layer.
func holdingPair(t testing.TB) (raw int, peer *tls.Conn, below *holdingConn) {
	t.Helper()
	plain, socket := tcpPair(t)
	file := os.NewFile(uintptr(plain), "near")
	defer file.Close()
	near, err := net.FileConn(file)
	if err != nil {
		t.Fatal(err)
	}
	below = &holdingConn{TCPConn: socket.(*net.TCPConn), passBytes: -1}
	raw, peer = handshakeTLS(t, near, below)
	return raw, peer, below
}

// A full buffer from Loop.Borrow is sent as a single TLS record.
func TestFullBufferIsOneRecord(t *testing.T) {
	l := newEngine(t, reactor.Options{}).Loops()[0]
	fd, _, below := holdingPair(t)
	done := startTask(t, l, func(*reactor.Task) {
		c := adopt(t, l, fd)
		defer c.Close()
		b := l.Borrow()
		defer l.Return(b)
		if n, err := c.Write(b); n != 16<<10 || err != nil {
			t.Errorf("wrote %d, %v", n, err)
		}
	})
	head := make([]byte, 5)
	if _, err := io.ReadFull(below, head); err != nil {
		t.Fatal(err)
	}
	if size := int(head[3])<<8 | int(head[4]); size < 16<<10 {
		t.Errorf("the first record has %d bytes", size)
	}
	waitDone(t, done)
}

// TestIdleTLSMemory limits the heap used by an idle TLS connection that has received a long record.
// The clients' TLS state is dropped, so it is not counted.
func TestIdleTLSMemory(t *testing.T) {
	pgtest.Long(t)
	const conns, most = 200, 8 << 10
	l := newEngine(t, reactor.Options{}).Loops()[0]
	connect := func() {
		fd, peer, below := holdingPair(t)
		idle := make(chan struct{})
		l.Post(func() {
			c := adopt(t, l, fd)
			left := 16 << 10
			var hear runnerFunc
			hear = func(task *reactor.Task) {
				b := l.Borrow()
				defer l.Return(b)
				n, err := c.TryRead(b)
				if err != nil && err != reactor.ErrAgain {
					return // closed by the engine
				}
				if left -= n; left == 0 {
					defer close(idle)
				}
				c.OnReady(hear)
			}
			c.OnReady(hear)
		})
		if _, err := peer.Write(make([]byte, 16<<10)); err != nil {
			t.Fatal(err)
		}
		waitDone(t, idle)
		below.held = nil
	}
	heap := func() int64 {
		runtime.GC()
		runtime.GC() // the second collection empties sync.Pools
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	connect()
	before := heap()
	for range conns {
		connect()
	}
	each := (heap() - before) / conns
	t.Logf("%d bytes for each of %d idle connections", each, conns)
	if each > most {
		t.Errorf("more than %d", most)
	}
}
