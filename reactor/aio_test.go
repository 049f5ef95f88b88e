//go:build linux

package reactor

import (
	"bytes"
	"testing"

	"golang.org/x/sys/unix"
)

// TestSendAllResults checks that each write gets the same result with io_submit as with one system
// call per write.
func TestSendAllResults(t *testing.T) {
	together := new(aioWriter)
	together.open()
	defer together.close()
	for _, a := range []*aioWriter{together, new(aioWriter)} {
		writes := make([]pendingWrite, 3)
		for i := range writes {
			pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
			if err != nil {
				t.Fatal(err)
			}
			defer unix.Close(pair[0])
			defer unix.Close(pair[1])
			writes[i] = pendingWrite{fd: pair[0], buf: probeByte}
		}
		broken, full, open := &writes[0], &writes[1], &writes[2]
		_ = shutdownWrite(broken.fd)
		for n := 1; n > 0; {
			n, _ = sendSocket(full.fd, make([]byte, 4096))
		}
		a.sendAll(writes)
		if broken.errno != unix.EPIPE || full.errno != unix.EAGAIN || full.sent != 0 || open.errno != 0 || open.sent != 1 {
			t.Errorf("with the context %p: %+v", a.context, writes)
		}
	}
}

// Results are still collected, and their entries freed, after the kernel's AIO ring has wrapped
// around.
func TestAIORingWrapsAround(t *testing.T) {
	a := new(aioWriter)
	a.open()
	defer a.close()
	if a.context == nil {
		t.Skip("no io_submit here")
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pair[0])
	defer unix.Close(pair[1])
	text := bytes.Repeat(probeByte, 16)
	for i := range int(a.context.size) + 1 {
		writes := []pendingWrite{{fd: pair[0], buf: text[:1+i%5]}, {fd: pair[0], buf: text[:1+i%7]}}
		if n := a.submit(writes); n != 2 || writes[0].sent != 1+i%5 || writes[1].sent != 1+i%7 {
			t.Fatalf("call %d has taken %d: %+v", i, n, writes)
		}
		recvSocket(pair[1], text)
	}
}
