package session_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// startSmartShutdown starts a smart shutdown of a node, and returns a channel that receives the result when
// the server has stopped.
func startSmartShutdown(n *pgcluster.Node) <-chan error {
	ended := make(chan error, 1)
	go func() { ended <- n.Stop(pgcluster.Smart) }() // ends when the server stops
	return ended
}

// awaitStop waits until a server that is shutting down has stopped.
func awaitStop(t *testing.T, ended <-chan error) {
	t.Helper()
	select {
	case err := <-ended:
		if err != nil {
			t.Fatal(err)
		}
	case <-time.After(time.Minute):
		t.Fatal("the server has not stopped after a minute")
	}
}

// TestSmartShutdown checks that the proxy's idle connections do not block a smart shutdown of the
// leader. Open transactions finish, and new writes wait for a leader.
func TestSmartShutdown(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, func(s *settings) { s.session.LeaderWait = time.Minute })
	p.awaitFollowers(t, 1)
	exec := func(conn *pgx.Conn, sql string) {
		t.Helper()
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
	idle, busy, bound := p.connect(t, ""), p.connect(t, ""), p.connect(t, "")
	exec(idle, "CREATE TABLE kept (who text)")
	exec(busy, "BEGIN")
	exec(busy, "INSERT INTO kept VALUES ('busy')")
	exec(bound, "LISTEN news")

	ended := startSmartShutdown(c.Leader())
	eventually(t, "the proxy sees it", func() bool { return p.board.View().Leader < 0 })
	written := make(chan error, 1)
	go func() {
		_, err := idle.Exec(t.Context(), "INSERT INTO kept VALUES ('idle')")
		written <- err
	}()
	if _, err := bound.WaitForNotification(t.Context()); sqlStateOrMessage(err) != "57P01" {
		t.Errorf("a session that is bound to the server is told %v", err)
	}
	select {
	case err := <-ended:
		t.Fatalf("the server has ended under a transaction: %v", err)
	case err := <-written:
		t.Fatalf("a write while there is no leader: %v", err)
	case <-time.After(time.Second): // expected: both are still waiting
	}
	exec(busy, "INSERT INTO kept VALUES ('busy')")
	exec(busy, "COMMIT")
	awaitStop(t, ended)

	if err := c.Nodes()[0].Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := <-written; err != nil {
		t.Errorf("a write that waited for the leader: %v", err)
	}
	var n int
	if err := idle.QueryRow(t.Context(), "SELECT count(*) FROM kept").Scan(&n); err != nil || n != 3 {
		t.Errorf("%d rows, %v; want 3", n, err)
	}
}

// TestSmartShutdownOfFollower checks that no read fails during a smart shutdown of a follower.
func TestSmartShutdownOfFollower(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, useLongWait)
	p.awaitFollowers(t, 1)
	p.awaitCatalog(t)
	conn := p.connect(t, "")
	awaitFollower(t, conn, "SELECT 1")
	ended := startSmartShutdown(c.Nodes()[1])
	eventually(t, "the server has ended", func() bool {
		if _, err := conn.Exec(t.Context(), "SELECT 1"); err != nil {
			t.Fatalf("a read: %v", err)
		}
		return len(ended) > 0
	})
	awaitStop(t, ended)
}
