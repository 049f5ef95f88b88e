//go:build linux

package reactor

import (
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestKeepalive checks that the engine's keepalive options replace those that a socket had before.
func TestKeepalive(t *testing.T) {
	for _, c := range []struct {
		say                       Keepalive
		on, idle, interval, count int
		user                      int
	}{
		{Keepalive{}, 0, 15, 15, 9, 0}, // package net's values remain, but keepalive is off
		{Keepalive{On: true, Idle: 30 * time.Second, Interval: 1500 * time.Millisecond, Count: 4, UserTimeout: 20 * time.Second}, 1, 30, 2, 4, 20000},
		{Keepalive{UserTimeout: time.Second}, 0, 15, 15, 9, 1000},
	} {
		e, err := New(Options{Keepalive: c.say})
		if err != nil {
			t.Fatal(err)
		}
		var lc net.ListenConfig
		lc.SetMultipathTCP(c.say.On) // an MPTCP listener accepts different socket options
		ln, err := lc.Listen(t.Context(), "tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		peer, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		fd, err := Take(peer)
		if err != nil {
			t.Fatal(err)
		}
		done := make(chan struct{})
		l := e.Loops()[0]
		l.Post(func() {
			defer close(done)
			conn, err := l.Adopt(fd)
			if err != nil {
				t.Error(err)
				return
			}
			defer conn.Close()
			is := func(what string, level, name, want int) {
				if got, err := unix.GetsockoptInt(conn.fd, level, name); err != nil || got != want {
					t.Errorf("%+v: %s is %d, %v, not %d", c.say, what, got, err, want)
				}
			}
			is("keepalive", unix.SOL_SOCKET, unix.SO_KEEPALIVE, c.on)
			is("idle", unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, c.idle)
			is("interval", unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, c.interval)
			is("count", unix.IPPROTO_TCP, unix.TCP_KEEPCNT, c.count)
			is("user timeout", unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, c.user)
			if quiet := conn.Quiet(); quiet < 0 || quiet > time.Minute {
				t.Errorf("quiet for %v", quiet)
			}
		})
		<-done
		early, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		checkInheritedOptions(t, e, ln, c.say)
		_ = early.Close()
		_ = ln.Close()
		e.Close()
	}
}

// checkInheritedOptions checks that accepted connections have the engine's TCP options, including
// one that connected before Accept was called.
func checkInheritedOptions(t *testing.T, e *Engine, ln net.Listener, say Keepalive) {
	t.Helper()
	l, done := e.Loops()[0], make(chan struct{}, 2)
	stop, err := e.Accept(ln, func(fd int, remote net.Addr) {
		l.Post(func() {
			defer func() { done <- struct{}{} }()
			conn, err := l.Welcome(fd, remote)
			if err != nil {
				t.Error(err)
				return
			}
			defer conn.Close()
			if conn.RemoteAddr().String() != remote.String() {
				t.Errorf("the peer is %v, not %v", conn.RemoteAddr(), remote)
			}
			for name, want := range map[int]int{
				unix.TCP_NODELAY: 1, unix.TCP_KEEPCNT: say.Count, unix.TCP_KEEPIDLE: int(say.Idle.Seconds()), unix.TCP_USER_TIMEOUT: int(say.UserTimeout.Milliseconds()),
			} {
				if got, err := unix.GetsockoptInt(conn.fd, unix.IPPROTO_TCP, name); want != 0 && (err != nil || got != want) {
					t.Errorf("%+v: option %d is %d, %v, not %d", say, name, got, err, want)
				}
			}
			if on, err := unix.GetsockoptInt(conn.fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE); err != nil || (on == 1) != say.On {
				t.Errorf("%+v: keepalive is %d, %v", say, on, err)
			}
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	peer, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	<-done
	<-done
}
