package main

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"os"
	"sync/atomic"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/lsnproxy/lsnproxy/internal/panics"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestMain puts this program on PATH, as lsnproxy, for all tests.
func TestMain(m *testing.M) {
	startCluster = func(ctx context.Context, o pgcluster.Options) (*pgcluster.Cluster, error) {
		return pgcluster.Start(ctx, pgtest.Quick(o))
	}
	// Once and for all: whoever dials reads the variable.
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		if dns := nameServer.Load(); dns != nil {
			return dns.Resolver().Dial(ctx, network, address)
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}}
	testscript.Main(pgtest.FailOnPanics(m), map[string]func(){"lsnproxy": main})
}

var nameServer atomic.Pointer[pgtest.DNS]

// ownDNS has all names of this process looked up with the test's own server.
func ownDNS(t *testing.T) *pgtest.DNS {
	dns := pgtest.NewDNS(t)
	nameServer.Store(dns)
	t.Cleanup(func() { nameServer.Store(nil) })
	return dns
}

// TestScripts runs testdata/script: what the command line says and answers with.
func TestScripts(t *testing.T) {
	keepCaches := func(env *testscript.Env) error { // scripts have no home
		dir, _ := os.UserCacheDir() // nor may the user
		env.Setenv("XDG_CACHE_HOME", cmp.Or(dir, env.WorkDir))
		env.Setenv(panics.FileVariable, os.Getenv(panics.FileVariable))
		return nil
	}
	testscript.Run(t, testscript.Params{Dir: "testdata/script", Setup: keepCaches, RequireExplicitExec: true, RequireUniqueNames: true})
}

// testVersion is the version that the proxies of these tests report.
const testVersion = "1.2.3-test"

// startProxy starts a proxy in the test's process.
func startProxy(c Config, log *slog.Logger) (*Proxy, error) {
	return Start(c, ProxyOptions{Version: testVersion, Log: log})
}
