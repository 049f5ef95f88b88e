package proxy

import (
	"context"
	"log/slog"
	"net"
	"os"
	"sync/atomic"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestMain(m *testing.M) {
	// Replace the resolver only once, because every dialing goroutine reads net.DefaultResolver.
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		if dns := nameServer.Load(); dns != nil {
			return dns.Resolver().Dial(ctx, network, address)
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}}
	os.Exit(pgtest.FailOnPanics(m).Run())
}

var nameServer atomic.Pointer[pgtest.DNS]

// useTestDNS sends all DNS lookups of this process to a test server until the test ends.
func useTestDNS(t *testing.T) *pgtest.DNS {
	dns := pgtest.NewDNS(t)
	nameServer.Store(dns)
	t.Cleanup(func() { nameServer.Store(nil) })
	return dns
}

// testVersion is the version that the proxies of these tests report.
const testVersion = "1.2.3-test"

// startProxy starts a proxy in the test's process.
func startProxy(c config.Config, log *slog.Logger) (*Proxy, error) {
	return Start(c, Options{Version: testVersion, Log: log})
}

func mustLoad(t *testing.T, s config.Source) config.Config {
	t.Helper()
	c, err := config.Load(s)
	if err != nil {
		t.Fatal(err)
	}
	return c
}
