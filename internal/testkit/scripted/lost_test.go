package scripted_test

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/topology"
)

// executions returns how often the cluster has begun to execute a statement.
func (p *proxy) executions(sql string) (sum int) {
	for _, n := range p.cluster.Nodes {
		sum += n.Executions(sql)
	}
	return sum
}

// TestFollowerKilledUnderRead checks that a read whose response has not begun survives the end of its
// follower, and that the follower serves reads again after its restart.
func TestFollowerKilledUnderRead(t *testing.T) {
	for name, send := range map[string]func(*client) *client{
		"simple":   func(c *client) *client { return c.send(read) },
		"unnamed":  func(c *client) *client { return c.sendExtended("", read) },
		"prepared": func(c *client) *client { return c.sendExtended("s", read) },
	} {
		t.Run(name, func(t *testing.T) {
			withProxy(t, nil, func(t *testing.T, p *proxy) {
				c := p.connectAndRun(read)
				follower, release := c.node(), p.cluster.Hold(read)
				send(c)
				p.expectBusy(1)
				follower.Kill()
				release()
				c.await().expect("DataRow 0; CommandComplete SELECT 1; ReadyForQuery I").after(moment, 0)
				if n := p.server.Stat().Retries; n != 1 {
					t.Errorf("%d retries, want 1", n)
				}

				sleep(time.Second)
				follower.Start()
				sleep(defaults.Reads.SlowStart)
				for before, tries := follower.Executions(read), 0; follower.Executions(read) == before; tries++ {
					if p.connectAndRun(read).close(); tries == 100 { // a session stays on its follower
						t.Fatal("the follower serves no reads")
					}
				}
			})
		})
	}
}

// TestLeaderConnectionLost checks the error that a client gets when its leader connection is lost,
// and that the session can continue.
func TestLeaderConnectionLost(t *testing.T) {
	for name, test := range map[string]func(c *client, lose func()){
		"in an idle transaction": func(c *client, lose func()) {
			c.run("begin", write)
			lose()
			c.query(write).expect("ERROR 08006")
			c.query(write).expect("ERROR 25P02") // it must not run outside the lost transaction
			c.query("commit").expect("CommandComplete ROLLBACK")
			c.query(read).expect("DataRow 0")
		},
		"commit of a lost transaction": func(c *client, lose func()) {
			c.run("begin", write)
			lose()
			c.query("commit").expect("ERROR 08006")
			c.run(write)
			c.query(read).expect("DataRow 1")
		},
		"under a write": func(c *client, lose func()) {
			c.send("insert into t select 1 from pg_sleep(1)")
			lose()
			c.await().expect("ERROR 08007", "outcome unknown").after(moment, 0)
			c.query(read).expect("DataRow 0")
			sleep(2 * time.Second) // the backend commits without its client, and the write is not repeated
			c.query(read).expect("DataRow 1")
		},
		"in a transaction under a statement": func(c *client, lose func()) {
			c.run("begin", write)
			c.send("select pg_sleep(10)")
			lose()
			c.await().expect("ERROR 08006").after(moment, 0)
			c.query("select 1").expect("ERROR 25P02")
			c.run("rollback", "select 1")
		},
		"pinned session": func(c *client, lose func()) {
			c.run("listen news")
			lose()
			c.query("select 1").expect("FATAL", "EOF")
		},
		"control: between transactions": func(c *client, lose func()) {
			c.run("begin", write, "commit")
			lose()
			c.run(write)
			c.query(read).expect("DataRow 2")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withProxy(t, nil, func(t *testing.T, p *proxy) {
				test(p.connect(), func() {
					sleep(moment)
					p.leader.Reset()
					sleep(moment)
				})
			})
		})
	}
}

// awaitNoLeader waits for the health check after the leader has stopped.
func (p *proxy) awaitNoLeader() {
	p.t.Helper()
	if sleep(defaults.Monitor.Interval + moment); p.board.View().Leader != topology.NoLeader {
		p.t.Fatal("the proxy still has a leader")
	}
}

// TestLeaderRestart checks that statements wait while the leader restarts. TestNoLeader is the control.
func TestLeaderRestart(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		early, late := p.connectAndRun(write), p.connectAndRun(write)
		p.leader.Stop()
		sleep(moment)
		early.send(write) // before the next health check
		p.awaitNoLeader()
		late.send(write)
		sleep(limit)
		p.leader.Start()
		// The proxy delays the first commit until other proxies can have noticed its new connection.
		late.await().expect("INSERT 0 1").after(limit, defaults.Monitor.Interval+topology.Lease)
		early.await().expect("INSERT 0 1")
	})
}

// TestNoLeader checks the errors when no leader appears within leader_wait.
func TestNoLeader(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		writer, reader, atSession := p.connect(), p.connect(), p.connectAndRun("select 1")
		p.leader.Stop()
		p.awaitNoLeader()
		writer.send(write)
		reader.send("select 1") // only a leader knows the latest commit
		writer.await().expect(noLeader).after(defaults.LeaderWait, 0)
		reader.await().expect(noLeader).after(readWait+defaults.LeaderWait, 0)
		atSession.query("/* lsnproxy: consistency=session */ select 1").expect("DataRow 1").atOnce()
	})
}

// TestStatementOfLostBatch checks that a statement name can be prepared again if every attempt to
// run its batch lost the connection, so that the client never received ParseComplete.
func TestStatementOfLostBatch(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		c := p.connect()
		prepare := func(name string) response {
			return c.sendMessages(&pgproto3.Parse{Name: name, Query: read}, &pgproto3.Sync{}).await()
		}
		prepare("first").expect("ParseComplete") // now the connection has the statement, so the proxy sends ParseComplete itself
		p.cluster.Drop(read, 1000)
		if r := c.sendExtended("lost", read).await(); !strings.HasPrefix(r.text, "ERROR 08006") {
			t.Fatalf("the batch was not lost: %s", r.text)
		}
		prepare("lost").expect("ParseComplete")
		prepare("lost").expect("ERROR 42P05") // the control
	})
}

// TestBeginOnClosedConnection checks that a BEGIN is retried on another connection if the server
// closes the first one instead of responding.
func TestBeginOnClosedConnection(t *testing.T) {
	for _, statements := range [][]string{{"begin isolation level serializable"}, {"begin", write}} {
		withProxy(t, nil, func(t *testing.T, p *proxy) {
			p.cluster.Drop(statements[0], 1)
			p.connectAndRun(statements...).query("rollback").expect("CommandComplete ROLLBACK; ReadyForQuery I")
			if n := p.executions(statements[0]); n != 2 {
				t.Errorf("%q: %d attempts, want 2", statements, n)
			}
		})
	}
}

// TestLongestLeaderWait checks that the longest leader_wait that the configuration accepts does not overflow.
func TestLongestLeaderWait(t *testing.T) {
	withProxy(t, func(s *settings) { s.session.LeaderWait = math.MaxInt64 }, func(t *testing.T, p *proxy) {
		writer, reader := p.connect(), p.connect()
		p.leader.Stop()
		p.awaitNoLeader()
		writer.send(write)
		reader.send("select 1")
		sleep(2 * defaults.LeaderWait)
		p.leader.Start()
		writer.await().expect("INSERT 0 1")
		reader.await().expect("DataRow 1")
	})
}
