//go:build linux

package reactor_test

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/reactor"
)

func TestEchoOneByteAtATime(t *testing.T) {
	e := newEngine(t, reactor.Options{})
	l := e.Loops()[0]
	fd, peer := tcpPair(t)
	done := startTask(t, l, func(*reactor.Task) {
		c := adopt(t, l, fd)
		defer c.Close()
		b := make([]byte, 1)
		for {
			_, err := c.Read(b)
			if err == io.EOF {
				return
			}
			if err != nil {
				t.Error(err)
				return
			}
			if _, err := c.Write(b); err != nil {
				t.Error(err)
				return
			}
		}
	})
	want := patternBytes(3000)
	go func() {
		for i := range want {
			peer.Write(want[i : i+1])
		}
		peer.CloseWrite()
	}()
	got, err := io.ReadAll(peer)
	if err != nil || !bytes.Equal(got, want) {
		t.Fatalf("echoed %d of %d bytes, %v", len(got), len(want), err)
	}
	waitDone(t, done)
}

// hugePayload is larger than the buffers of two sockets together.
var hugePayload = make([]byte, 32<<20)

// patternBytes returns n bytes whose values depend on their offset, so that lost or reordered data
// is detected.
//
//go:norace
func patternBytes(n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(i ^ i>>8 ^ i>>16)
	}
	return b
}

// A hang-up that arrives with the last bytes, or just after them, is detected once they are read,
// even though that read was short.
func TestPeerHalfCloses(t *testing.T) {
	for _, pause := range []time.Duration{0, 5 * time.Millisecond} {
		e := newEngine(t, reactor.Options{})
		l := e.Loops()[0]
		fd, peer := tcpPair(t)
		done := startTask(t, l, func(task *reactor.Task) {
			c := adopt(t, l, fd)
			defer c.Close()
			b := make([]byte, 100)
			n, err := c.Read(b)
			if string(b[:n]) != "last words" || err != nil {
				t.Errorf("read %q, %v", b[:n], err)
			}
			for range 2 {
				if n, err := c.Read(b); n != 0 || err != io.EOF {
					t.Errorf("at the end read %d, %v", n, err)
				}
			}
			if why := task.Wait(time.Time{}, reactor.Interest{Conn: c}); why != reactor.Ready {
				t.Errorf("wait at the end: %v", why)
			}
			// The other direction is still open.
			if _, err := c.Write([]byte("answer")); err != nil {
				t.Error(err)
			}
			if err := c.CloseWrite(); err != nil {
				t.Error(err)
			}
			if _, err := c.Write([]byte("x")); !errors.Is(err, syscall.EPIPE) {
				t.Errorf("write after CloseWrite: %v", err)
			}
		})
		peer.Write([]byte("last words"))
		time.Sleep(pause)
		peer.CloseWrite()
		got, err := io.ReadAll(peer)
		if string(got) != "answer" || err != nil {
			t.Errorf("peer read %q, %v", got, err)
		}
		waitDone(t, done)
		e.Close()
	}
}

func TestHalfCloseAndReadOn(t *testing.T) {
	e := newEngine(t, reactor.Options{})
	l := e.Loops()[0]
	fd, peer := tcpPair(t)
	done := startTask(t, l, func(*reactor.Task) {
		c := adopt(t, l, fd)
		defer c.Close()
		c.Write([]byte("request"))
		c.CloseWrite()
		got, err := io.ReadAll(c)
		if len(got) != 1<<20 || err != nil {
			t.Errorf("read %d bytes, %v", len(got), err)
		}
	})
	if got, err := io.ReadAll(peer); string(got) != "request" || err != nil {
		t.Errorf("peer read %q, %v", got, err)
	}
	peer.Write(make([]byte, 1<<20))
	peer.Close()
	waitDone(t, done)
}

// resetConn closes the peer's socket with RST instead of FIN.
func resetConn(peer peerConn) {
	if f, ok := peer.(tlsPeer); ok {
		peer = f.socket
	}
	peer.SetLinger(0)
	peer.Close()
}

