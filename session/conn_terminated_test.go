package session_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestSessionEndedByServer checks that whatever ends a direct session also ends a proxied one, with
// the same final messages.
func TestSessionEndedByServer(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	leader := sharedCluster(t).Nodes()[0]
	terminated := func(app string) func(*testing.T) {
		return func(t *testing.T) { terminateBackends(t, sharedCluster(t), app) }
	}
	for _, x := range []struct {
		name   string
		before []string
		last   string // a statement that is sent without waiting for its response
		end    func(*testing.T)
	}{
		{"transaction", []string{"begin", holdLeaderConn}, "", terminated("ordered")},
		{"statement", []string{"begin", holdLeaderConn}, "select pg_sleep(30)", func(t *testing.T) {
			awaitRunning(t, sharedCluster(t), "ordered")
			terminateBackends(t, sharedCluster(t), "ordered")
		}},
		{"write", nil, "do $$ begin perform pg_sleep(30); end $$", func(t *testing.T) {
			awaitRunning(t, sharedCluster(t), "ordered")
			terminateBackends(t, sharedCluster(t), "ordered")
		}},
		{"after a notice", nil, "do $$ begin raise notice 'first'; perform pg_sleep(30); end $$", func(t *testing.T) {
			awaitRunning(t, sharedCluster(t), "ordered")
			terminateBackends(t, sharedCluster(t), "ordered")
		}},
		{"idle in transaction", []string{"set idle_in_transaction_session_timeout = '50ms'", "begin; " + holdLeaderConn}, "", func(*testing.T) {}},
		// The timeout also runs between the SET and the proxy's own query after it, which precedes ReadyForQuery.
		{"idle", []string{"listen ordered", "set idle_session_timeout = '2s'"}, "", func(*testing.T) {}},
		{"own", nil, "select pg_terminate_backend(pg_backend_pid())", func(*testing.T) {}},
	} {
		t.Run(x.name, func(t *testing.T) {
			direct := messagesUntilClose(t, leader.Addr(), x.before, x.last, x.end)
			through := messagesUntilClose(t, p.addr, x.before, x.last, x.end)
			if direct != through {
				t.Errorf("\ndirect  %s\nthrough %s", direct, through)
			}
		})
	}
}

// messagesUntilClose runs the statements, calls end, and returns all messages received until the connection
// closes.
func messagesUntilClose(t *testing.T, addr string, before []string, last string, end func(*testing.T)) string {
	t.Helper()
	r := dialRaw(t, addr, map[string]string{"application_name": "ordered"})
	for _, sql := range before {
		r.SendQuery(&pgproto3.Query{String: sql})
		r.flush()
		r.untilReady()
	}
	if last != "" {
		r.SendQuery(&pgproto3.Query{String: last})
		r.flush()
	}
	end(t)
	_ = r.conn.SetReadDeadline(time.Now().Add(20 * time.Second))
	lines := ""
	for {
		msg, err := r.Receive()
		if err != nil {
			return lines
		}
		line := formatMessage(msg)
		if e, ok := msg.(*pgproto3.ErrorResponse); ok {
			line = e.Severity + " " + line
		}
		if line != "ParameterStatus lsnproxy.token" {
			lines += line + "; "
		}
	}
}

// TestClientOutlivesShutdown checks that clients survive a server shutdown, in a transaction or
// during a statement, although the server sends the same error as for pg_terminate_backend.
func TestClientOutlivesShutdown(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{})
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 0)
	idle := p.connect(t, "default_query_exec_mode=simple_protocol")
	busy := p.connect(t, "application_name=shutdown&default_query_exec_mode=simple_protocol")
	mustExec(t, idle, "begin", holdLeaderConn)
	result := make(chan error, 1)
	go func() { // ends when the server stops; awaited below
		_, err := busy.Exec(t.Context(), "begin; select pg_sleep(30)")
		result <- err
	}()
	awaitRunning(t, c, "shutdown")
	if err := c.Nodes()[0].Stop(pgcluster.Fast); err != nil {
		t.Fatal(err)
	}
	if err := <-result; sqlState(err) != "57P01" && sqlState(err) != "08007" {
		t.Errorf("told under a statement: %v", err)
	}
	if err := c.Nodes()[0].Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := idle.Exec(t.Context(), "select 1"); sqlState(err) != "57P01" {
		t.Errorf("told in a transaction: %v", err)
	}
	for _, conn := range []*pgx.Conn{idle, busy} {
		mustExec(t, conn, "rollback")
		eventually(t, "service again", func() bool {
			_, err := conn.Exec(t.Context(), "select 1")
			return err == nil
		})
	}
}
