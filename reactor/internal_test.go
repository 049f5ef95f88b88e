//go:build linux

package reactor

import (
	"slices"
	"testing"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"
)

// The timer heap must agree with a plain list under random additions, cancellations and expiries.
func TestTimerHeapMatchesList(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var h timerHeap
		var list []timer
		byInstant := func(a, b timer) int { return int(a.at - b.at) }
		t.Repeat(map[string]func(*rapid.T){
			"add": func(t *rapid.T) {
				x := timer{rapid.Int64Range(1, 50).Draw(t, "at"), &Task{}}
				h.add(x.task, x.at)
				list = append(list, x)
			},
			"cancel": func(t *rapid.T) {
				if len(list) == 0 {
					t.Skip("empty")
				}
				i := rapid.IntRange(0, len(list)-1).Draw(t, "which")
				h.remove(list[i].task)
				h.remove(list[i].task) // a second remove does nothing
				list = slices.Delete(list, i, i+1)
			},
			"expire": func(t *rapid.T) {
				if len(list) == 0 {
					t.Skip("empty")
				}
				first := slices.MinFunc(list, byInstant)
				if h.earliest() != first.at {
					t.Fatalf("next is %d, want %d", h.earliest(), first.at)
				}
				task := h[0].task
				h.remove(task)
				list = slices.DeleteFunc(list, func(x timer) bool { return x.task == task })
			},
			"": func(t *rapid.T) {
				if len(h) != len(list) {
					t.Fatalf("%d timers, want %d", len(h), len(list))
				}
				for i, x := range h {
					if x.task.timerPos != i+1 {
						t.Fatalf("timer %d thinks it is %d", i, x.task.timerPos-1)
					}
					if i > 0 && h[(i-1)/2].at > x.at {
						t.Fatalf("timer %d is before its parent", i)
					}
				}
			},
		})
	})
}

// A write fails once maxUnsent bytes are buffered, as when a peer keeps requesting TLS key updates
// and never reads the replies.
func TestUnsentTLSDataIsBounded(t *testing.T) {
	e, err := New(Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pair[1])
	l := e.Loops()[0]
	done := make(chan struct{})
	l.Post(func() {
		defer close(done)
		c, err := l.Adopt(pair[0])
		if err != nil {
			t.Error(err)
			return
		}
		f, answer := tlsTransport{loopConn: c}, make([]byte, 1000)
		for c.Writable() {
			if n, err := f.Write(answer); n != len(answer) || err != nil {
				t.Errorf("wrote %d, %v", n, err)
			}
		}
		taken := 0
		for ; err == nil && taken < 1<<20; taken += len(answer) {
			_, err = f.Write(answer)
		}
		if err != errUnsentOverflow || len(f.unsent) > maxUnsent {
			t.Errorf("took %d bytes and keeps %d, %v", taken, len(f.unsent), err)
		}
	})
	<-done
}

// TestTLSBufferFieldsExist fails if a Go upgrade renames or retypes the unexported fields of
// tls.Conn that releaseBuffers resets. Idle TLS connections would then silently keep that memory.
func TestTLSBufferFieldsExist(t *testing.T) {
	for name, offset := range map[string]uintptr{"rawInput": rawInputOffset, "hand": handOffset} {
		if offset == 0 {
			t.Errorf("tls.Conn has no bytes.Buffer field %q; update tls.go for this version of Go", name)
		}
	}
}