func TestResetWhileReading(t *testing.T) {
	e := newEngine(t, reactor.Options{})
	l := e.Loops()[0]
	fd, peer := tcpPair(t)
	reading := make(chan struct{})
	done := startTask(t, l, func(*reactor.Task) {
		c := adopt(t, l, fd)
		defer c.Close()
		close(reading)
		n, err := c.Read(make([]byte, 10))
		var call *os.SyscallError
		if n != 0 || !errors.Is(err, syscall.ECONNRESET) || !errors.As(err, &call) {
			t.Errorf("read %d, %v", n, err)
		}
		if _, err := c.Write([]byte("x")); !errors.Is(err, syscall.EPIPE) {
			t.Errorf("write after the reset: %v", err)
		}
	})
	waitDone(t, reading)
	time.Sleep(5 * time.Millisecond)
	resetConn(peer)
	waitDone(t, done)
}

func TestResetWhileWriting(t *testing.T) {
	e := newEngine(t, reactor.Options{})
	l := e.Loops()[0]
	fd, peer := tcpPair(t)
	done := startTask(t, l, func(*reactor.Task) {
		c := adopt(t, l, fd)
		defer c.Close()
		n, err := c.Write(hugePayload)
		if n <= 0 || !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.EPIPE) {
			t.Errorf("wrote %d, %v", n, err)
		}
	})
	if _, err := io.ReadFull(peer, make([]byte, 1)); err != nil {
		t.Error(err)
	}
	time.Sleep(20 * time.Millisecond) // wait until both socket buffers are full
	resetConn(peer)
	waitDone(t, done)
}

func TestIdleConnectionStartsRunner(t *testing.T) {
	for name, speak := range map[string]func(peerConn){
		"reset": resetConn,
		"end":   func(p peerConn) { p.Close() },
		"data":  func(p peerConn) { p.Write([]byte("hello")) },
	} {
		t.Run(name, func(t *testing.T) {
			e := newEngine(t, reactor.Options{})
			l := e.Loops()[0]
			fd, peer := tcpPair(t)
			heard := make(chan string, 10)
			l.Post(func() {
				c := adopt(t, l, fd)
				c.OnReady(runnerFunc(func(task *reactor.Task) {
					b := make([]byte, 10)
					n, err := c.TryRead(b)
					switch {
					case errors.Is(err, syscall.ECONNRESET):
						heard <- "reset"
					case err == io.EOF:
						heard <- "end"
					case string(b[:n]) == "hello" && err == nil:
						heard <- "data"
					default:
						t.Errorf("read %q, %v", b[:n], err)
						close(heard)
					}
				}))
			})
			syncLoop(l)
			if s := e.Stat().Loops[0]; s.Tasks != 0 || s.Connections != 1 {
				t.Errorf("while idle: %+v", s)
			}
			speak(peer)
			if got := <-heard; got != name {
				t.Errorf("heard %q", got)
			}
			peer.Close() // OnReady fires once, so a second event starts nothing
			time.Sleep(5 * time.Millisecond)
			if len(heard) != 0 {
				t.Error("OnReady fired twice")
			}
		})
	}
}

func TestOnReadyWhenReadableAndDisarm(t *testing.T) {
	e := newEngine(t, reactor.Options{})
	l := e.Loops()[0]
	fd, peer := tcpPair(t)
	peer.Write([]byte("hello"))
	fired := make(chan struct{})
	done := startTask(t, l, func(task *reactor.Task) {
		c := adopt(t, l, fd)
		task.Wait(time.Time{}, reactor.Interest{Conn: c})
		c.OnReady(runnerFunc(func(*reactor.Task) { close(fired) }))
		task.Yield()
		c.TryRead(make([]byte, 100))
		c.OnReady(runnerFunc(func(*reactor.Task) { t.Error("disarmed, and fired") }))
		c.OnReady(nil)
		peer.Write([]byte("more"))
		task.Sleep(5 * time.Millisecond)
		c.Close()
	})
	waitDone(t, done)
	waitDone(t, fired)
}

