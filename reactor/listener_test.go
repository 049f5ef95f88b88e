//go:build linux

package reactor_test

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/lsnproxy/lsnproxy/reactor"
)

// A QuietListener keeps listening after the original listener is closed, and removes its socket
// file only if asked to.
func TestQuiet(t *testing.T) {
	e := newEngine(t, reactor.Options{})
	for _, unlink := range []bool{false, true} {
		file := filepath.Join(t.TempDir(), "socket")
		ln, err := net.Listen("unix", file)
		if err != nil {
			t.Fatal(err)
		}
		q, err := reactor.Quiet(ln)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := ln.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("the listener of before is open: %v", err)
		}
		got := make(chan struct{})
		stop, err := e.Admit(q, func(_ *reactor.Loop, c *reactor.Conn) {
			_ = c.Close()
			close(got)
		})
		if err != nil {
			t.Fatal(err)
		}
		c, err := net.Dial("unix", q.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		waitDone(t, got)
		stop()
		q.SetUnlinkOnClose(unlink)
		if err := q.Close(); err != nil {
			t.Error(err)
		}
		if err := q.Close(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("closed twice: %v", err)
		}
		if _, err := e.Admit(q, nil); !errors.Is(err, net.ErrClosed) {
			t.Errorf("accepting on what is closed: %v", err)
		}
		if _, err := os.Stat(file); errors.Is(err, os.ErrNotExist) != unlink {
			t.Errorf("the file is to go: %v; %v", unlink, err)
		}
	}
}
