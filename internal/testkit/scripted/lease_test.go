package scripted_test

import (
	"bytes"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/testkit/scripted"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
)

const (
	leasePoll  = 20 * time.Millisecond // for the expiry of the lease
	leaseRetry = 10 * time.Millisecond // of a session that waits for the lease
	fencePoll  = 2 * time.Millisecond  // for the end of the transactions on a former leader
	noLeader   = "ERROR 57P03"
)

// writeLease is a write lease that the test controls.
type writeLease struct {
	grant        atomic.Pointer[grant]
	acknowledged atomic.Uint64
}

type grant struct {
	epoch    uint64
	until    time.Time
	retiring bool // it allows no new work
}

func (l *writeLease) MayWrite(now time.Time) (uint64, time.Time, bool) {
	g := l.grant.Load()
	return g.epoch, g.until, !g.retiring && now.Before(g.until)
}

func (l *writeLease) MayFinish(epoch uint64, now time.Time) bool {
	g := l.grant.Load()
	return g.epoch == epoch && now.Before(g.until)
}

func (l *writeLease) Acknowledge(epoch uint64) { l.acknowledged.Store(epoch) }

func (l *writeLease) renew(epoch uint64, d time.Duration) {
	l.grant.Store(&grant{epoch, time.Now().Add(d), false})
}

func (l *writeLease) retire(d time.Duration) {
	l.grant.Store(&grant{l.grant.Load().epoch, time.Now().Add(d), true})
}

// withLease is withProxy for a proxy with a decree and a write lease for epoch 1.
func withLease(t *testing.T, change func(*settings), test func(t *testing.T, p *proxy, lease *writeLease)) {
	t.Helper()
	lease := &writeLease{}
	withProxy(t, func(s *settings) {
		lease.renew(1, time.Hour)
		if s.session.Mandate = lease; change != nil {
			change(s)
		}
	}, func(t *testing.T, p *proxy) { test(t, p, lease) })
}

// expectAcknowledged checks whether the proxy has acknowledged the decree for epoch 2.
func (l *writeLease) expectAcknowledged(t *testing.T, want bool) {
	t.Helper()
	if got := l.acknowledged.Load() == 2; got != want {
		t.Errorf("the decree is acknowledged: %t, want %t", got, want)
	}
}

// TestNoLeaseNoWrite checks that without a write lease nothing is written, but followers still serve reads at
// level session.
func TestNoLeaseNoWrite(t *testing.T) {
	withLease(t, nil, func(t *testing.T, p *proxy, lease *writeLease) {
		c, inTxn := p.connect(), p.connect()
		lease.renew(1, limit)
		sleep(limit - moment)
		c.query(write).expect("INSERT 0 1").atOnce()
		sleep(moment)

		inTxn.run("begin")
		inTxn.send(write)
		refused := []*client{inTxn}
		for _, sql := range []string{
			write, "begin isolation level serializable", "set lsnproxy.consistency to 'strong'",
			read, // another proxy may have a new leader
			"/* lsnproxy: consistency=strong */ " + read,
		} {
			refused = append(refused, p.connect().send(sql))
		}
		for _, c := range refused {
			c.await().expect(noLeader).after(defaults.LeaderWait, 0)
		}
		inTxn.run("rollback")
		c.query("/* lsnproxy: consistency=session */ " + read).expect("DataRow 1").atOnce()
		if n := p.leader.Executions(write); n != 1 {
			t.Errorf("%d writes have reached the leader, want 1", n)
		}

		lease.retire(time.Hour) // a write waits while the lease is retiring, until it is renewed
		c.send(write)
		sleep(limit)
		lease.renew(1, time.Hour)
		c.await().expect("INSERT 0 1").after(limit, leaseRetry)
	})
}

// TestDecreeEndsTransactions checks that after a decree without a leader, transactions end when the write
// lease expires, and not before. Sessions continue under the next decree.
func TestDecreeEndsTransactions(t *testing.T) {
	withLease(t, nil, func(t *testing.T, p *proxy, lease *writeLease) {
		idle, listening := p.connectAndRun("begin", write), p.connectAndRun("listen news")
		running := p.connectAndRun("begin", write).send("select pg_sleep(30)")
		committing := p.connect().send("insert into t select 1 from pg_sleep(30)")
		p.expectBusy(3)

		retiredAt := time.Now()
		lease.retire(limit)
		p.decree(2, nil)
		sleep(limit - moment)
		lease.expectAcknowledged(t, false)
		running.await().expect("ERROR 08006").since(retiredAt).after(limit, fencePoll)
		committing.await().expect("ERROR 08007").since(retiredAt).after(limit, fencePoll)
		idle.query("select 1").expect("ERROR 08006")
		idle.query("rollback").expect("ROLLBACK")
		listening.query("select 1").expect("FATAL 08006", "EOF")
		sleep(fencePoll)
		lease.expectAcknowledged(t, true)

		lease.renew(3, time.Hour)
		p.decree(3, p.leader)
		running.run("rollback", write)
	})
}

