package scripted_test

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

// limit is the timeout in these tests. The proxy checks it every sweep.
const (
	limit = 5 * time.Second
	sweep = limit / 10
)

// setTimeouts changes the timeouts of a running proxy, as a reload does.
func (p *proxy) setTimeouts(all session.Timeouts, byUser map[string]session.Timeouts) {
	o := p.settings.session
	o.Timeouts, o.UserTimeouts = all, byUser
	p.server.Configure(o)
}

func withQueryTimeout(s *settings) { s.session.Timeouts.Query = limit }

// expectBusy checks the number of backends that run a statement or have a transaction.
func (p *proxy) expectBusy(want int) {
	p.t.Helper()
	sleep(moment)
	if got := p.cluster.Busy(); got != want {
		p.t.Errorf("%d backends are busy, want %d", got, want)
	}
}

// TestQueryTimeout checks the error and the time of a query timeout, and that the statement ends on the
// server. As a control, the same statement succeeds if it ends just before the limit.
func TestQueryTimeout(t *testing.T) {
	const cancelled, unknown = "FATAL 57014 terminating connection due to query timeout", "FATAL 08007 terminating connection due to query timeout"
	for _, x := range []struct {
		name      string
		before    []string
		sql, want string
	}{
		{"read", nil, "select 2", cancelled},
		{"write in a transaction", []string{"begin", "insert into t values (2)"}, write, cancelled},
		{"write that commits", nil, write, unknown},
		{"commit", []string{"begin", write}, "commit", unknown},
	} {
		t.Run(x.name, func(t *testing.T) {
			withProxy(t, withQueryTimeout, func(t *testing.T, p *proxy) {
				control := p.connectAndRun(x.before...)
				release := p.cluster.Hold(x.sql)
				control.send(x.sql)
				sleep(limit - moment)
				release()
				control.await().expect("CommandComplete")
				control.close()

				c := p.connectAndRun(x.before...)
				p.cluster.Hold(x.sql)
				c.send(x.sql)
				p.expectBusy(1)
				c.await().expect(x.want, "EOF").after(limit, sweep)
				p.expectBusy(0)
			})
		})
	}
}

func TestQueryTimeoutOnShortcut(t *testing.T) {
	withProxy(t, withQueryTimeout, func(t *testing.T, p *proxy) {
		c := p.connect("lsnproxy.consistency=eventual")
		c.run(read, read)
		before := p.server.Stat().Shortcuts
		if c.run(read); p.server.Stat().Shortcuts == before {
			t.Fatal("the read does not take the shortcut")
		}
		p.cluster.Hold(read)
		c.query(read).expect("FATAL 57014 terminating connection due to query timeout", "EOF").after(limit, sweep)
		p.expectBusy(0)
	})
}

// TestQueryTimeoutAfterReload checks that a new limit applies to a statement that is already running.
func TestQueryTimeoutAfterReload(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		c := p.connect().send("select pg_sleep(600)")
		sleep(10 * limit)
		c.expectNothing()
		p.setTimeouts(session.Timeouts{Query: limit}, nil)
		c.await().expect("FATAL 57014", "EOF").after(10*limit, 0)
	})
}

// TestQueryTimeoutOfClientThatDoesNotRead checks that the session ends although the error cannot be sent.
func TestQueryTimeoutOfClientThatDoesNotRead(t *testing.T) {
	const grace = time.Second // for reading the error
	withProxy(t, withQueryTimeout, func(t *testing.T, p *proxy) {
		c := p.connect()
		c.stopReading()
		c.send("select repeat('x', 100000) from generate_series(1, 30)")
		if sleep(limit + grace); len(p.server.List()) != 1 {
			t.Error("the session has ended early")
		}
		if sleep(2 * sweep); len(p.server.List()) != 0 {
			t.Error("the session has not ended")
		}
	})
}

// TestIdleTimeouts checks that each timeout ends exactly the clients in its state.
func TestIdleTimeouts(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		p.setTimeouts(session.Timeouts{Query: time.Hour, IdleTransaction: limit}, nil)
		idle, pinned := p.connectAndRun("select 1"), p.connectAndRun("listen news")
		writing, reading, failed, partial := p.connectAndRun("begin", write), p.connectAndRun("begin", "select 1"), p.connectAndRun("begin"), p.connectAndRun("begin", write)
		failed.query("select 1/0").expect("ERROR 22012")
		_, err := partial.conn.Write([]byte("Q\x00\x00\x00\x20sel"))
		pgtest.Must(t, err)
		p.expectBusy(2)
		for _, c := range []*client{writing, reading, failed, partial} {
			c.await().expect("FATAL 25P03", "EOF").after(limit, sweep)
		}
		p.expectBusy(0)

		p.setTimeouts(session.Timeouts{}, nil)
		inTxn := p.connectAndRun("begin")
		idle.run("select 1")
		p.setTimeouts(session.Timeouts{}, map[string]session.Timeouts{"postgres": {ClientIdle: limit}})
		idle.await().expect("FATAL 57P05", "EOF").after(limit, sweep)
		sleep(2 * limit)
		pinned.query("select 1").expect("DataRow 1")
		inTxn.query("select 1").expect("DataRow 1")
	})
}

// TestNoTimeoutDuringPause checks that a request that waits for RESUME is neither running nor idle. The
// control is a client that sends nothing.
func TestNoTimeoutDuringPause(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		p.setTimeouts(session.Timeouts{Query: limit, IdleTransaction: limit, ClientIdle: limit}, nil)
		waiting, idle := p.connectAndRun("begin", write), p.connectAndRun("select 1")
		p.server.BeginSuspend()
		waiting.send("select 1")
		idle.await().expect("FATAL 57P05", "EOF").after(limit, sweep)
		sleep(2 * limit)
		waiting.expectNothing()
		p.server.Resume("")
		waiting.await().expect("DataRow 1", "ReadyForQuery T")
	})
}

// TestIdleSessionTimeout checks the time at which the proxy enforces PostgreSQL's setting. A request
// restarts it.
func TestIdleSessionTimeout(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		c := p.connectAndRun("set idle_session_timeout to '5s'")
		sleep(limit - moment)
		c.run("select 1")
		c.await().expect("FATAL 57P05 terminating connection due to idle-session timeout", "EOF").after(limit, sweep)
	})
}
