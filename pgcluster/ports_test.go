package pgcluster

import (
	"net"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/ports"
)

// TestServerTakesAnotherPort checks that a server moves to the next port if its port was taken just
// before it started.
func TestServerTakesAnotherPort(t *testing.T) {
	c, err := Start(t.Context(), Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := c.Stop(); err != nil {
			t.Error(err)
		}
	}()
	n := c.Nodes()[0]
	if err := n.Stop(Fast); err != nil {
		t.Fatal(err)
	}
	taken, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	tried := []int{taken.Addr().(*net.TCPAddr).Port, taken.Addr().(*net.TCPAddr).Port, ports.Next()}
	next := 0
	err = n.startOnFreePort(t.Context(), func() int { next++; return tried[next-1] })
	if err != nil || next != 3 || !n.Running() {
		t.Errorf("after %d ports: %v", next, err)
	}
}
