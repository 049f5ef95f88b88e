package session_test

import "testing"

// TestLeaderConnectionLost checks that PostgreSQL has rolled back a transaction that the proxy reports as
// lost, and that a session ends with the backend that has its state.
func TestLeaderConnectionLost(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLinks)
	p.awaitFollowers(t, 2)
	ctx := t.Context()

	t.Run("in an idle transaction", func(t *testing.T) {
		conn := p.connect(t, "application_name=lost1&default_query_exec_mode=simple_protocol")
		mustExec(t, conn, "drop table if exists lost", "create table lost(i int)", "begin", "insert into lost values (1)")
		ended := discardedConns(p)
		p.resetLink(0)
		eventually(t, "the proxy to notice", func() bool { return discardedConns(p) > ended })
		_, err := conn.Exec(ctx, "insert into lost values (2)")
		if sqlState(err) != "08006" {
			t.Fatalf("first statement after the loss: %v", err)
		}
		// Later statements must not run outside the lost transaction.
		if _, err := conn.Exec(ctx, "insert into lost values (3)"); sqlState(err) != "25P02" {
			t.Fatalf("second statement after the loss: %v", err)
		}
		tag, err := conn.Exec(ctx, "commit")
		if err != nil || tag.String() != "ROLLBACK" {
			t.Fatalf("commit of the lost transaction: %q, %v", tag, err)
		}
		var n int
		if err := conn.QueryRow(ctx, "select count(*) from lost").Scan(&n); err != nil || n != 0 {
			t.Fatalf("%d rows, %v", n, err)
		}
	})

	t.Run("pinned session", func(t *testing.T) {
		conn := p.connect(t, "application_name=lost5&default_query_exec_mode=simple_protocol")
		mustExec(t, conn, "create temp table mine(i int)")
		terminateBackends(t, sharedCluster(t), "lost5")
		if _, err := conn.Exec(ctx, "select * from mine"); err == nil {
			t.Fatal("a temporary table has survived its session")
		}
		if !conn.IsClosed() {
			t.Fatal("a session whose state is gone must not go on")
		}
	})
}

// discardedConns returns the number of connections that the pool has discarded.
func discardedConns(p *proxy) (n uint64) {
	for _, s := range p.pool.Stat() {
		n += s.Destroyed
	}
	return n
}
