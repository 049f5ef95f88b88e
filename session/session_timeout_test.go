package session_test

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/session"
)

// setTimeouts changes the timeouts of a running proxy, as a reload does.
func (p *proxy) setTimeouts(all session.Timeouts, byUser map[string]session.Timeouts) {
	o := p.options
	o.Timeouts, o.UserTimeouts = all, byUser
	p.server.Configure(o)
}

// runAll sends each statement and waits for its response. It returns the last response.
func (r *rawClient) runAll(statements ...string) (last string) {
	r.t.Helper()
	for _, sql := range statements {
		r.SendQuery(&pgproto3.Query{String: sql})
		r.flush()
		last = strings.Join(r.untilReady(), "; ")
	}
	return last
}

// expectFatal checks that the next error begins with want, and that the proxy then disconnects.
func (r *rawClient) expectFatal(want string) {
	r.t.Helper()
	lines := r.until("ErrorResponse")
	if got := lines[len(lines)-1]; !strings.HasPrefix(got, "ErrorResponse "+want) {
		r.t.Errorf("got %q, want %q", got, want)
	}
	if msg, err := r.Receive(); err == nil {
		r.t.Errorf("got %s after the error, want the end of the connection", formatMessage(msg))
	}
}

// awaitNoBackendBusy waits until no server runs a statement or has a transaction of the application.
func awaitNoBackendBusy(t *testing.T, app string) {
	t.Helper()
	for _, n := range sharedCluster(t).Nodes() {
		conn, err := pgx.Connect(t.Context(), n.URL("postgres"))
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, "the end of the statement on the server", func() bool {
			var busy bool
			err := conn.QueryRow(t.Context(), "select count(*) > 0 from pg_stat_activity where application_name = $1 and state <> 'idle'", app).Scan(&busy)
			return err == nil && !busy
		})
		_ = conn.Close(t.Context())
	}
}

// TestQueryTimeout enables the timeout only once the statement runs, so that the statements before
// it may take any time.
func TestQueryTimeout(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLongWait)
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	const cancelled, unknown = "57014 terminating connection due to query timeout", "08007 terminating connection due to query timeout"
	for _, x := range []struct {
		name      string
		before    []string
		sql, want string
	}{
		{"read", nil, "select pg_sleep(600)", cancelled},
		{"write in a transaction", []string{"begin", "select txid_current()"}, "do $$ begin perform pg_sleep(600); end $$", cancelled},
		{"write that commits", nil, "do $$ begin perform pg_sleep(600); end $$", unknown},
		{"commit", []string{"begin", "declare c cursor with hold for select pg_sleep(600)"}, "commit", unknown},
	} {
		t.Run(x.name, func(t *testing.T) {
			p.setTimeouts(session.Timeouts{}, nil)
			r := p.dialRaw(t, map[string]string{"application_name": "timed_out"})
			r.runAll(x.before...)
			r.SendQuery(&pgproto3.Query{String: x.sql})
			r.flush()
			eventually(t, "the statement to wait on a server", func() bool { return countWaiting(t, "timed_out", "PgSleep") > 0 })
			p.setTimeouts(session.Timeouts{Query: time.Millisecond}, nil)
			r.expectFatal(x.want)
			awaitNoBackendBusy(t, "timed_out")
		})
	}
	t.Run("read on the shortcut", func(t *testing.T) {
		p.setTimeouts(session.Timeouts{}, nil)
		conn := p.connect(t, "")
		sleep := func(seconds float64) error {
			_, err := conn.Exec(t.Context(), "select pg_sleep($1)", seconds)
			return err
		}
		exec := func(sql string) {
			if _, err := conn.Exec(t.Context(), sql); err != nil {
				t.Fatal(err)
			}
		}
		exec("set application_name = timed_out")
		exec("set lsnproxy.consistency = eventual")
		before := p.server.Stat().Shortcuts
		eventually(t, "a read on the shortcut", func() bool { return sleep(0) == nil && p.server.Stat().Shortcuts > before })
		done := make(chan error, 1)
		go func() { done <- sleep(600) }() // ends with the test's context at the latest
		eventually(t, "the statement to wait on a server", func() bool { return countWaiting(t, "timed_out", "PgSleep") > 0 })
		p.setTimeouts(session.Timeouts{Query: time.Millisecond}, nil)
		if err := <-done; err == nil || !strings.Contains(err.Error(), "query timeout (SQLSTATE 57014)") {
			t.Errorf("got %v", err)
		}
		awaitNoBackendBusy(t, "timed_out")
	})
	t.Run("client that does not read", func(t *testing.T) {
		p.setTimeouts(session.Timeouts{}, nil)
		r := p.dialRaw(t, map[string]string{"application_name": "timed_out"})
		r.SendQuery(&pgproto3.Query{String: "select repeat('x', 100000), generate_series(1, 1000000)"})
		r.flush()
		eventually(t, "full socket buffers", func() bool { return countWaiting(t, "timed_out", "ClientWrite") > 0 })
		p.setTimeouts(session.Timeouts{Query: time.Millisecond}, nil)
		eventually(t, "the end of the session", func() bool { return len(p.server.List()) == 0 })
	})
}

