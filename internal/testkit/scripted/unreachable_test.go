package scripted_test

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
)

const (
	pingGrace = 500 * time.Millisecond
	nodeCheck = 250 * time.Millisecond // the interval at which the proxy looks for connections to give up
)

// A node is silent when its next health check has timed out, and unreachable when the ping after that is overdue.
var (
	untilSilent      = defaults.Monitor.Timeout
	untilUnreachable = untilSilent + pingGrace
	detection        = defaults.Monitor.Interval + nodeCheck // how much later the proxy may act
)

func atLevelSession(s *settings) { s.session.Policy.Level = placement.LevelSession }

func (p *proxy) expectGivenUp(want uint64) {
	p.t.Helper()
	if got := p.server.Stat().Silent; got != want {
		p.t.Errorf("the proxy has given up %d connections, want %d", got, want)
	}
}

// TestUnreachableLeader checks that everything that waits for an unreachable leader ends, although
// there is no failover and the timeouts of the pool are long.
func TestUnreachableLeader(t *testing.T) {
	withProxy(t, func(s *settings) {
		s.pool.Limits.Size, s.pool.Limits.Wait, s.pool.Connect = 5, time.Hour, time.Hour
	}, func(t *testing.T, p *proxy) {
		queued, listener := p.connect(), p.connectAndRun("listen news")
		commit, statement, idle := p.connectAndRun("begin", write), p.connectAndRun("begin", write), p.connectAndRun("begin", write)
		writer := p.connectAndRun(write)
		sleep(moment)

		p.leader.Blackhole()
		writer.send(write)
		commit.send("commit")
		statement.send(write)
		sleep(moment)
		queued.send(write)
		if sleep(moment); p.sumOverPools(func(s pool.Stat) int { return s.Waiting }) != 1 {
			t.Error("the pool is not full")
		}
		login := p.connect("statement_timeout=1234ms") // a follower checks the setting instead
		expectDuration(t, "the login", time.Since(login.sentAt), untilSilent, detection+pingGrace)

		queued.await().expect(noLeader).after(defaults.LeaderWait, untilUnreachable+detection)
		patience := untilUnreachable + defaults.Reads.Silence
		writer.await().expect("ERROR 08007").after(patience, detection)
		commit.await().expect("ERROR 08007").after(patience, detection)
		statement.await().expect("ERROR 08006").after(patience, detection)
		idle.query("commit").expect("ERROR 08006").atOnce()

		p.leader.Heal()
		for _, c := range []*client{writer, commit, queued, listener} {
			c.run(write)
		}
	})
}

// TestLeaderReturnsInTime is the control of TestUnreachableLeader.
func TestLeaderReturnsInTime(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		c := p.connectAndRun("begin", write)
		p.leader.Blackhole()
		c.send("commit")
		sleep(untilUnreachable + defaults.Reads.Silence - moment)
		p.leader.Heal()
		c.await().expect("CommandComplete COMMIT")
		p.expectGivenUp(0)
	})
}

// TestSlowLeaderIsNotAbandoned checks that a statement continues on a leader that is too slow for
// every health check, but responds to a ping.
func TestSlowLeaderIsNotAbandoned(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		c := p.connectAndRun("begin", write)
		p.leader.SetDelay(defaults.Monitor.Timeout/2 + moment)
		c.query("select pg_sleep(30)").expect("SELECT 1")
		if n := p.view(p.leader); n.Silent == 0 || topology.Now().Since(n.Silent) < 2*defaults.Reads.Silence {
			t.Errorf("the health checks did not time out for long enough: %+v", n)
		}
		c.run("commit")
	})
}

// TestReadLeavesUnreachableFollowers checks that a read does not wait for reads.silence, even if
// the next follower is unreachable too. A transaction, which cannot be retried, does wait.
func TestReadLeavesUnreachableFollowers(t *testing.T) {
	withProxy(t, func(s *settings) {
		s.session.Policy.Optimistic = false // so that the transaction holds a connection, and BEGIN needs one
		atLevelSession(s)                   // so that each session stays on the follower where it left a connection
		s.session.Silence, s.pool.Connect = time.Hour, time.Hour
	}, func(t *testing.T, p *proxy) {
		txn, simple, begin := p.connectAndRun("begin read only", "select 1"), p.connectAndRun("select 1"), p.connectAndRun("select 1")
		for _, n := range p.cluster.Nodes[1:] {
			n.Blackhole()
		}
		txn.send("select 2")
		simple.send("select 2")
		begin.send("begin read only")
		simple.await().expect("DataRow 2").after(untilUnreachable, detection+readWait)
		begin.await().expect("BEGIN").after(untilUnreachable, detection+readWait)
		if p.server.Stat().Silent == 0 {
			t.Error("no read was waiting on a follower")
		}
		sleep(limit)
		txn.expectNothing()
		for _, n := range p.cluster.Nodes[1:] {
			n.Heal()
		}
		txn.await().expect("DataRow 2")
	})
}

