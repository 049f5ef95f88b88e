package session_test

import (
	"net"
	"runtime"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// memoryInUse returns the heap and stack bytes in use after a garbage collection.
func memoryInUse() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapInuse + m.StackInuse
}

// TestClientThatDoesNotRead requests a 100 MB result and does not read it. The proxy must stop
// reading from the server instead of buffering. As a control, the client then receives the whole
// result.
func TestClientThatDoesNotRead(t *testing.T) {
	pgtest.Long(t)
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, nil)
	before := memoryInUse()
	const rows, width = 1000, 100_000
	r.SendQuery(&pgproto3.Query{String: "select repeat('x', 100000) from generate_series(1, 1000)"})
	r.flush()
	awaitBuffersFull(t, r.conn)
	if grown := int64(memoryInUse()) - int64(before); grown > 4<<20 {
		t.Errorf("the proxy's memory has grown by %d bytes", grown)
	}
	_ = r.conn.SetReadDeadline(time.Now().Add(time.Minute))
	seen := 0
	for {
		msg, err := r.Receive()
		if err != nil {
			t.Fatal(err)
		}
		if row, ok := msg.(*pgproto3.DataRow); ok && len(row.Values[0]) == width {
			seen++
		}
		if _, ok := msg.(*pgproto3.ReadyForQuery); ok {
			break
		}
	}
	if seen != rows {
		t.Errorf("%d rows of %d", seen, rows)
	}
}

// awaitBuffersFull waits until the amount of unread data on conn stops growing, which means that the
// buffers between the server and the client are full.
func awaitBuffersFull(t *testing.T, conn net.Conn) {
	t.Helper()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	last, still := -1, 0
	eventually(t, "the client's buffer to fill", func() bool {
		n := unreadBytes(raw)
		if n > 0 && n == last {
			still++
		} else {
			still = 0
		}
		last = n
		return still > 60
	})
}

// TestIdleSessions logs the memory per idle client, and checks that all clients are then served.
func TestIdleSessions(t *testing.T) {
	const clients = 500
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	p.dialRaw(t, nil)
	before := memoryInUse()
	conns := make([]*rawClient, clients)
	for i := range conns {
		conns[i] = p.dialRaw(t, nil)
		conns[i].Frontend = nil // exclude the test client's buffers from the measurement
	}
	t.Logf("%d bytes for each of %d idle clients, the test's own end included", (int64(memoryInUse())-int64(before))/clients, clients)
	for _, r := range conns {
		r.Frontend = pgproto3.NewFrontend(r.conn, r.conn)
		r.SendQuery(&pgproto3.Query{String: "select 1"})
		r.flush()
	}
	for _, r := range conns {
		r.untilReady()
	}
	eventually(t, "no tasks for idle clients", func() bool { return countTasks(p) == 0 })
}