// countWaiting returns the number of the application's backends with a wait event, on all servers.
func countWaiting(t *testing.T, app, event string) (sum int) {
	t.Helper()
	for _, n := range sharedCluster(t).Nodes() {
		conn, err := pgx.Connect(t.Context(), n.URL("postgres"))
		if err != nil {
			t.Fatal(err)
		}
		var count int
		if err := conn.QueryRow(t.Context(), "select count(*) from pg_stat_activity where application_name = $1 and wait_event = $2", app, event).Scan(&count); err != nil {
			t.Fatal(err)
		}
		sum += count
		_ = conn.Close(t.Context())
	}
	return sum
}

// TestIdleTimeouts checks that each timeout ends exactly the clients in its state.
func TestIdleTimeouts(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	client := func(app string, statements ...string) *rawClient {
		r := p.dialRaw(t, map[string]string{"application_name": app})
		r.runAll(statements...)
		return r
	}
	idle, pinned := client("idle", "select 1"), client("pinned", "listen idle_timeouts")
	writing, reading, failed := client("idle_txn", "begin", "select txid_current()"), client("idle_txn", "begin", "select 1"), client("idle_txn", "begin", "select 1/0")
	partial := client("idle_txn", "begin", "select txid_current()")
	if _, err := partial.conn.Write([]byte("Q\x00\x00\x00\x20sel")); err != nil {
		t.Fatal(err)
	}

	p.setTimeouts(session.Timeouts{Query: time.Hour, IdleTransaction: 50 * time.Millisecond}, nil)
	for _, r := range []*rawClient{writing, reading, failed, partial} {
		r.expectFatal("25P03")
	}
	awaitNoBackendBusy(t, "idle_txn")

	p.setTimeouts(session.Timeouts{}, nil)
	inTxn := client("in_txn", "begin")
	idle.runAll("select 1")
	p.setTimeouts(session.Timeouts{}, map[string]session.Timeouts{"postgres": {ClientIdle: 50 * time.Millisecond}})
	idle.expectFatal("57P05")
	for _, r := range []*rawClient{pinned, inTxn} {
		if got := r.runAll("select 1"); !strings.Contains(got, "DataRow 1") {
			t.Errorf("a client that is pinned or in a transaction got %q", got)
		}
	}
}

// TestNoTimeoutDuringPause checks that a request that waits for RESUME is neither running nor idle.
func TestNoTimeoutDuringPause(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	waiting, idle := p.dialRaw(t, nil), p.dialRaw(t, nil)
	waiting.runAll("begin", "select txid_current()")
	p.server.BeginSuspend()
	waiting.SendQuery(&pgproto3.Query{String: "select 1"})
	waiting.flush()
	eventually(t, "the request to wait", func() bool {
		for _, c := range p.server.List() {
			if c.Holds && c.State == "active" {
				return true
			}
		}
		return false
	})
	p.setTimeouts(session.Timeouts{Query: time.Nanosecond, IdleTransaction: time.Nanosecond, ClientIdle: 50 * time.Millisecond}, nil)
	idle.expectFatal("57P05") // shows that a sweep has run
	p.setTimeouts(session.Timeouts{}, nil)
	p.server.List() // waits for a sweep that is under way
	p.server.Resume("")
	if got := strings.Join(waiting.untilReady(), "; "); !strings.Contains(got, "DataRow 1") {
		t.Errorf("got %q after the pause", got)
	}
}

func TestIdleSessionTimeout(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	set := []string{"set idle_session_timeout = '200ms'"}
	direct := messagesUntilClose(t, sharedCluster(t).Nodes()[0].Addr(), set, "", func(*testing.T) {})
	through := messagesUntilClose(t, p.addr, set, "", func(*testing.T) {})
	if through != direct || !strings.Contains(through, "57P05") {
		t.Errorf("\ndirect  %s\nthrough %s", direct, through)
	}
}