func TestClosedByAnotherTask(t *testing.T) {
	waits := map[string]func(*reactor.Task, *reactor.Conn) error{
		"read":  func(_ *reactor.Task, c *reactor.Conn) error { _, err := c.Read(make([]byte, 1)); return err },
		"write": func(_ *reactor.Task, c *reactor.Conn) error { _, err := c.Write(hugePayload); return err },
		"wait": func(task *reactor.Task, c *reactor.Conn) error {
			if why := task.Wait(time.Time{}, reactor.Interest{Conn: c}); why != reactor.Ready {
				return errors.New(why.String())
			}
			_, err := c.TryRead(make([]byte, 1))
			return err
		},
	}
	for name, wait := range waits {
		t.Run(name, func(t *testing.T) {
			e := newEngine(t, reactor.Options{})
			l := e.Loops()[0]
			fd, _ := tcpPair(t)
			conn := make(chan *reactor.Conn, 1)
			waiter := startTask(t, l, func(task *reactor.Task) {
				c := adopt(t, l, fd)
				conn <- c
				if err := wait(task, c); err != net.ErrClosed {
					t.Errorf("got %v", err)
				}
			})
			c := <-conn
			closer := startTask(t, l, func(task *reactor.Task) {
				task.Sleep(10 * time.Millisecond)
				if err := c.Close(); err != nil {
					t.Error(err)
				}
				if err := c.Close(); err != net.ErrClosed {
					t.Errorf("second close: %v", err)
				}
			})
			waitDone(t, closer)
			waitDone(t, waiter)
		})
	}
}

// A duplicate descriptor keeps a closed connection registered with epoll, so its events still
// arrive. They must not reach the next connection in the same slot.
func TestStaleEventDoesNotReachTheSuccessor(t *testing.T) {
	e := newEngine(t, reactor.Options{})
	l := e.Loops()[0]
	first, firstPeer := tcpPair(t)
	second, secondPeer := tcpPair(t)
	third, _ := tcpPair(t)
	dup, err := unix.Dup(first)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(dup)
	done := startTask(t, l, func(task *reactor.Task) {
		adopt(t, l, first).Close()
		c := adopt(t, l, second)
		defer c.Close()
		firstPeer.Write([]byte("for the dead"))
		if why := task.Wait(time.Now().Add(20*time.Millisecond), reactor.Interest{Conn: c}); why != reactor.Deadline {
			t.Errorf("woken by %v", why)
		}
		if c.Readable() {
			t.Error("readable by another's data")
		}
		secondPeer.Write([]byte("mine"))
		b := make([]byte, 10)
		if n, err := c.Read(b); string(b[:n]) != "mine" || err != nil {
			t.Errorf("read %q, %v", b[:n], err)
		}
		adopt(t, l, third).Close()
	})
	waitDone(t, done)
}

func TestDeadlines(t *testing.T) {
	e := newEngine(t, reactor.Options{})
	l := e.Loops()[0]
	fd, peer := tcpPair(t)
	timedOut := func(err error) bool {
		var ne net.Error
		return errors.Is(err, os.ErrDeadlineExceeded) && errors.As(err, &ne) && ne.Timeout()
	}
	done := startTask(t, l, func(task *reactor.Task) {
		c := adopt(t, l, fd)
		defer c.Close()
		b := make([]byte, 10)
		start := time.Now()
		c.SetReadDeadline(start.Add(10 * time.Millisecond))
		if _, err := c.Read(b); !timedOut(err) {
			t.Errorf("read: %v", err)
		}
		if d := time.Since(start); d < 10*time.Millisecond {
			t.Errorf("read ended after %v", d)
		}
		peer.Write([]byte("x")) // an expired deadline fails a read even if data is available, as in package net
		task.Sleep(time.Millisecond)
		if _, err := c.Read(b); !timedOut(err) {
			t.Errorf("read after the deadline: %v", err)
		}
		c.SetReadDeadline(time.Time{})
		if n, err := c.Read(b); n != 1 || err != nil {
			t.Errorf("read without deadline: %d, %v", n, err)
		}
		c.SetWriteDeadline(time.Now().Add(300 * time.Millisecond))
		if n, err := c.Write(hugePayload); n == 0 || !timedOut(err) {
			t.Errorf("write: %d, %v", n, err)
		}
	})
	waitDone(t, done)
}

// A deadline set by other code on the loop applies to a Read that is already parked.
func TestDeadlineMovedUnderAParkedRead(t *testing.T) {
	e := newEngine(t, reactor.Options{})
	l := e.Loops()[0]
	fd, _ := tcpPair(t)
	conn := make(chan *reactor.Conn, 1)
	start := time.Now()
	reader := startTask(t, l, func(*reactor.Task) {
		c := adopt(t, l, fd)
		c.SetReadDeadline(start.Add(time.Hour))
		conn <- c
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("read: %v", err)
		}
	})
	c := <-conn
	l.Post(func() { c.SetDeadline(time.Now().Add(10 * time.Millisecond)) })
	waitDone(t, reader)
}

