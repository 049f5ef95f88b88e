package backend_test

import (
	"context"
	"net"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/ports"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestUnreachable(t *testing.T) {
	for _, address := range []string{"127.0.0.1", "127.0.0.1:x", "127.0.0.1:65536", ""} {
		expectUnavailable(t, address)
	}
	detail := func(err error) string {
		told := backend.ErrorOf(err)
		if told.Code != "08001" || told.Severity != "FATAL" {
			t.Errorf("the client is told %+v", told)
		}
		return told.Detail
	}
	free := ports.NextAddress()
	if got := detail(expectUnavailable(t, free)); got != "connection refused" {
		t.Error(got)
	}
	if got := detail(expectUnavailable(t, "no-such-host.invalid:5432")); got == "" || strings.Contains(got, "invalid") {
		t.Error(got)
	}
	if got := detail(expectUnavailable(t, filepath.Join(t.TempDir(), "none")+":5432")); got != "no such file or directory" {
		t.Error(got)
	}
}

// startFakeServer listens on a loopback port, calls talk for each connection and returns its
// address.
func startFakeServer(t *testing.T, talk func(net.Conn)) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	done := make(chan struct{})
	go func() { // ends when the listener is closed
		defer close(done)
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			talk(c)
			c.Close()
		}
	}()
	t.Cleanup(func() {
		ln.Close()
		<-done
	})
	return ln.Addr().String()
}

func TestNotPostgreSQL(t *testing.T) {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	// Read as a PostgreSQL header, these bytes announce a message of 1.4 GB.
	err := expectUnavailable(t, startFakeServer(t, func(c net.Conn) {
		_, _ = c.Write([]byte("HTTP/1.1 400 Bad Request\r\n\r\n"))
		time.Sleep(100 * time.Millisecond)
	}))
	if strings.Contains(backend.ErrorOf(err).Detail, "127.0.0.1") {
		t.Errorf("the client is told an address: %s", backend.ErrorOf(err).Detail)
	}
	runtime.ReadMemStats(&after)
	if grown := after.TotalAlloc - before.TotalAlloc; grown > 50<<20 {
		t.Errorf("%d bytes were allocated for an answer that is none", grown)
	}
	err = expectUnavailable(t, startFakeServer(t, func(net.Conn) {}))
	if got := backend.ErrorOf(err).Detail; got != "unexpected EOF" && got != "connection reset by peer" {
		t.Error(got)
	}
}

// TestSilentServer checks that Dial returns when its context ends if the server accepts the
// connection but never responds.
func TestSilentServer(t *testing.T) {
	over := make(chan struct{})
	address := startFakeServer(t, func(net.Conn) { <-over })
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	start := time.Now()
	_, err := backend.Dial(ctx, 0, address, superuserLogin())
	if err == nil || !backend.Unavailable(err) || time.Since(start) > 5*time.Second {
		t.Errorf("after %s: %v", time.Since(start), err)
	}
	close(over)
}

// TestStartingUp checks that a server that is starting up or shutting down counts as unavailable,
// and that its message is passed on.
func TestStartingUp(t *testing.T) {
	cluster := pgtest.Start(t, pgcluster.Options{Settings: map[string]string{
		"checkpoint_timeout": "1h", "max_wal_size": "4GB", "log_min_messages": "log",
	}})
	node := cluster.Leader()
	// Write enough WAL to make crash recovery take a while.
	_, err := backend.Ask(soon(t), node.Addr(), superuserLogin(), "CREATE TABLE t AS SELECT i, repeat('x', 100) FROM generate_series(1, 300000) i")
	must(t, err)
	must(t, node.Kill())
	started := make(chan error)
	go func() { started <- node.Start(soon(t)) }()
	saw := dialUntilRefused(t, node.Addr(), "the database system is starting up", "the database system is not yet accepting connections")
	must(t, <-started)
	if !saw {
		t.Error("it was never seen to start")
	}

	kept := dial(t, node.Addr(), superuserLogin())
	stopped := make(chan error)
	go func() { stopped <- node.Stop(pgcluster.Smart) }()
	if !dialUntilRefused(t, node.Addr(), "the database system is shutting down") {
		t.Error("it was never seen to shut down")
	}
	kept.Close()
	must(t, <-stopped)
	expectUnavailable(t, node.Addr())
}

// dialUntilRefused dials repeatedly, for up to 20 seconds, and reports whether the server rejected
// a connection with one of the given messages.
func dialUntilRefused(t *testing.T, address string, words ...string) bool {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); {
		c, err := backend.Dial(soon(t), 0, address, superuserLogin())
		if err == nil {
			c.Close()
			continue
		}
		if !backend.Unavailable(err) {
			t.Errorf("%v does not count as unavailable", err)
		}
		if told := backend.ErrorOf(err); told.Code == "57P03" && slices.Contains(words, told.Message) {
			return true
		}
	}
	return false
}
