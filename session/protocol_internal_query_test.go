package session_test

import (
	"bytes"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// fatalInjector is a TCP relay to a real server. Once, it appends a FATAL error to a chosen
// response and closes the connection.
type fatalInjector struct {
	addr string
	end  atomic.Pointer[[]byte] // the last bytes of the response that triggers the error
}

func startFatalInjector(t *testing.T, server string) *fatalInjector {
	t.Helper()
	m := &fatalInjector{}
	m.addr = startTCPRelay(t, server, func(client, up net.Conn) {
		go copyWithFilter(up, client, func(b []byte) ([]byte, bool) { return b, false })
		go copyWithFilter(client, up, m.injectFatal)
	})
	return m
}

// startTCPRelay listens until the test ends. For each client it dials server and passes both
// connections to join.
func startTCPRelay(t *testing.T, server string, join func(client, up net.Conn)) (addr string) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	go func() { // exits when the listener is closed
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			up, err := net.Dial("tcp", server)
			if err != nil {
				_ = client.Close()
				continue
			}
			join(client, up)
		}
	}()
	return ln.Addr().String()
}

// copyWithFilter copies bytes through change, until either connection closes or change returns
// true.
func copyWithFilter(to, from net.Conn, change func([]byte) ([]byte, bool)) {
	defer to.Close()
	defer from.Close()
	buf := make([]byte, 64<<10)
	for {
		n, err := from.Read(buf)
		if err != nil {
			return
		}
		b, over := change(buf[:n])
		if _, err := to.Write(b); err != nil || over {
			return
		}
	}
}

func (m *fatalInjector) injectFatal(b []byte) ([]byte, bool) {
	end := m.end.Load()
	if end == nil || !bytes.HasSuffix(b, *end) {
		return b, false
	}
	m.end.Store(nil)
	last, _ := (&pgproto3.ErrorResponse{
		Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: "57P02", Message: "terminating connection because of crash of another server process",
	}).Encode(slices.Clone(b))
	return last, true
}

// withholdingRelay is a TCP relay to a real server. Once, it forwards data up to a marker and
// withholds the bytes that follow.
type withholdingRelay struct {
	addr   string
	end    atomic.Pointer[[]byte] // the marker; nil after it was seen
	held   chan struct{}          // receives a value when bytes are withheld
	resume chan bool              // true forwards the withheld bytes; false closes the connection
}

func startWithholdingRelay(t *testing.T, server string) *withholdingRelay {
	t.Helper()
	w := &withholdingRelay{held: make(chan struct{}), resume: make(chan bool)}
	w.addr = startTCPRelay(t, server, func(client, up net.Conn) {
		go copyWithFilter(up, client, func(b []byte) ([]byte, bool) { return b, false })
		go copyWithFilter(client, up, w.withhold(client))
	})
	return w
}

// withhold returns the filter for the bytes that go from the server to the proxy.
func (w *withholdingRelay) withhold(to net.Conn) func(b []byte) ([]byte, bool) {
	afterMarker := false
	return func(b []byte) ([]byte, bool) {
		if end := w.end.Load(); end != nil && bytes.Contains(b, *end) {
			w.end.Store(nil)
			afterMarker = true
			n := bytes.Index(b, *end) + len(*end)
			if _, err := to.Write(b[:n]); err != nil {
				return nil, true
			}
			b = b[n:]
		}
		if afterMarker && len(b) > 0 {
			afterMarker = false
			w.held <- struct{}{}
			if !<-w.resume {
				return nil, true
			}
		}
		return b, false
	}
}

