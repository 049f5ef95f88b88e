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

// TestTimeoutsEndWorkOnServer checks that PostgreSQL's backend stops after a timeout. It enables the timeout
// only once the statement runs, so that the statements before it may take any time.
func TestTimeoutsEndWorkOnServer(t *testing.T) {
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
	t.Run("idle transaction", func(t *testing.T) {
		p.setTimeouts(session.Timeouts{}, nil)
		r := p.dialRaw(t, map[string]string{"application_name": "timed_out"})
		r.runAll("begin", "select txid_current()")
		p.setTimeouts(session.Timeouts{IdleTransaction: time.Millisecond}, nil)
		r.expectFatal("25P03")
		awaitNoBackendBusy(t, "timed_out")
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
