package session_test

import (
	"slices"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/session"
)

// TestTraffic checks the traffic statistics of a database.
func TestTraffic(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.loops = 2 })
	p.awaitFollowers(t, 2)
	traffic := func() session.Traffic {
		p.awaitIdleSessions(t)
		for _, of := range p.server.Traffic() {
			if of.Database == "postgres" {
				return of
			}
		}
		return session.Traffic{}
	}
	conn := p.connect(t, "")
	if got := traffic(); got.Logins != 1 || got.Queries != 0 {
		t.Errorf("after a login: %+v", got)
	}
	mustExec(t, conn, "select 1")
	before := traffic()
	mustExec(t, conn, "begin")
	mustExec(t, conn, "select pg_sleep(0.05)")
	mustExec(t, conn, "select repeat('x', 10000)")
	mustExec(t, conn, "commit")
	mustExec(t, conn, "select pg_sleep(0.05)")
	mustExec(t, conn, "select 2")
	got := traffic()
	if n := got.Queries - before.Queries; n != 6 {
		t.Errorf("%d queries were counted of 6", n)
	}
	if n := got.Transactions - before.Transactions; n != 3 {
		t.Errorf("%d transactions were counted of 3", n)
	}
	if n := got.Sent - before.Sent; n < 10_000 || n > 20_000 {
		t.Errorf("%d bytes were sent", n)
	}
	if n := got.Received - before.Received; n < 100 || n > 2000 {
		t.Errorf("%d bytes were received", n)
	}
	if d := got.InQueries - before.InQueries; d < 100*time.Millisecond {
		t.Errorf("queries took %v", d)
	}
	if d := got.InTransactions - before.InTransactions; d < got.InQueries-before.InQueries {
		t.Errorf("transactions took %v, and what was done in them %v", d, got.InQueries-before.InQueries)
	}

	// Query durations are counted separately for the leader and the followers.
	// On a busy machine, more than 2 queries may be slow.
	if slow := countOver50ms(&got.OnLeader) - countOver50ms(&before.OnLeader) + countOver50ms(&got.OnFollowers) - countOver50ms(&before.OnFollowers); slow < 2 || slow == 6 {
		t.Errorf("%d of 6 took 50 ms or more, not 2", slow)
	}
	if n, total := got.OnLeader.Count()+got.OnFollowers.Count(), got.OnLeader.Total+got.OnFollowers.Total; n != got.Queries || total != got.InQueries {
		t.Errorf("of %d queries in %v: %d in %v", got.Queries, got.InQueries, n, total)
	}
	before = traffic()
	mustExec(t, conn, "begin isolation level serializable", "select 1", "commit")
	if got = traffic(); got.OnLeader.Count() != before.OnLeader.Count()+3 {
		t.Errorf("a transaction that may write: %+v", got.OnLeader)
	}
	eventually(t, "a read on a follower", func() bool {
		mustExec(t, conn, "select 1")
		got = traffic()
		return got.OnFollowers.Count() > before.OnFollowers.Count()
	})
}

// countOver50ms returns the number of observations longer than 50 ms.
func countOver50ms(d *session.Durations) (n uint64) {
	for i, count := range d.By {
		if i > slices.Index(session.WaitBounds[:], 50*time.Millisecond) {
			n += count
		}
	}
	return n
}
