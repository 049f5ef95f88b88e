//go:build linux

package reactor_test

import (
	"log/slog"
	"net"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/reactor"
)

func TestMain(m *testing.M) {
	if role := childRoles[os.Getenv(childEnv)]; role != nil {
		role()
		return
	}
	goleak.VerifyTestMain(m)
}

// runnerFunc adapts a function to the Runner interface.
type runnerFunc func(*reactor.Task)

func (f runnerFunc) Run(t *reactor.Task) { f(t) }

// newEngine starts an engine that ends with the test.
func newEngine(t testing.TB, o reactor.Options) *reactor.Engine {
	t.Helper()
	if o.Log == nil {
		o.Log = slog.New(slog.NewTextHandler(os.Stderr, nil))
	}
	if o.Stall == 0 {
		o.Stall = time.Second
	}
	e, err := reactor.New(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(e.Close)
	return e
}

// startTask runs f as a task of the loop and returns a channel that is closed when f has ended.
func startTask(t testing.TB, l *reactor.Loop, f func(*reactor.Task)) <-chan struct{} {
	t.Helper()
	done := make(chan struct{})
	l.Post(func() {
		l.Start(runnerFunc(func(task *reactor.Task) {
			defer close(done)
			f(task)
		}))
	})
	return done
}

// waitDone waits until done is closed, and fails the test after a minute.
func waitDone(t testing.TB, done <-chan struct{}) {
	t.Helper()
	select {
	case <-done:
	case <-time.After(time.Minute):
		t.Fatal("not done after a minute")
	}
}

// syncLoop waits until the loop has finished its current work and run all functions posted earlier.
func syncLoop(l *reactor.Loop) {
	done := make(chan struct{})
	l.Post(func() { close(done) })
	<-done
}

// peerConn is the remote end of a test connection.
type peerConn interface {
	net.Conn
	CloseWrite() error
	SetLinger(seconds int) error
}

// tcpPair connects two TCP sockets over loopback, and returns a descriptor for adopt and its peer.
// Under TestOverTLS both ends use TLS.
func tcpPair(t testing.TB) (raw int, peer peerConn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	c, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	s, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	if usesTLS(t) {
		return tlsPair(t, s, c.(*net.TCPConn))
	}
	raw, err = reactor.Take(s)
	if err != nil {
		t.Fatal(err)
	}
	return raw, c.(*net.TCPConn)
}

// unixPair makes two connected sockets.
func unixPair(t testing.TB) (a, b int) {
	t.Helper()
	p, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	return p[0], p[1]
}

// adopt attaches fd to the loop, with TLS if fd came from handshakeTLS. It must be called on the
// loop.
func adopt(t testing.TB, l *reactor.Loop, fd int) *reactor.Conn {
	var c *reactor.Conn
	var err error
	if own, ok := pendingTLS.LoadAndDelete(fd); ok {
		c, err = l.AdoptTLS(fd, own.(*reactor.TLS))
	} else {
		c, err = l.Adopt(fd)
	}
	if err != nil {
		t.Errorf("adopt: %v", err)
	}
	return c
}

// TestLoopKeepsItsThread checks that a loop stays on one thread, even after yielding to the Go
// scheduler and after a task calls runtime.Goexit.
func TestLoopKeepsItsThread(t *testing.T) {
	l := newEngine(t, reactor.Options{Log: slog.New(slog.DiscardHandler)}).Loops()[0]
	var first int
	waitDone(t, startTask(t, l, func(*reactor.Task) { first = unix.Gettid() }))
	for range 10 {
		waitDone(t, startTask(t, l, func(task *reactor.Task) {
			for range 5 {
				task.Sleep(2 * time.Millisecond)
				if id := unix.Gettid(); id != first {
					t.Errorf("on thread %d, was on %d", id, first)
				}
			}
		}))
		waitDone(t, startTask(t, l, func(*reactor.Task) { runtime.Goexit() }))
	}
}

// An engine that is asked for io_uring logs one warning and uses epoll. Other values log nothing.
func TestEveryKernelRunsEpoll(t *testing.T) {
	for kernel, want := range map[reactor.Kernel]int{"": 0, reactor.Epoll: 0, reactor.IOUring: 1} {
		log := &logBuffer{}
		e := newEngine(t, reactor.Options{Loops: 2, Kernel: kernel, Log: slog.New(slog.NewTextHandler(log, nil))})
		if got := strings.Count(log.String(), "using epoll"); got != want || e.Kernel() != reactor.Epoll {
			t.Errorf("%q: runs %s with %d warnings, want epoll with %d", kernel, e.Kernel(), got, want)
		}
	}
}
