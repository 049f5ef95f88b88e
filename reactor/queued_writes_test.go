//go:build linux

package reactor_test

import (
	"bytes"
	"io"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/reactor"
)

// TestQueuedWrites writes to more sockets than fit in one batch, until all are full. Each peer must
// receive its own bytes in order, then EOF. A closed peer causes an error only on its own
// connection.
func TestQueuedWrites(t *testing.T) {
	l := newEngine(t, reactor.Options{}).Loops()[0]
	const sockets, gone, piece = 40, 7, 3000
	want := patternBytes(8 << 20)
	var peers, taken [sockets]int
	waitDone(t, startTask(t, l, func(task *reactor.Task) {
		var conns [sockets]*reactor.Conn
		for i := range conns {
			var own int
			own, peers[i] = unixPair(t)
			conns[i] = adopt(t, l, own)
		}
		unix.Close(peers[gone])
		makeTurnBusy(t, task)
		var failed [sockets]error
		for moved := true; moved; {
			moved = false
			for i, c := range conns {
				var n int
				n, failed[i] = c.TryWrite(want[i+taken[i]:][:piece])
				taken[i] += n
				moved = moved || n > 0
			}
		}
		for i, c := range conns {
			if (failed[i] != nil) != (i == gone) {
				t.Errorf("socket %d: %v", i, failed[i])
			}
			if i%2 == 0 {
				c.CloseWrite()
			} else {
				c.Close()
			}
		}
	}))
	for i, fd := range peers {
		if i == gone {
			continue
		}
		peer := os.NewFile(uintptr(fd), "peer")
		got, err := io.ReadAll(peer)
		if peer.Close(); err != nil || !bytes.Equal(got, want[i:][:taken[i]]) {
			t.Errorf("socket %d: %d bytes taken, %d arrived, %v", i, taken[i], len(got), err)
		}
	}
}
