package scripted_test

import (
	"context"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/session"
)

// pausePoll is the interval at which a pause looks for sessions that are still busy.
const pausePoll = 10 * time.Millisecond

// within returns a context that ends after d.
func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func (p *proxy) pause(ctx context.Context, database string) *call {
	return inBackground(p.t, func() error { return p.server.Pause(ctx, database) })
}

func (p *proxy) countOpenConns() int { return p.sumOverPools(func(s pool.Stat) int { return s.Open }) }

// TestPause checks that a pause lets open transactions finish and blocks new ones, and that it is
// lifted if its context ends.
func TestPause(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		c, other := p.connectAndRun("begin", write), p.connect()
		p.pause(within(t, limit), "").expect(context.DeadlineExceeded, limit, 0)
		if p.server.Paused("") {
			t.Error("the pause has outlasted its context")
		}
		other.query("select 1").expect("DataRow 1").atOnce()

		paused := p.pause(t.Context(), "postgres")
		other.send("select 2")
		sleep(limit)
		if !p.server.Paused("postgres") || p.countOpenConns() == 0 {
			t.Errorf("before COMMIT: paused %t, %d connections", p.server.Paused("postgres"), p.countOpenConns())
		}
		c.run("select 1", "commit")
		paused.expect(nil, limit, 2*pausePoll)
		sleep(2 * defaults.LeaderWait)
		other.expectNothing()
		if n := p.countOpenConns(); n > 0 {
			t.Errorf("%d connections in the pause", n)
		}
		resumedAt := time.Now()
		if !p.server.Resume("postgres") || p.server.Resume("postgres") {
			t.Error("a pause must end exactly once")
		}
		other.await().expect("DataRow 2").since(resumedAt).atOnce()

		other.run("listen news") // pins the session to its connection
		paused = p.pause(t.Context(), "postgres")
		sleep(limit)
		p.server.Resume("postgres")
		paused.expect(session.ErrResumed, limit, pausePoll)
	})
}

// TestPausedRestart checks that clients see no errors if the servers are down during a pause, for longer
// than a statement waits for a leader. As a control, a restart without a pause fails a transaction.
func TestPausedRestart(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		writer, reader := p.connectAndRun(write), p.connectAndRun(read)
		pgtest.Must(t, p.server.Pause(t.Context(), "postgres"))
		writer.send(write)
		reader.send(read)
		for _, n := range p.cluster.Nodes {
			n.Stop()
		}
		sleep(defaults.LeaderWait + time.Second)
		for _, n := range p.cluster.Nodes {
			n.Start()
		}
		writer.expectNothing()
		reader.expectNothing()
		if !p.server.Resume("postgres") {
			t.Error("there was no pause")
		}
		writer.await().expect("INSERT 0 1")
		reader.await().expect("DataRow")
		reader.query(read).expect("DataRow 2")

		writer.run("begin", write)
		p.leader.Stop()
		sleep(time.Second)
		p.leader.Start()
		writer.query("commit").expect("ERROR")
		reader.query(read).expect("DataRow 2")
	})
}

// TestSuspend checks that a suspension blocks requests inside a transaction, which continues after
// Resume, and that it waits for a running statement.
func TestSuspend(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		suspend := func(ctx context.Context) *call {
			return inBackground(t, func() error { return p.server.Suspend(ctx) })
		}
		c := p.connectAndRun("begin", "select 1")
		suspend(t.Context()).expect(nil, 0, 0)
		c.send("select 2")
		sleep(limit)
		c.expectNothing()
		if !p.server.Resume("") || p.server.Suspended() {
			t.Error("the suspension does not end")
		}
		c.await().expect("DataRow 2", "ReadyForQuery T").after(limit, 0)
		c.run("commit")

		c.send("select pg_sleep(60)")
		p.expectBusy(1)
		suspend(within(t, limit)).expect(context.DeadlineExceeded, limit, 0)
		if p.server.Suspended() {
			t.Error("the suspension has outlasted its context")
		}
		c.cancel(p.dial())
		c.await().expect("ERROR 57014").after(limit+moment, 0)
	})
}