// TestReadsWhileLeaderIsUnreachable checks that followers stop serving reads when the proxy cannot
// show that they are within the lag limit, and that a follower that streams from the leader can show it.
func TestReadsWhileLeaderIsUnreachable(t *testing.T) {
	withProxy(t, atLevelSession, func(t *testing.T, p *proxy) { // at the default level, reads need the leader
		c := p.connect()
		expectFollowers := func(want topology.State) {
			t.Helper()
			for _, n := range p.cluster.Nodes[1:] {
				if got := p.view(n); got.State != want {
					t.Errorf("want a follower that is %v: %+v", want, got)
				}
			}
		}
		p.leader.Blackhole()
		sleep(defaults.Reads.MaxLag - defaults.Monitor.Interval)
		expectFollowers(topology.Usable)
		c.query("select 1").expect("DataRow 1").atOnce()
		sleep(2 * defaults.Monitor.Interval)
		expectFollowers(topology.Lagging)
		c.query("select 1").expect(noLeader).after(defaults.LeaderWait, 0)
		p.connect("lsnproxy.fallback=stale").run("select 1")

		p.cluster.Commit()
		sleep(4 * defaults.Monitor.Interval) // the lag must stay low for three health checks
		expectFollowers(topology.Usable)
		if lag := p.view(p.cluster.Nodes[1]).Lag; lag > time.Second+moment {
			t.Errorf("the lag is %v a second after a commit", lag)
		}
		c.query("select 1").expect("DataRow 1").atOnce()
		c.query("/* lsnproxy: consistency=bounded, staleness=1s */ select 1").expect(noLeader)
	})
}

// TestReadOnUnresponsiveFollower checks that a read sent to an unresponsive follower is retried on
// another node.
func TestReadOnUnresponsiveFollower(t *testing.T) {
	for _, send := range []func(*client, string) *client{
		(*client).send,
		func(c *client, sql string) *client { return c.sendExtended("", sql) },
	} {
		withProxy(t, nil, func(t *testing.T, p *proxy) {
			c := p.connectAndRun("select 1")
			c.node().Blackhole()
			send(c, "select 2").await().expect("DataRow 2", "ReadyForQuery I").after(untilUnreachable, detection)
			p.expectGivenUp(1)
			c.query("select 3").expect("DataRow 3; CommandComplete SELECT 1; ReadyForQuery I").atOnce()
		})
	}
}

// TestTransactionOnUnresponsiveFollower checks that a READ ONLY transaction on an unresponsive follower
// fails after reads.silence, whether it is idle or running a statement.
func TestTransactionOnUnresponsiveFollower(t *testing.T) {
	const lost = "ERROR 08006 server is not responding; ReadyForQuery E"
	patience := untilSilent + defaults.Reads.Silence
	for _, idle := range []bool{false, true} {
		withProxy(t, nil, func(t *testing.T, p *proxy) {
			c := p.connectAndRun("begin read only, isolation level repeatable read", "select 1")
			c.node().Blackhole()
			if idle {
				sleep(patience - moment)
				p.expectGivenUp(0)
				sleep(detection + moment)
				c.query("select 2").expect(lost).atOnce()
			} else {
				c.query("select 2").expect(lost).after(patience, detection)
			}
			p.expectGivenUp(1)
			c.run("rollback")
			c.query("select 3").expect("DataRow 3; CommandComplete SELECT 1; ReadyForQuery I")
		})
	}
}

// TestLongReadIsNotInterrupted checks that a slow statement is not interrupted while its server
// responds to health checks.
func TestLongReadIsNotInterrupted(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		c := p.connect()
		c.query("select pg_sleep(30)").expect("DataRow ; CommandComplete SELECT 1; ReadyForQuery I").after(30*time.Second, 0)
		if c.node() == p.leader {
			t.Error("the read did not run on a follower")
		}
		p.expectGivenUp(0)
	})
}
