package session_test

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

// runExtended returns the messages that run each statement with the extended protocol.
func runExtended(statements ...string) (b []byte) {
	for _, sql := range statements {
		b = append(b, wireBytes(parse("", sql), bind("", ""), execute("", 0))...)
	}
	return b
}

// requestsBeforeClose returns ways to send a write, which contains id, without waiting for a response.
func requestsBeforeClose(id int) map[string][]byte {
	insert := fmt.Sprintf("insert into sent_and_closed values (%d)", id)
	simple := func(statements ...string) (b []byte) {
		for _, sql := range statements {
			b = append(b, query(sql).bytes()...)
		}
		return b
	}
	return map[string][]byte{
		"statement":      simple(insert),
		"one string":     simple("begin; " + insert + "; commit"),
		"three queries":  simple("begin", insert, "commit"),
		"behind reads":   simple("select pg_sleep(0.15)", "select 2", "select pg_sleep(0.15)", insert),
		"behind a SET":   simple("set work_mem = 1000", "show lsnproxy.node", insert),
		"pipeline":       slices.Concat(runExtended("begin", insert, "commit"), wireBytes(sync)),
		"without Sync":   runExtended("begin", insert, "commit"),
		"Sync after all": slices.Concat(runExtended(insert), wireBytes(&pgproto3.Flush{}), runExtended("select 1"), wireBytes(sync)),
		"flushes":        slices.Concat(runExtended("begin"), wireBytes(&pgproto3.Flush{}), runExtended(insert), wireBytes(&pgproto3.Flush{}), runExtended("commit")),
		"long":           simple("begin", insert+" /*"+strings.Repeat("x", 3*session.BufferSize)+"*/", "commit"),
		"copy": slices.Concat(simple("copy sent_and_closed from stdin"),
			wireBytes(&pgproto3.CopyData{Data: fmt.Appendf(nil, "%d\n", id)}, &pgproto3.CopyDone{})),
	}
}

// TestRequestIsSentAfterClientCloses checks that a write is committed if its client closes the
// socket right after sending it, also if the write must first wait for a connection or a pause, and
// for the session's settings to be applied.
func TestRequestIsSentAfterClientCloses(t *testing.T) {
	t.Parallel()
	createTable(t, "sent_and_closed")
	leader := connectDirect(t, sharedCluster(t).Leader())
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 2 })
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	obstacles := map[string]func() (remove func()){
		"nothing": func() func() { return func() {} },
		"full pool": func() func() {
			a, b := p.dialRaw(t, nil), p.dialRaw(t, nil)
			a.mustRun("begin", "select txid_current()")
			b.mustRun("begin", "select txid_current()")
			return func() { a.mustRun("commit"); b.mustRun("commit") }
		},
		"pause": func() func() {
			pgtest.Must(t, p.server.Pause(t.Context(), ""))
			return func() { p.server.Resume("") }
		},
	}
	for obstacle, add := range obstacles {
		mustExec(t, leader, "truncate sent_and_closed")
		var names []string
		var clients []*rawClient
		var requests [][]byte
		for _, end := range [][]byte{nil, wireBytes(&pgproto3.Terminate{})} {
			for name := range requestsBeforeClose(0) {
				requests = append(requests, append(requestsBeforeClose(len(names))[name], end...))
				clients = append(clients, p.dialRaw(t, map[string]string{"search_path": fmt.Sprintf("s%d,public", len(names))}))
				names = append(names, fmt.Sprintf("%s, Terminate: %t", name, end != nil))
			}
		}
		remove := add()
		for i, r := range clients {
			_, err := r.conn.Write(requests[i])
			pgtest.Must(t, err)
			pgtest.Must(t, r.conn.Close())
		}
		mustExec(t, leader, "select pg_sleep(0.3)") // longer than the proxy waits before it probes a closed socket
		remove()
		for id, name := range names {
			eventually(t, "after "+obstacle+", the row of: "+name, func() bool {
				return queryInt(t, leader, fmt.Sprintf("select count(*) from sent_and_closed where a = %d", id)) == 1
			})
		}
	}
}

