//go:build linux

package reactor_test

import (
	"io"
	"log/slog"
	"testing"

	"github.com/lsnproxy/lsnproxy/reactor"
)

// promptEcho echoes each byte by a different path: 't' in Try, 'r' in Run, and 'p' in Panicked
// after Try has panicked.
type promptEcho struct {
	conn *reactor.Conn
	got  [1]byte
}

func (h *promptEcho) Try() bool {
	if n, err := h.conn.TryRead(h.got[:]); n == 0 {
		if err == reactor.ErrAgain {
			h.conn.Expect(h)
		}
		return true
	}
	switch h.got[0] {
	case 'p':
		panic("as asked for")
	case 'r':
		return false
	}
	h.reply('t')
	return true
}

func (h *promptEcho) Run(t *reactor.Task) { t.Yield(); h.reply('r') }
func (h *promptEcho) Panicked(any)        { h.reply('p') }

func (h *promptEcho) reply(b byte) {
	_, _ = h.conn.TryWrite([]byte{b}) // a failed write shows up as a missing reply
	h.conn.Expect(h)
}

// TestPrompt checks that a task is created only when Try returns false, and that a panic in Try
// affects nothing else.
func TestPrompt(t *testing.T) {
	e := newEngine(t, reactor.Options{Log: slog.New(slog.DiscardHandler)})
	l := e.Loops()[0]
	fd, peer := tcpPair(t)
	waitDone(t, startTask(t, l, func(*reactor.Task) {
		h := &promptEcho{conn: adopt(t, l, fd)}
		h.conn.Expect(h)
	}))
	syncLoop(l)
	before := e.Stat().Loops[0]
	for _, b := range []byte("ttrptt") {
		got := []byte{b}
		if _, err := peer.Write(got); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(peer, got); err != nil || got[0] != b {
			t.Fatalf("%c is answered %c, %v", b, got[0], err)
		}
	}
	syncLoop(l)
	if after := e.Stat().Loops[0]; after.Resumes-before.Resumes != 2 || after.Panics != 1 || after.Tasks != 0 {
		t.Errorf("want one task that went on twice, and one panic: from %+v to %+v", before, after)
	}
}
