package session_test

import (
	"bytes"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

const plantedPanic = "planted by a test"

// expectPanic allows one recovered panic whose value or stack contains text.
func (p *proxy) expectPanic(text string) {
	p.expectedPanics++
	pgtest.ExpectPanic(text)
}

// panicInPolicy makes sessions panic when they next look up their policy.
func (p *proxy) panicInPolicy() {
	o := p.options
	o.PolicyOf = func(string, string) session.Policy { panic(plantedPanic) }
	p.server.Configure(o)
}

// expectInternalError checks that the next message is FATAL XX000 and that the connection then ends.
func (r *rawClient) expectInternalError() {
	r.t.Helper()
	_ = r.conn.SetReadDeadline(time.Now().Add(20 * time.Second))
	msg, err := r.Receive()
	if e, ok := msg.(*pgproto3.ErrorResponse); !ok || e.Severity != "FATAL" || e.Code != "XX000" {
		r.t.Fatalf("got %+v, %v; want FATAL XX000", msg, err)
	}
	if msg, err := r.Receive(); err == nil {
		r.t.Fatalf("after the error: %+v", msg)
	}
}

func TestPanicEndsClientWithError(t *testing.T) {
	t.Parallel()
	cluster := sharedCluster(t)
	// demandServerClosed waits until the server process whose ID is in the response lines has
	// exited.
	demandServerClosed := func(t *testing.T, lines []string) {
		row := lines[slices.IndexFunc(lines, func(l string) bool { return strings.HasPrefix(l, "DataRow") })]
		direct := dialRaw(t, cluster.Leader().Addr(), nil)
		eventually(t, "the server connection is closed", func() bool {
			return slices.Contains(direct.exchange(query("select count(*) from pg_stat_activity where pid = "+strings.Fields(row)[1])), "DataRow 0")
		})
	}
	const begin = "begin; select pid from pg_stat_activity where query like 'begin; select pid%' and state = 'active'"
	for name, run := range map[string]func(t *testing.T, p *proxy){
		"in a task": func(t *testing.T, p *proxy) {
			client := p.dialRaw(t, nil)
			p.expectPanic(plantedPanic)
			p.panicInPolicy()
			client.exchange(query("select 1").withoutReading(1))
			client.expectInternalError()
			p.server.Configure(p.options)
		},
		"on the shortcut": func(t *testing.T, p *proxy) {
			client := p.dialRaw(t, nil)
			client.exchange(query("select 1"))
			p.awaitIdleSessions(t)
			p.expectPanic("(*session).readShortcutRequest")
			p.server.BreakShortcut()
			client.exchange(query("select 1").withoutReading(1))
			client.expectInternalError()
		},
		"in an offloaded call": func(t *testing.T, p *proxy) {
			client := p.dialRaw(t, nil)
			p.expectPanic(plantedPanic)
			p.server.HandOver(func(int, []byte) bool { panic(plantedPanic) })
			client.expectInternalError()
		},
		"posted while idle in a transaction": func(t *testing.T, p *proxy) {
			client := p.dialRaw(t, nil)
			lines := client.exchange(query(begin))
			p.expectPanic(plantedPanic)
			p.server.PanicInPostedFunction(plantedPanic)
			client.expectInternalError()
			demandServerClosed(t, lines)
		},
		"posted during a statement": func(t *testing.T, p *proxy) {
			client := p.dialRaw(t, nil)
			lines := client.exchange(query(begin))
			client.exchange(query("do 'begin raise notice ''running''; perform pg_sleep(1); end'").readUntil("NoticeResponse"))
			p.expectPanic(plantedPanic)
			p.server.PanicInPostedFunction(plantedPanic)
			client.expectInternalError()
			demandServerClosed(t, lines)
		},
		"posted in the middle of a row": func(t *testing.T, p *proxy) {
			const size = 64 << 20 // larger than the socket buffers
			client := p.dialRaw(t, nil)
			client.exchange(query("select repeat('x', 64 << 20)").withoutReading(1))
			if _, err := io.ReadFull(client.conn, make([]byte, 1<<20)); err != nil {
				t.Fatal(err)
			}
			p.expectPanic(plantedPanic)
			p.server.PanicInPostedFunction(plantedPanic)
			eventually(t, "the session ends", func() bool { return p.server.Clients() == 0 })
			if rest, _ := io.ReadAll(client.conn); len(rest) >= size-1<<20 || len(bytes.Trim(rest, "x")) > 0 {
				t.Errorf("%d more bytes, of which these are not of the row: %.100q", len(rest), bytes.Trim(rest, "x"))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := startProxy(t, cluster, nil)
			p.awaitFollowers(t, 2)
			run(t, p)
			if n := p.server.Stat().Panics; n != 1 {
				t.Errorf("%d panics were counted", n)
			}
			eventually(t, "the session is removed", func() bool { return p.server.Clients() == 0 })
		})
	}
}

// TestPanicInTakeOver checks that a client stays with the old proxy if the new proxy panics while
// restoring its session.
func TestPanicInTakeOver(t *testing.T) {
	t.Parallel()
	old, next := startProxy(t, sharedCluster(t), nil), startProxy(t, sharedCluster(t), nil)
	old.awaitFollowers(t, 2)
	conn := old.connect(t, "")
	next.expectPanic(plantedPanic)
	next.panicInPolicy()
	old.handOver(t, next, nil)
	eventually(t, "the panic is counted", func() bool { return next.engine.Stat().Loops[0].Panics == 1 })
	mustExec(t, conn, "select 1")
	awaitClients(t, old, next, 1, 0)
}

// TestPanicInRegistry checks that a login whose role lookup panics is refused, and the next one works.
func TestPanicInRegistry(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	p.expectPanic("(*roleCache).storeAccounts")
	repair := p.server.BreakRegistry()
	if _, err := pgx.Connect(t.Context(), p.url("")); sqlState(err) != "XX000" {
		t.Errorf("the login ended with %v, want XX000", err)
	}
	repair()
	mustExec(t, p.connect(t, ""), "select 1")
}