// TestNoResponseBeforeCommitAndWriteHaveArrived is like TestNoResponseBeforeRequestHasArrived, for requests that
// the proxy would split to keep their READ ONLY transaction on its follower.
func TestNoResponseBeforeCommitAndWriteHaveArrived(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table large (v text)", withOneConnection)
	withParameter := func(sql string) []byte {
		return wireBytes(parse("", sql), bind("", "", strings.Repeat("x", 300_000)), execute("", 0))
	}
	write := slices.Concat(runExtended("commit"), withParameter("insert into large values ($1)"), wireBytes(sync))
	holder, leader, rows := p.dialRaw(t, nil), connectDirect(t, c.Leader()), 0
	for name, before := range map[string][]byte{
		"COMMIT": nil, "SET LOCAL": runExtended("set local work_mem = 1000", "select 1"), "long read": withParameter("select length($1)"),
	} {
		r, request := p.dialRaw(t, nil), slices.Concat(before, write)
		r.beginOnServingFollower()
		holder.mustRun("begin", "lock large in access share mode")
		_, err := r.conn.Write(request[:len(request)-100])
		pgtest.Must(t, err)
		pgtest.Must(t, r.conn.SetReadDeadline(time.Now().Add(700*time.Millisecond)))
		if msg, err := r.Receive(); err == nil {
			t.Errorf("%s: %T", name, msg)
		}
		_, err = r.conn.Write(request[len(request)-100:])
		pgtest.Must(t, err)
		pgtest.Must(t, r.conn.Close())
		holder.mustRun("rollback")
		rows++
		eventually(t, "the row after "+name, func() bool { return queryInt(t, leader, "select count(*) from large") == rows })
	}
}

// TestHalfClosedKeepsServerEncoding checks the message with which the proxy probes a half-closed client.
func TestHalfClosedKeepsServerEncoding(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	r, login := dialRawWithResponse(t, p.addr, nil)
	r.Send(&pgproto3.Query{String: "select pg_sleep(60)"})
	r.flush()
	pgtest.Must(t, r.conn.(*net.TCPConn).CloseWrite())
	probe := r.until("ParameterStatus")
	if got := probe[len(probe)-1]; !slices.Contains(login, got) {
		t.Errorf("got %q, but the login reported %q", got, login)
	}
	pgtest.Must(t, r.conn.(*net.TCPConn).SetLinger(0))
}

// TestNoResponseBeforeRequestHasArrived sends a request up to its last bytes. A server has sent nothing by
// then, although it has run the first statement. If it had, a client that closes right after its write would
// get a reset, and lose what is still in its socket.
func TestNoResponseBeforeRequestHasArrived(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table large (v text)", withOneConnection)
	observer := connectDirect(t, c.Leader())
	long := strings.Repeat("x", 5<<20)
	lock := wireBytes(bind("", "lock"), execute("", 0))
	insert := wireBytes(&pgproto3.Bind{PreparedStatement: "insert", Parameters: [][]byte{[]byte(long)}}, execute("", 0), sync)
	for name, request := range map[string][]byte{
		"prepared again": slices.Concat(lock, insert),
		"Close":          slices.Concat(wireBytes(&pgproto3.Close{ObjectType: 'S', Name: "none"}), lock, insert),
		"Query":          slices.Concat(wireBytes(&pgproto3.Close{ObjectType: 'S', Name: "none"}), lock, query("select /*"+long+"*/").bytes()),
		"Close and long": slices.Concat(wireBytes(&pgproto3.Close{ObjectType: 'S', Name: "none"}, bind("", "wide", long), execute("", 0)), insert),
		"READ ONLY":      slices.Concat(runExtended("begin read only", "select 1", "commit"), lock, insert),
		"BEGIN":          slices.Concat(runExtended("begin"), lock, insert),
		"Flush":          slices.Concat(lock, wireBytes(&pgproto3.Flush{}), insert), // the control
	} {
		for _, addr := range []string{c.Leader().Addr(), p.addr} {
			r := dialRaw(t, addr, nil)
			r.sendBatch(parse("lock", "select pg_advisory_xact_lock(1)"), parse("wide", "select pg_advisory_xact_lock(1) where $1 <> ''"),
				parse("insert", "insert into large values ($1) returning 1"))
			r.mustRun("set search_path = public")
			_, err := r.conn.Write(request[:len(request)-100])
			pgtest.Must(t, err)
			eventually(t, "the first statement runs", func() bool {
				return queryInt(t, observer, "select count(*) from pg_locks where locktype = 'advisory'") == 1
			})
			wait := map[bool]time.Duration{false: 200 * time.Millisecond, true: time.Minute}[name == "Flush"]
			pgtest.Must(t, r.conn.SetReadDeadline(time.Now().Add(wait)))
			if msg, err := r.Receive(); (err == nil) != (name == "Flush") {
				t.Errorf("%s, through the proxy: %t: %T, %v", name, addr == p.addr, msg, err)
			}
			_, err = r.conn.Write(request[len(request)-100:])
			pgtest.Must(t, err)
			if got := r.untilReady(); !strings.HasPrefix(got[len(got)-2], "CommandComplete") {
				t.Errorf("%s: %q", name, got)
			}
			pgtest.Must(t, r.conn.Close())
		}
	}
}
