package proxy

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
)

// TestCloseLeavesNothing checks that Close ends all goroutines of a proxy that never reached a
// server.
func TestCloseLeavesNothing(t *testing.T) {
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
	c := mustLoad(t, config.Source{Nodes: []string{"127.0.0.1:1", "127.0.0.1:2"}, Overrides: []string{"listen=127.0.0.1:0", "http=127.0.0.1:0"}})
	p, err := startProxy(c, config.NewLogger(c.Log, c.Log.Level, io.Discard))
	if err != nil {
		t.Fatal(err)
	}
	proxytest.WaitReady(t, p.http.Addr().String(), 503, "127.0.0.1:2: unknown, down")
	http.DefaultClient.CloseIdleConnections()
	p.Close(time.Second)
}

// TestPortTaken checks that Start leaks no goroutines when a port is already in use.
func TestPortTaken(t *testing.T) {
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
	c := mustLoad(t, config.Source{Nodes: []string{"127.0.0.1:1"}, Overrides: []string{"listen=127.0.0.1:0", "http=127.0.0.1:0"}})
	first, err := startProxy(c, config.NewLogger(c.Log, c.Log.Level, io.Discard))
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close(0)
	c.HTTP = first.http.Addr().String()
	if second, err := startProxy(c, config.NewLogger(c.Log, c.Log.Level, io.Discard)); err == nil || !strings.Contains(err.Error(), "HTTP port") {
		t.Errorf("%v, %v", second, err)
	}
	c.Listen = first.clientListener.Addr().String()
	if second, err := startProxy(c, config.NewLogger(c.Log, c.Log.Level, io.Discard)); err == nil || !strings.Contains(err.Error(), "client port") {
		t.Errorf("%v, %v", second, err)
	}
}
