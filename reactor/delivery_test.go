//go:build linux

package reactor_test

import (
	"bytes"
	"io"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/reactor"
)

// Data that a write has accepted is delivered in order, even if the peer reads late and the
// connection moves to another loop and is closed at once.
func TestAcceptedWritesArrive(t *testing.T) {
	loops := newEngine(t, reactor.Options{Loops: 2}).Loops()
	want := patternBytes(64 << 20)
	for i, size := range []int{100, 100, 5000, 300 << 10} {
		fd, peer := tcpPair(t)
		taken := 0
		fill := func(c *reactor.Conn) {
			for c.Writable() {
				n, err := c.TryWrite(want[taken:min(len(want), taken+size)])
				if err != nil {
					t.Error(err)
					return
				}
				taken += n
			}
		}
		var c *reactor.Conn
		waitDone(t, startTask(t, loops[0], func(task *reactor.Task) {
			c = adopt(t, loops[0], fd)
			for range 3 {
				if i > 0 {
					makeTurnBusy(t, task)
				}
				fill(c)
				task.Sleep(time.Millisecond)
			}
			c.Detach()
		}))
		waitDone(t, startTask(t, loops[1], func(*reactor.Task) {
			if err := loops[1].Attach(c); err != nil {
				t.Error(err)
			}
			fill(c)
			c.Close()
		}))
		got, err := io.ReadAll(peer)
		if err != nil || !bytes.Equal(got, want[:taken]) {
			t.Errorf("in pieces of %d: %d bytes taken, %d arrived, %v", size, taken, len(got), err)
		}
	}
}

// makeTurnBusy resumes the task in a turn that has several events, so that its writes are queued.
func makeTurnBusy(t *testing.T, task *reactor.Task) {
	for range 2 {
		fd, peer := tcpPair(t)
		c := adopt(t, task.Loop(), fd)
		defer c.Close()
		peer.Write([]byte("x"))
	}
	task.Yield()
}

// A write on an otherwise idle loop is sent at once, not at the loop's next wait.
func TestSingleWriteIsNotQueued(t *testing.T) {
	l := newEngine(t, reactor.Options{}).Loops()[0]
	fd, peer := tcpPair(t)
	waitDone(t, startTask(t, l, func(*reactor.Task) {
		c := adopt(t, l, fd)
		defer c.Close()
		if _, err := c.Write([]byte("x")); err != nil {
			t.Error(err)
		}
		_ = peer.SetReadDeadline(time.Now().Add(10 * time.Second))
		if n, err := peer.Read(make([]byte, 2)); n != 1 || err != nil {
			t.Errorf("read %d, %v", n, err)
		}
	}))
}

// A hang-up is detected even when much unread data precedes it, and that data can still be read
// afterwards.
func TestHangUpAfterUnreadData(t *testing.T) {
	l := newEngine(t, reactor.Options{}).Loops()[0]
	fd, peer := tcpPair(t)
	want, gone := patternBytes(20000), make(chan struct{})
	var c *reactor.Conn
	waitDone(t, startTask(t, l, func(*reactor.Task) {
		c = adopt(t, l, fd)
		c.OnHangUp(func() { close(gone) })
	}))
	for part := range slices.Chunk(want, 1000) {
		peer.Write(part)
		syncLoop(l) // make each part arrive separately
	}
	peer.Close()
	waitDone(t, gone)
	waitDone(t, startTask(t, l, func(*reactor.Task) {
		defer c.Close()
		got, err := io.ReadAll(c)
		if !bytes.Equal(got, want) || err != nil {
			t.Errorf("read %d of %d bytes, %v", len(got), len(want), err)
		}
	}))
}

// While the loop is busy, more peers send data than one poll can report. All must get their reply.
func TestManyPeersSendAtOnce(t *testing.T) {
	l := newEngine(t, reactor.Options{}).Loops()[0]
	peers := make([]int, 600)
	waitDone(t, startTask(t, l, func(*reactor.Task) {
		for i := range peers {
			a, b := unixPair(t)
			peers[i] = b
			s := &echoRunner{conn: adopt(t, l, a)}
			s.conn.OnReady(s)
		}
	}))
	for round := range byte(3) {
		waitDone(t, startTask(t, l, func(*reactor.Task) {
			for _, peer := range peers {
				unix.Write(peer, []byte{round})
			}
		}))
		for _, peer := range peers {
			unix.SetNonblock(peer, false)
			b := []byte{0xff}
			if _, err := unix.Read(peer, b); b[0] != round || err != nil {
				t.Fatalf("answered %d, %v", b[0], err)
			}
		}
	}
	for _, peer := range peers {
		unix.Close(peer)
	}
}
