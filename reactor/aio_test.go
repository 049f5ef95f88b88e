//go:build linux

package reactor

import (
	"bytes"
	"testing"

	"golang.org/x/sys/unix"
)

// TestLetters: each is told the same by one call for all as by one for each, where io_submit is not to be had.
func TestLetters(t *testing.T) {
	together := new(aio)
	together.open()
	defer together.close()
	for _, a := range []*aio{together, new(aio)} {
		letters := make([]letter, 3)
		for i := range letters {
			pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
			if err != nil {
				t.Fatal(err)
			}
			defer unix.Close(pair[0])
			defer unix.Close(pair[1])
			letters[i] = letter{fd: pair[0], text: trialText}
		}
		broken, full, open := &letters[0], &letters[1], &letters[2]
		_ = shutdown(broken.fd)
		for n := 1; n > 0; {
			n, _ = send(full.fd, make([]byte, 4096))
		}
		a.send(letters)
		if broken.errno != unix.EPIPE || full.errno != unix.EAGAIN || full.sent != 0 || open.errno != 0 || open.sent != 1 {
			t.Errorf("with the context %p: %+v", a.context, letters)
		}
	}
}

// Results are found, and their room is given back, when the kernel's ring has gone round.
func TestLettersGoRound(t *testing.T) {
	a := new(aio)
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
	text := bytes.Repeat(trialText, 16)
	for i := range int(a.context.size) + 1 {
		letters := []letter{{fd: pair[0], text: text[:1+i%5]}, {fd: pair[0], text: text[:1+i%7]}}
		if n := a.submit(letters); n != 2 || letters[0].sent != 1+i%5 || letters[1].sent != 1+i%7 {
			t.Fatalf("call %d has taken %d: %+v", i, n, letters)
		}
		receive(pair[1], text)
	}
}