// TestDecreeDrains checks that open transactions finish after a new decree while the write lease lasts, and
// that no client sees an error.
func TestDecreeDrains(t *testing.T) {
	withLease(t, nil, func(t *testing.T, p *proxy, lease *writeLease) {
		open, later := p.connectAndRun("begin", write), p.connect()
		lease.retire(time.Hour)
		p.decree(2, nil)
		later.send(write)
		sleep(time.Second)
		open.run(write)
		lease.expectAcknowledged(t, false)
		open.run("commit")
		sleep(fencePoll + moment)
		lease.expectAcknowledged(t, true)

		sleep(time.Second)
		later.expectNothing()
		renewedAt := time.Now()
		lease.renew(3, time.Hour)
		p.decree(3, p.leader)
		later.await().expect("INSERT 0 1").since(renewedAt).after(0, leaseRetry)
	})
}

// TestWaitForFormerLeaderEnds checks that a session stops waiting for a connection to a former leader at
// once. An unreachable server could otherwise block it until the connection attempt times out.
func TestWaitForFormerLeaderEnds(t *testing.T) {
	withLease(t, func(s *settings) { s.pool.Limits.Size = 1 }, func(t *testing.T, p *proxy, lease *writeLease) {
		countWaiting := func() int { return p.sumOverPools(func(s pool.Stat) int { return s.Waiting }) }
		holder, queued := p.connect(), p.connect()
		holder.run("begin", write)
		queued.send(write)
		if sleep(time.Second); countWaiting() != 1 {
			t.Fatal("the write does not wait for a connection")
		}
		lease.retire(time.Hour)
		p.decree(2, nil)
		if sleep(moment); countWaiting() != 0 {
			t.Error("the write still waits for a connection to the former leader")
		}
		queued.await().expect(noLeader).after(time.Second+defaults.LeaderWait, 0)
		holder.run("commit")
	})
}

// TestResponseAfterLeaseExpiry checks that a response that arrives after the write lease has expired is not
// reported as a success, because the leader may have been replaced. It arrives before the proxy's next check
// of the lease. The control arrives just before the expiry.
func TestResponseAfterLeaseExpiry(t *testing.T) {
	for want, arrival := range map[string]time.Duration{"ERROR 08007": limit, "INSERT 0 1": limit - moment} {
		withLease(t, nil, func(t *testing.T, p *proxy, lease *writeLease) {
			c := p.connect()
			sleep(topology.UntilTick(leasePoll) + leasePoll/2)
			lease.renew(1, limit)
			release := p.cluster.Hold(write)
			c.send(write)
			sleep(arrival)
			c.expectNothing()
			release()
			c.await().expect(want).after(arrival, 0)
		})
	}
}

// TestCancelThroughAnotherProxy checks that a cancel request that reaches another proxy is forwarded, and
// cancels the statement only if its key matches.
func TestCancelThroughAnotherProxy(t *testing.T) {
	onVirtualClock(t, func(t *testing.T) {
		cluster, forwarded := scripted.Start(t, 2), make(chan []byte, 1)
		here := startProxy(t, cluster, func(s *settings) { s.session.Elsewhere = func(packet []byte) { forwarded <- packet } })
		there := startProxy(t, cluster, nil)
		c := there.connect().send("insert into t select 1 from pg_sleep(30)")
		there.expectBusy(1)
		c.cancel(here.dial())
		if sleep(moment); len(forwarded) == 0 {
			t.Fatal("the request was not forwarded")
		}
		packet := <-forwarded
		wrong := bytes.Clone(packet)
		wrong[len(wrong)-1] ^= 1
		if there.server.Cancel(wrong) {
			t.Error("a request with a wrong key matched a session")
		}
		there.expectBusy(1)
		if !there.server.Cancel(packet) {
			t.Error("the forwarded request matched no session")
		}
		c.await().expect("ERROR 57014")
	})
}

// sendInvalidToken sets a token that only the leader's position, which needs the lease, shows to be invalid.
func (p *proxy) sendInvalidToken(c *client) {
	v := p.board.View()
	c.send("set lsnproxy.token to '" + v.Token(lsn.Position{Timeline: v.History.Timeline, LSN: 1 << 60}).String() + "'")
}

func TestTokenWaitsForTheWriteLease(t *testing.T) {
	withLease(t, nil, func(t *testing.T, p *proxy, lease *writeLease) {
		c := p.connect()
		lease.retire(time.Hour)
		p.sendInvalidToken(c)
		sleep(time.Second)
		lease.renew(1, time.Hour)
		c.await().expect("ERROR 22023").after(time.Second, leaseRetry)
	})
}

func TestCancelEndsTheWaitForAToken(t *testing.T) {
	withLease(t, nil, func(t *testing.T, p *proxy, lease *writeLease) {
		c := p.connect()
		lease.retire(time.Hour)
		p.sendInvalidToken(c)
		sleep(time.Second)
		c.cancel(p.dial())
		c.await().expect("ERROR 57014").after(time.Second, leaseRetry)
	})
}
