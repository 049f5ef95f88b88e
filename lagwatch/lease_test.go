package lagwatch

import (
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

func millis(n int) topology.Instant { return topology.Instant(time.Duration(n) * time.Millisecond) }

// sampleUntil applies a sample that finds no other proxy every 250 ms. from and to are in
// milliseconds.
func sampleUntil(l soleProxyLease, s leaseSample, from, to int) soleProxyLease {
	for at := from; at <= to; at += 250 {
		s.begun, s.ended, s.peers = millis(at), millis(at+1), peerCount{valid: true}
		l = l.applyLeaderSample(s)
	}
	return l
}

func TestLeaseRules(t *testing.T) {
	first := leaseSample{leader: leaderRun{1, 1}, opened: millis(1000)}
	steady := sampleUntil(soleProxyLease{}, first, 1000, 10000)
	promoted := leaseSample{leader: leaderRun{2, 2}, opened: millis(1000)}
	ruled, unknown := promoted, promoted
	ruled.decreed, unknown.opened = true, millis(10100)
	for name, c := range map[string]struct {
		lease                      soleProxyLease
		aloneUntil, announcedUntil int
	}{
		"a new connection":                    {sampleUntil(soleProxyLease{}, first, 1000, 1500), 0, 0},
		"a short chain":                       {sampleUntil(soleProxyLease{}, first, 1000, 3500), 0, 6000},
		"a long chain":                        {steady, 10570, 12500},
		"a late count":                        {sampleUntil(steady, first, 10550, 10550), 11120, 13050},
		"a gap":                               {sampleUntil(steady, first, 10600, 12000), 0, 14350},
		"a sample that did not count":         {steady.applyLeaderSample(leaseSample{leader: first.leader, begun: millis(10200)}), 10570, 12700},
		"another proxy":                       {steady.applyLeaderSample(leaseSample{leader: first.leader, begun: millis(10200), peers: peerCount{true, 1}}), 0, 12700},
		"a quick failover":                    {sampleUntil(steady, promoted, 11000, 11000), 0, 12500},
		"a slow failover":                     {sampleUntil(steady, promoted, 20000, 20750), 0, 23250},
		"a slow failover under a ruling":      {sampleUntil(steady, ruled, 20000, 20000), 0, 22500},
		"a failover to an unconnected server": {sampleUntil(steady, unknown, 10100, 10100), 0, 0},
	} {
		if alone := c.lease.expiryTime(); alone != millis(c.aloneUntil) || c.lease.announcedUntil != millis(c.announcedUntil) {
			t.Errorf("%s: alone until %v and announced until %v, want %d ms and %d ms",
				name, alone.Since(0), c.lease.announcedUntil.Since(0), c.aloneUntil, c.announcedUntil)
		}
	}
}

func (w *testWatcher) awaitAlone() {
	w.t.Helper()
	w.awaitView("it is alone", Need{Node: -1}, func(v *topology.View) bool { return v.AloneUntil > topology.Now() && v.Proxies == 0 })
}

func (w *testWatcher) awaitProxies(count int) {
	w.t.Helper()
	w.awaitView("it counts the other proxies", Need{Node: -1}, func(v *topology.View) bool { return v.Proxies == count && v.AloneUntil == 0 })
}

// awaitAnnounced waits until w is announced, and checks that holder's lease has ended by then.
func (w *testWatcher) awaitAnnounced(holder *testWatcher) {
	w.t.Helper()
	w.awaitView("it is announced", Need{Leader: true, Node: -1}, func(v *topology.View) bool { return v.Announced(topology.Now()) })
	if v := holder.board.View(); v.AloneUntil > topology.Now() {
		w.t.Errorf("one proxy is announced while another is alone: %+v", v)
	}
}

func TestLeaseWithOtherProxies(t *testing.T) {
	t.Parallel()
	leader := pgtest.Start(t, pgcluster.Options{}).Leader()
	admin := dialNode(t, leader)
	exec(t, admin, "CREATE ROLE unprivileged LOGIN")
	exec(t, admin, "CREATE DATABASE other")

	// A proxy must not count its own second node for the server, its nudger or its probes as other
	// proxies.
	link, err := pgcluster.NewLink(leader.Addr())
	must(t, err)
	t.Cleanup(link.Close)
	a := startWatcherAt(t, Options{User: "unprivileged"}, leader.Addr(), link.Addr())
	a.awaitStates("leader 0: usable duplicate")
	unflushed := a.currentToken()
	unflushed.LSN += 1 << 40
	a.awaitViewFor(50*time.Millisecond, Need{Node: -1, Position: unflushed, Flush: true}, func(*topology.View) bool { return false })
	a.Doubt(0)
	a.awaitAlone()

	b := startWatcher(t, Options{}, leader)
	if v := b.awaitStates("leader 0: usable"); v.AnnouncedUntil != 0 && v.Nodes[0].Sampled.Since(v.Nodes[0].Watched) < topology.Lease {
		t.Error("announced on a new connection")
	}
	b.awaitAnnounced(a)
	a.awaitProxies(1)
	b.awaitProxies(2)
	b.Close()
	a.awaitProxies(0)

	// Connections that an older version may open must be counted too: in another database, and in a
	// WAL sender slot.
	for i, parameters := range []string{"", "&replication=database"} {
		conn, err := pgx.Connect(soon(t), leader.URL("other")+"&application_name=lsnproxy-watch"+parameters)
		must(t, err)
		defer conn.Close(soon(t))
		a.awaitProxies(i + 1)
	}
}

// TestLeaseIgnoresOwnAbandonedConnection checks that a proxy does not count its own abandoned
// connection, which the server lists until TCP detects the loss.
func TestLeaseIgnoresOwnAbandonedConnection(t *testing.T) {
	t.Parallel()
	leader := pgtest.Start(t, pgcluster.Options{}).Leader()
	admin := dialNode(t, leader)
	w := startWatcher(t, Options{Timeout: time.Second}, leader)
	first := w.awaitStates("leader 0: usable").Nodes[0].Watched
	defer stopIdleBackend(t, admin, queryValue[int](t, admin, "SELECT pid FROM pg_stat_activity WHERE application_name = 'lsnproxy-watch'"))()
	w.awaitView("it has reconnected", Need{Node: -1}, func(v *topology.View) bool { return v.Nodes[0].Watched > first })
	w.awaitAlone()
	if n := queryValue[int](t, admin, "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'lsnproxy-watch'"); n != 2 {
		t.Errorf("the server lists %d monitor connections, want 2", n)
	}
}

func TestLeaseInWALSenderSlot(t *testing.T) {
	t.Parallel()
	leader := pgtest.Start(t, pgcluster.Options{Settings: map[string]string{
		"max_connections": "100", "superuser_reserved_connections": "88", "max_wal_senders": "10",
	}}).Leader()
	exec(t, dialNode(t, leader), "CREATE ROLE watch LOGIN REPLICATION IN ROLE pg_monitor")
	pgtest.ExhaustConnections(t, leader)
	a := startWatcher(t, Options{User: "watch"}, leader)
	a.awaitAlone()
	b := startWatcher(t, Options{User: "watch"}, leader)
	b.awaitAnnounced(a)
	a.awaitProxies(1)
	b.awaitProxies(1)
}

func TestNoLeaseWithoutCounts(t *testing.T) {
	t.Parallel()
	leader := pgtest.Start(t, pgcluster.Options{}).Leader()
	admin := dialNode(t, leader)
	exec(t, admin, "CREATE ROLE denied LOGIN; REVOKE EXECUTE ON FUNCTION pg_stat_get_activity(int) FROM PUBLIC")
	w := startWatcher(t, Options{User: "denied"}, leader)
	w.awaitStates("leader 0: usable")
	if v, ok := w.awaitViewFor(chainDuration+time.Second, Need{Leader: true, Node: -1}, func(v *topology.View) bool {
		return v.AloneUntil != 0 || summarizeView(v) != "leader 0: usable"
	}); ok || !v.Announced(v.Nodes[0].Sampled) {
		t.Errorf("want a usable leader, no lease, and an announced proxy: %+v", v)
	}
	w.expectLogLines(1, "could not count other proxies", "42501")
}

// TestLeaseWhenOnlyTheLoginMayCount checks that the count of proxies falls back to the monitoring
// role's own privileges.
func TestLeaseWhenOnlyTheLoginMayCount(t *testing.T) {
	t.Parallel()
	leader := pgtest.Start(t, pgcluster.Options{}).Leader()
	exec(t, dialNode(t, leader), `CREATE ROLE watch LOGIN IN ROLE pg_monitor;
		REVOKE EXECUTE ON FUNCTION pg_stat_get_activity(int) FROM PUBLIC; GRANT EXECUTE ON FUNCTION pg_stat_get_activity(int) TO watch`)
	w := startWatcher(t, Options{User: "watch"}, leader)
	w.awaitAlone()
	w.expectLogLines(0, "could not count other proxies")
}

func TestAnnouncedAfterFailover(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	nodes := c.Nodes()
	w := startWatcher(t, Options{}, nodes...)
	w.awaitAlone()
	w.Rule(Ruling{Epoch: 1, Leader: nodes[0].Addr(), Timeline: 1})
	must(t, nodes[0].Kill())
	v := w.awaitView("the leader is lost", Need{Node: -1}, func(v *topology.View) bool { return v.Leader == topology.NoLeader })
	if v.AloneUntil != 0 {
		t.Error("alone without a leader")
	}
	must(t, nodes[1].Promote(soon(t)))
	w.awaitView("the promotion is seen", Need{Node: -1}, func(v *topology.View) bool { return v.Nodes[1].Role == topology.RoleLeader })
	w.Rule(Ruling{Epoch: 2, Leader: nodes[1].Addr(), Timeline: 2})
	if v = w.board.View(); v.Leader != 1 || v.AloneUntil != 0 || !v.Announced(v.Nodes[1].Sampled+millis(2000)) {
		t.Errorf("want the new leader, no lease, and an announced proxy: %+v", v)
	}
	w.awaitAlone()
}

// stopIdleBackend stops a backend until resume is called. A backend that is stopped inside a query may hold
// a lock that every other backend then waits for, so it is resumed and stopped again until it is idle.
func stopIdleBackend(t *testing.T, admin *pgx.Conn, pid int) (resume func()) {
	t.Helper()
	pgtest.Eventually(t, "the backend is stopped while it is idle", func() bool {
		must(t, syscall.Kill(pid, syscall.SIGSTOP))
		unblock := time.AfterFunc(time.Second, func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
		idle := queryValue[bool](t, admin, "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event = 'ClientRead')", pid)
		if unblock.Stop() && idle {
			return true
		}
		must(t, syscall.Kill(pid, syscall.SIGCONT))
		return false
	})
	return func() { must(t, syscall.Kill(pid, syscall.SIGCONT)) }
}
