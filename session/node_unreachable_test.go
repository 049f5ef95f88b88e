package session_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
)

// execInBackground runs a statement, and sends its SQLSTATE ("" for success) on the returned channel.
func execInBackground(t *testing.T, conn *pgx.Conn, sql string) <-chan string {
	result := make(chan string, 1)
	go func() { // ends with the statement or after the timeout
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		_, err := conn.Exec(ctx, sql, pgx.QueryExecModeSimpleProtocol)
		result <- sqlStateOrMessage(err)
	}()
	return result
}

// TestUnreachableLeader checks that everything that waits for an unreachable leader ends, although
// there is no failover and the timeouts of the pool are long.
func TestUnreachableLeader(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		useLinks(s)
		s.session.Silence, s.session.LeaderWait = 100*time.Millisecond, 500*time.Millisecond
		s.pool.Limits.Size, s.pool.Limits.Wait, s.pool.Connect = 5, time.Hour, time.Hour
	})
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	write, commit, statement, idle, listener := p.connect(t, ""), p.connect(t, ""), p.connect(t, ""), p.connect(t, ""), p.connect(t, "")
	queued := p.connect(t, "")
	mustExec(t, listener, "listen unreachable")
	for _, conn := range []*pgx.Conn{commit, statement, idle} {
		mustExec(t, conn, "begin", "select pg_current_xact_id()")
	}
	mustExec(t, write, "select pg_current_xact_id()")
	p.awaitIdleSessions(t)

	p.links[0].Blackhole()
	defer func() { _ = p.links[0].Heal() }()
	results := map[string]<-chan string{
		"08007 for a write":                   execInBackground(t, write, "select pg_current_xact_id()"),
		"08007 for COMMIT":                    execInBackground(t, commit, "commit"),
		"08006 for a statement before COMMIT": execInBackground(t, statement, "select pg_current_xact_id()"),
	}
	eventually(t, "a full pool", func() bool {
		return !slices.ContainsFunc(p.pool.Stat(), func(g pool.Stat) bool { return g.Node == 0 && g.Idle > 0 })
	})
	results["57P03 for a write that was not sent"] = execInBackground(t, queued, "select pg_current_xact_id()")
	p.connect(t, "statement_timeout=1234") // a follower checks the setting instead
	for want, result := range results {
		if got := <-result; got != want[:5] {
			t.Errorf("got %q, want %s", got, want)
		}
	}
	if got := <-execInBackground(t, idle, "commit"); got != "08006" {
		t.Errorf("COMMIT of a transaction that was idle: got %q, want 08006", got)
	}

	if err := p.links[0].Heal(); err != nil {
		t.Fatal(err)
	}
	p.awaitFollowers(t, 2)
	for _, conn := range []*pgx.Conn{write, commit, queued, listener} {
		mustExec(t, conn, "select pg_current_xact_id()")
	}
}

// TestSlowLeaderIsNotAbandoned checks that a statement continues on a leader that is too slow for
// every health check, but responds to a ping.
func TestSlowLeaderIsNotAbandoned(t *testing.T) {
	t.Parallel()
	var watch lagwatch.Options
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		useLinks(s)
		s.session.Silence, s.session.LeaderWait = time.Second, time.Second
		watch = s.watch
	})
	p.awaitFollowers(t, 2)
	conn := p.connect(t, "")
	mustExec(t, conn, "begin", "select pg_current_xact_id()")
	p.links[0].SetDelay(175 * time.Millisecond)
	defer func() { _ = p.links[0].Heal() }()
	watch.Timeout = 300 * time.Millisecond // applies to the next monitor connection
	p.watch.SetOptions(watch)
	mustExec(t, connectDirect(t, sharedCluster(t).Nodes()[0]),
		"select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'lsnproxy-watch'")
	eventually(t, "a health check that times out", func() bool { return p.board.View().Nodes[0].Silent != 0 })
	if got := <-execInBackground(t, conn, "select pg_sleep(1.5)"); got != "" {
		t.Errorf("the statement failed: %s", got)
	}
	if n := p.board.View().Nodes[0]; n.Silent == 0 || topology.Now().Since(n.Silent) < time.Second {
		t.Errorf("the health checks did not time out for long enough: %+v", n)
	}
	mustExec(t, conn, "commit")
}

// TestReadLeavesUnreachableFollowers checks that a read does not wait for Options.Silence, even if
// the next follower is unreachable too. A transaction, which cannot be retried, does wait.
func TestReadLeavesUnreachableFollowers(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		useLinks(s)
		beginOnServer(s)   // so that the transaction holds a connection, and BEGIN needs one
		useLevelSession(s) // so that each session stays on the follower where it left a connection
		s.session.Silence, s.pool.Connect = time.Hour, time.Hour
	})
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	simple, begin, txn := p.connect(t, ""), p.connect(t, ""), p.connect(t, "")
	awaitFollower(t, txn, "select 1")
	mustExec(t, txn, "begin read only", "select 1")
	for _, conn := range []*pgx.Conn{simple, begin} { // leaves an idle connection for at least one of the reads
		awaitFollower(t, conn, "select 1")
	}
	for _, link := range p.links[1:] {
		link.Blackhole()
		defer func() { _ = link.Heal() }()
	}
	waiting := execInBackground(t, txn, "select 2")
	for _, result := range []<-chan string{execInBackground(t, simple, "select 2"), execInBackground(t, begin, "begin read only")} {
		if got := <-result; got != "" {
			t.Errorf("the read failed: %s", got)
		}
	}
	if p.server.Stat().Silent == 0 {
		t.Error("no read was waiting on a follower")
	}
	for _, link := range p.links[1:] {
		if err := link.Heal(); err != nil {
			t.Fatal(err)
		}
	}
	if got := <-waiting; got != "" {
		t.Errorf("the transaction failed: %s", got)
	}
}

// TestReadsWhileLeaderIsUnreachable checks that followers stop serving reads when the proxy cannot
// show that they are within the lag limit, and that a follower that streams from the leader can show it.
func TestReadsWhileLeaderIsUnreachable(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		useLinks(s)
		useLevelSession(s) // at the default level, reads need the leader
		s.watch.MaxLag, s.session.LeaderWait = time.Second, 500*time.Millisecond
	})
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	conn, direct := p.connect(t, ""), connectDirect(t, sharedCluster(t).Nodes()[0])
	p.links[0].Blackhole()
	defer func() { _ = p.links[0].Heal() }()
	cutAt := time.Now()

	eventually(t, "the refusal of a read", func() bool { return <-execInBackground(t, conn, "select 1") == "57P03" })
	eventually(t, "no usable follower", func() bool {
		v := p.board.View()
		return v.Nodes[1].State == topology.Lagging && v.Nodes[2].State == topology.Lagging
	})
	stale := p.connect(t, "lsnproxy.fallback=stale")
	mustExec(t, stale, "select 1")

	eventually(t, "a read while the followers receive WAL", func() bool {
		mustExec(t, direct, "select pg_logical_emit_message(true, '', 'progress')")
		n := p.board.View().Nodes[1]
		return n.State == topology.Usable && n.Lag < time.Since(cutAt) && <-execInBackground(t, conn, "select 1") == ""
	})
	if got := <-execInBackground(t, conn, "/* lsnproxy: consistency=bounded, staleness=1s */ select 1"); got != "57P03" {
		t.Errorf("a read with a staleness bound: got %q, want 57P03", got)
	}
}
