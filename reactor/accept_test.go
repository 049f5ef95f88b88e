//go:build linux

package reactor_test

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/reactor"
)

func TestAccept(t *testing.T) {
	e := newEngine(t, reactor.Options{})
	for _, address := range []string{"127.0.0.1:0", "[::1]:0", filepath.Join(t.TempDir(), "socket")} {
		network := "tcp"
		if filepath.IsAbs(address) {
			network = "unix"
		}
		ln, err := net.Listen(network, address)
		if errors.Is(err, unix.EADDRNOTAVAIL) || errors.Is(err, unix.EAFNOSUPPORT) {
			t.Logf("there is no IPv6 here: %v", err)
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		type accepted struct {
			fd     int
			remote net.Addr
		}
		got := make(chan accepted, 10)
		stop, err := e.Accept(ln, func(fd int, remote net.Addr) { got <- accepted{fd, remote} })
		if err != nil {
			t.Fatal(err)
		}
		for range 3 {
			c, err := net.Dial(network, ln.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			a := <-got
			if a.remote.Network() != network || network == "tcp" && a.remote.String() != c.LocalAddr().String() {
				t.Errorf("remote %v of %v", a.remote, c.LocalAddr())
			}
			flags, err := unix.FcntlInt(uintptr(a.fd), unix.F_GETFL, 0)
			if err != nil || flags&unix.O_NONBLOCK == 0 {
				t.Errorf("flags %x, %v", flags, err)
			}
			unix.Close(a.fd)
			c.Close()
		}
		stop()
		stop()
		// The listener is still open after stop, and a new Accept can use it.
		c, err := net.Dial(network, ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		stop, err = e.Accept(ln, func(fd int, remote net.Addr) { got <- accepted{fd, remote} })
		if err != nil {
			t.Fatal(err)
		}
		unix.Close((<-got).fd)
		stop()
		ln.Close()
	}
	type other struct{ net.Listener }
	if _, err := e.Accept(other{}, nil); err == nil {
		t.Error("accepted on what is not a socket")
	}
}

// A panic in the Admit callback closes only that connection, and accepting continues.
func TestAdmitAfterAPanic(t *testing.T) {
	e := newEngine(t, reactor.Options{Log: slog.New(slog.DiscardHandler)})
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	got := make(chan struct{})
	stop, err := e.Admit(ln, func(_ *reactor.Loop, c *reactor.Conn) {
		if e.Stat().Loops[0].Panics == 0 {
			panic("the first")
		}
		_ = c.Close()
		close(got)
	})
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		c, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		_ = c.SetReadDeadline(time.Now().Add(10 * time.Second))
		if _, err := c.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("the connection was not closed: %v", err)
		}
	}
	waitDone(t, got)
	stop()
}

// A client that connects while one engine stops accepting and another continues is accepted exactly
// once.
func TestAdmitWhileAnotherStops(t *testing.T) {
	engines := []*reactor.Engine{newEngine(t, reactor.Options{Loops: 2}), newEngine(t, reactor.Options{Loops: 2})}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	got := make(chan string, 100)
	admit := func(e *reactor.Engine) (stop func()) {
		stop, err := e.Admit(ln, func(l *reactor.Loop, c *reactor.Conn) {
			if err := l.Attach(c); err != nil {
				t.Error(err)
			}
			got <- c.RemoteAddr().String()
			_ = c.Close()
		})
		if err != nil {
			t.Fatal(err)
		}
		return stop
	}
	stop := admit(engines[0])
	for round := range 300 {
		next := admit(engines[(round+1)%2])
		stopped := make(chan struct{})
		go func() {
			stop()
			close(stopped)
		}()
		for range 3 {
			c, err := net.Dial("tcp", ln.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			select {
			case remote := <-got:
				if remote != c.LocalAddr().String() {
					t.Errorf("accepted %s where %v had come", remote, c.LocalAddr())
				}
			case <-time.After(10 * time.Second):
				t.Fatalf("nobody accepted a client in round %d", round)
			}
			_ = c.Close()
		}
		waitDone(t, stopped)
		stop = next
	}
	stop()
	for _, e := range engines {
		for _, l := range e.Stat().Loops {
			if l.Connections != 0 {
				t.Errorf("there are %d connections", l.Connections)
			}
		}
	}
}

// Accepting fails while no file descriptor is free, and resumes by itself when one is available
// again.
func TestAcceptSurvivesDescriptorShortage(t *testing.T) {
	log := &logBuffer{}
	e := newEngine(t, reactor.Options{Log: slog.New(slog.NewTextHandler(log, nil))})
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	l := e.Loops()[0]
	stop, err := e.Accept(ln, func(fd int, _ net.Addr) {
		l.Post(func() {
			s := &echoRunner{conn: adopt(t, l, fd)}
			s.conn.OnReady(s)
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	client := startChild(t, "crowd") // a separate process, since this one will have no free descriptor
	free := useUpDescriptors(t)
	defer free()
	client.writeLine(ln.Addr(), 1)
	deadline := time.Now().Add(10 * time.Second)
	for !strings.Contains(log.String(), "too many open files") {
		if time.Now().After(deadline) {
			t.Fatal("the shortage was not logged")
		}
		time.Sleep(time.Millisecond)
	}
	if n := e.Stat().Loops[0].Connections; n != 0 {
		t.Errorf("accepted %d without a descriptor", n)
	}
	free()
	if got := client.readLine(); got != "connected" {
		t.Errorf("client: %s", got)
	}
}

// useUpDescriptors lowers the limit on open files and opens descriptors until it is reached. The
// returned function closes them and restores the limit.
func useUpDescriptors(t *testing.T) (free func()) {
	t.Helper()
	var old unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &old); err != nil {
		t.Fatal(err)
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 200, Max: old.Max}); err != nil {
		t.Fatal(err)
	}
	var open []int
	for {
		fd, err := unix.Dup(0)
		if err == unix.EMFILE {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		open = append(open, fd)
	}
	return sync.OnceFunc(func() {
		for _, fd := range open {
			unix.Close(fd)
		}
		if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &old); err != nil {
			t.Error(err)
		}
	})
}