// TestUnread checks that Unread sees data before the loop has received the event for it.
func TestUnread(t *testing.T) {
	l := newEngine(t, reactor.Options{}).Loops()[0]
	a, b := unixPair(t)
	waitDone(t, startTask(t, l, func(*reactor.Task) {
		defer unix.Close(a)
		to := adopt(t, l, b)
		if to.Unread() {
			t.Error("nothing was sent")
		}
		if _, err := unix.Write(a, []byte("x")); err != nil {
			t.Error(err)
		}
		if !to.Unread() || to.Readable() {
			t.Errorf("unread: %t, and the loop says %t", to.Unread(), to.Readable())
		}
		to.Close()
		if to.Unread() {
			t.Error("closed, and there is something to read")
		}
	}))
}

func TestTryReadAndTryWriteNeverPark(t *testing.T) {
	e := newEngine(t, reactor.Options{})
	l := e.Loops()[0]
	a, b := unixPair(t)
	done := startTask(t, l, func(task *reactor.Task) {
		from, to := adopt(t, l, a), adopt(t, l, b)
		defer from.Close()
		defer to.Close()
		buffer := make([]byte, 1<<16)
		if n, err := to.TryRead(buffer); n != 0 || err != reactor.ErrAgain {
			t.Errorf("nothing there: %d, %v", n, err)
		}
		written := 0
		for from.Writable() {
			n, err := from.TryWrite(buffer)
			if err != nil {
				t.Fatal(err)
			}
			written += n
		}
		if n, err := from.TryWrite(buffer); n != 0 || err != nil {
			t.Errorf("full: %d, %v", n, err)
		}
		for read := 0; read < written; {
			task.Wait(time.Time{}, reactor.Interest{Conn: to})
			n, err := to.TryRead(buffer)
			if err != nil && err != reactor.ErrAgain {
				t.Fatal(err)
			}
			read += n
		}
		if why := task.Wait(time.Time{}, reactor.Interest{Conn: from, Write: true}); why != reactor.Ready {
			t.Errorf("room again: %v", why)
		}
	})
	waitDone(t, done)
}

func TestAddresses(t *testing.T) {
	e := newEngine(t, reactor.Options{})
	l := e.Loops()[0]
	fd, peer := tcpPair(t)
	a, b := unixPair(t)
	defer unix.Close(b)
	done := startTask(t, l, func(*reactor.Task) {
		c, u := adopt(t, l, fd), adopt(t, l, a)
		if c.LocalAddr().String() != peer.RemoteAddr().String() || c.LocalAddr().Network() != "tcp" {
			t.Errorf("local %v", c.LocalAddr())
		}
		if u.LocalAddr().Network() != "unix" || u.RemoteAddr().Network() != "unix" {
			t.Errorf("unix: %v, %v", u.LocalAddr(), u.RemoteAddr())
		}
		c.Close()
		if got := c.RemoteAddr().String(); got != peer.LocalAddr().String() {
			t.Errorf("remote %v, once closed", got)
		}
		if c.LocalAddr() != nil {
			t.Errorf("local %v, once closed", c.LocalAddr())
		}
		u.Close()
	})
	waitDone(t, done)
}

// Misuse of a connection or a loop, such as two tasks reading one connection, panics at the faulty
// call.
func TestMisusePanics(t *testing.T) {
	e := newEngine(t, reactor.Options{})
	l := e.Loops()[0]
	fd, _ := tcpPair(t)
	conn := make(chan *reactor.Conn, 1)
	reader := startTask(t, l, func(*reactor.Task) {
		c := adopt(t, l, fd)
		conn <- c
		c.Read(make([]byte, 1))
	})
	c := <-conn
	wants := func(message string, f func()) {
		defer func() {
			if v, _ := recover().(string); !strings.Contains(v, message) {
				t.Errorf("panic %q, want %q", v, message)
			}
		}()
		f()
	}
	waitDone(t, startTask(t, l, func(task *reactor.Task) {
		wants("two tasks", func() { c.Read(make([]byte, 1)) })
		wants("two tasks", func() { task.Wait(time.Time{}, reactor.Interest{Conn: c}) })
		wants("that a task waits for", c.Detach)
		wants("that is attached", func() { l.Attach(c) })
		wants("not from Borrow", func() { l.Return(make([]byte, 3)) })
		wants("nil runner", func() { l.Start(nil) })
		b := l.Borrow()
		l.Return(b[:10])
		c.Close()
	}))
	waitDone(t, reader)
}