// TestResponseDoesNotWaitForSnapshot uses a session that alternates writes and reads, so that the
// proxy fetches the follower's snapshot after each read. The client's response must not wait for
// the snapshot, and must be complete even if the connection is lost before the snapshot arrives.
func TestResponseDoesNotWaitForSnapshot(t *testing.T) {
	t.Parallel()
	for _, goesOn := range []bool{true, false} {
		w := startWithholdingRelay(t, sharedCluster(t).Followers()[0].Addr())
		p := startProxy(t, nil, func(s *settings) {
			s.addresses = []string{sharedCluster(t).Leader().Addr(), w.addr}
			s.setWait(10 * time.Second)
		})
		p.awaitFollowers(t, 1)
		p.awaitCatalog(t)
		r := p.dialRaw(t, nil)
		ask := func(sql string) string {
			r.Send(&pgproto3.Query{String: sql})
			r.flush()
			return strings.Join(r.untilReady(), "|")
		}
		var end []byte
		for _, m := range []pgproto3.BackendMessage{
			&pgproto3.DataRow{Values: [][]byte{[]byte("4711")}}, &pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")}, &pgproto3.ReadyForQuery{TxStatus: 'I'},
		} {
			end, _ = m.Encode(end)
		}
		const write, read = "select pg_current_xact_id() is null", "select 4711"
		for range 2 {
			ask(write)
			ask(read)
		}
		ask(write)
		w.end.Store(&end)
		const want = "RowDescription|DataRow 4711|CommandComplete SELECT 1|ReadyForQuery I"
		if got := ask(read); got != want {
			t.Errorf("resume %v:\n got %s\nwant %s", goesOn, got, want)
		}
		select {
		case <-w.held:
		case <-time.After(10 * time.Second):
			t.Fatal("no query followed the read")
		}
		w.resume <- goesOn
		for _, sql := range []string{read, write, read} {
			if got := ask(sql); sql == read && got != want {
				t.Errorf("resume %v, next read:\n got %s\nwant %s", goesOn, got, want)
			}
		}
	}
}

// An optimistic transaction survives the loss of the follower's connection during a read.
func TestOptimisticReadIsRunAgain(t *testing.T) {
	t.Parallel()
	w := startWithholdingRelay(t, sharedCluster(t).Followers()[0].Addr())
	p := startProxy(t, nil, func(s *settings) {
		s.addresses = []string{sharedCluster(t).Leader().Addr(), w.addr}
	})
	p.awaitFollowers(t, 1)
	p.awaitCatalog(t)
	r := p.dialRaw(t, nil)
	end := []byte("cut_here\x00") // in the RowDescription
	w.end.Store(&end)
	go func() { // exits once the read's response has been cut off
		<-w.held
		w.resume <- false
	}()
	for _, x := range [][2]string{
		{"begin", "CommandComplete BEGIN|ReadyForQuery T"},
		{"select 1 as cut_here", "RowDescription|DataRow 1|CommandComplete SELECT 1|ReadyForQuery T"},
		{"commit", "CommandComplete COMMIT|ReadyForQuery I"},
	} {
		r.Send(&pgproto3.Query{String: x[0]})
		r.flush()
		if got := strings.Join(r.untilReady(), "|"); got != x[1] {
			t.Errorf("%s:\n got %s\nwant %s", x[0], got, x[1])
		}
	}
	if w.end.Load() != nil {
		t.Error("the read was not sent to the follower")
	}
}

// TestConnLossAfterResponse checks that losing a connection after a complete response causes no
// second response. In a transaction, the client gets the error at its next statement.
func TestConnLossAfterResponse(t *testing.T) {
	t.Parallel()
	m := startFatalInjector(t, sharedCluster(t).Leader().Addr())
	p := startProxy(t, nil, func(s *settings) { s.addresses = []string{m.addr} })
	p.awaitFollowers(t, 0)
	inTx, _ := (&pgproto3.ReadyForQuery{TxStatus: 'T'}).Encode(nil)
	r := p.dialRaw(t, nil)
	ask := func(sql string) []string {
		r.Send(&pgproto3.Query{String: sql})
		r.flush()
		return r.untilReady()
	}
	ask("begin isolation level repeatable read")
	m.end.Store(&inTx)
	for _, x := range []struct{ sql, want string }{
		{"select 1", "RowDescription|DataRow 1|CommandComplete SELECT 1|ReadyForQuery T"},
		{"select 2", "ErrorResponse 57P02 terminating connection because of crash of another server process|ReadyForQuery E"},
		{"select 3", "ErrorResponse 25P02 current transaction is aborted, commands ignored until end of transaction block|ReadyForQuery E"},
		{"rollback", "CommandComplete ROLLBACK|ReadyForQuery I"},
		{"select 4", "RowDescription|DataRow 4|CommandComplete SELECT 1|ReadyForQuery I"},
	} {
		if got := strings.Join(ask(x.sql), "|"); got != x.want {
			t.Errorf("%s:\n got %s\nwant %s", x.sql, got, x.want)
		}
	}
}
