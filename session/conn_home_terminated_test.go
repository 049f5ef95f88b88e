package session_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// terminateBackendOf terminates the process whose ID the client received at login, over a direct
// connection, and waits until the process has ended.
func terminateBackendOf(t *testing.T, direct, client *pgx.Conn) {
	t.Helper()
	pid := client.PgConn().PID()
	if got := queryString(t, direct, fmt.Sprintf("select pg_terminate_backend(%d)::text", pid)); got != "true" {
		t.Fatalf("the client has no backend on this server: %s", got)
	}
	eventually(t, "the end of the backend", func() bool {
		return queryString(t, direct, fmt.Sprintf("select count(*)::text from pg_stat_activity where pid = %d", pid)) == "0"
	})
}

// TestClientsOutliveFormerLeader checks that nothing that happens to a former leader affects the
// clients that logged in while it was the leader.
func TestClientsOutliveFormerLeader(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	former, promoted := c.Nodes()[0], c.Nodes()[1]
	// With so long an interval, the proxy learns of the promotion only if it asks.
	p := startProxy(t, c, func(s *settings) { s.watch.Interval = time.Minute })
	eventually(t, "a leader", func() bool { return p.board.View().Leader == 0 })
	p.awaitFollowers(t, 1)
	early, idle, busy, stopped, target := p.connect(t, ""), p.connect(t, ""), p.connect(t, ""), p.connect(t, ""), p.connect(t, "")
	direct := connectDirect(t, former)

	pgtest.Must(t, c.WaitStreaming(t.Context())) // a running leader is kept if the promoted server lacks its commits
	if err := promoted.Promote(t.Context()); err != nil {
		t.Fatal(err)
	}
	terminateBackendOf(t, direct, early)
	eventually(t, "the new leader", func() bool { return p.board.View().Leader == 1 })
	mustExec(t, busy, "begin", "select pg_current_xact_id()")
	terminateBackendOf(t, direct, idle)
	terminateBackendOf(t, direct, busy)

	// The target's backend still runs on the former leader, where the signal cannot reach it.
	if got := queryString(t, idle, fmt.Sprintf("select pg_terminate_backend(%d)", target.PgConn().PID())); got != "t" {
		t.Errorf("pg_terminate_backend returned %s", got)
	}
	if _, err := target.Exec(t.Context(), "select 1"); err == nil {
		t.Error("a client was not terminated by its process ID")
	}

	if err := former.Stop(pgcluster.Immediate); err != nil {
		t.Fatal(err)
	}
	mustExec(t, busy, "commit")
	for _, client := range []*pgx.Conn{early, idle, busy, stopped} {
		mustExec(t, client, "select pg_current_xact_id()")
	}
}

// The leader stays while its latest health check is older than the first one that showed the promotion.
func TestClientOutlivesSlowFormerLeader(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, func(s *settings) { useLinks(s); s.watch.Interval = time.Minute })
	p.awaitFollowers(t, 1)
	client := p.connect(t, "")
	direct := connectDirect(t, c.Nodes()[0])
	pgtest.Must(t, c.WaitStreaming(t.Context()))
	p.links[0].SetDelay(50 * time.Millisecond)
	pgtest.Must(t, c.Nodes()[1].Promote(t.Context()))
	terminateBackendOf(t, direct, client)
	eventually(t, "the new leader", func() bool { return p.board.View().Leader == 1 })
	mustExec(t, client, "select pg_current_xact_id()")
}

// TestTerminationWithoutWriteLease checks a proxy that cannot know whether the leader has been
// replaced. A termination ends the client, unless the server has been made read-only.
func TestTerminationWithoutWriteLease(t *testing.T) {
	t.Parallel()
	p, lease, _ := startProxyWithLease(t, nil)
	direct := connectDirect(t, sharedCluster(t).Nodes()[0])
	mustExec(t, direct, "create role unleased login")
	defer mustExec(t, direct, "drop role unleased")
	ended, kept := p.connect(t, "user=unleased"), p.connect(t, "user=unleased")
	awaitFollower(t, kept, "select 1")
	lease.set(1, 0, false)

	terminateBackendOf(t, direct, ended)
	eventually(t, "the end of the session", func() bool { return p.server.Stat().Connected == 1 })

	mustExec(t, direct, "alter role unleased set default_transaction_read_only = on") // the cluster is shared, so not ALTER SYSTEM
	terminateBackendOf(t, direct, kept)
	for range 3 {
		mustExec(t, kept, "/* lsnproxy: consistency=session */ select 1") // the default level needs a leader
	}
}

// TestClientOutlivesRestartReportedLate checks that a client continues if the server's shutdown
// message arrives only after the server has started again.
func TestClientOutlivesRestartReportedLate(t *testing.T) {
	t.Parallel()
	// The shutdown waits for a connection that is cut off before its startup packet, until that times out.
	c := pgtest.Start(t, pgcluster.Options{Settings: map[string]string{"authentication_timeout": "5s"}})
	p := startProxy(t, c, func(s *settings) { useLinks(s); withoutWALStream(s) }) // a shutdown would wait for a stream that is cut off while it logs in
	p.awaitFollowers(t, 0)
	client := p.connect(t, "")
	p.links[0].Blackhole()
	if err := c.Nodes()[0].Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := p.links[0].Heal(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the closing of the home connection", func() bool { return p.pool.Stat()[0].Open == 0 })
	mustExec(t, client, "select 1")
	mustExec(t, client, "select 1")
}

// TestTerminationOnSlowServer checks that a termination ends the client although the server is too
// busy to accept the proxy's next login promptly.
func TestTerminationOnSlowServer(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{})
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 0)
	caller, target := p.connect(t, ""), p.connect(t, "")
	terminate := fmt.Sprintf("select pg_terminate_backend(%d)", target.PgConn().PID())
	pgtest.Must(t, c.Leader().Set(t.Context(), "pre_auth_delay", "2"))
	mustExec(t, caller, terminate)
	if _, err := target.Exec(t.Context(), "select 1"); err == nil {
		t.Error("the client was not terminated")
	}
}
