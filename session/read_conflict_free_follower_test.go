package session_test

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestConflictFreeFollower checks that a read cancelled by a recovery conflict is retried on a
// conflict-free follower, and that the statement then starts there for every session.
func TestConflictFreeFollower(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2, Settings: map[string]string{"max_standby_streaming_delay": "0"}})
	pgtest.Must(t, c.Nodes()[2].Set(t.Context(), "max_standby_streaming_delay", "-1"))
	p := startProxy(t, c, func(s *settings) {
		useLongWait(s)
		s.watch.Weights = []uint{1, 1, 0} // reads normally go to node 1
	})
	f := &conflictFixture{p: p, leader: connectDirect(t, c.Nodes()[0]), follower: connectDirect(t, c.Nodes()[1])}
	p.awaitFollowers(t, 2)
	eventually(t, "one is known to be patient", func() bool { return p.board.View().Nodes[2].Patient })
	mustExec(t, f.leader, "create table seen as select generate_series(1, 100) as i")
	servedBy := func(conn *pgx.Conn, n *pgcluster.Node) bool {
		var node string
		if err := conn.QueryRow(t.Context(), "show lsnproxy.node").Scan(&node); err != nil {
			t.Fatal(err)
		}
		return strings.HasPrefix(node, n.Addr()+" ")
	}

	run := func(conn *pgx.Conn) error { // uses a prepared statement
		_, err := conn.Exec(t.Context(), "select count(*), pg_sleep($1) from seen", 2)
		return err
	}
	first := p.connect(t, "application_name=first")
	awaitFollower(t, first, "select count(*) from seen")
	if !servedBy(first, c.Nodes()[1]) {
		t.Fatal("control: the read is not where it will be cancelled")
	}
	result := make(chan error, 1)
	go func() { result <- run(first) }() // ends with the statement
	eventually(t, "it runs", func() bool { return f.hasBackend(t, "first", "active") })
	f.vacuumRows(t)
	if err := <-result; err != nil {
		t.Error(err)
	}
	if n := p.server.Stat().Replays["40001"]; n != 1 || !servedBy(first, c.Nodes()[2]) {
		t.Errorf("it was cancelled %d times, and ran elsewhere than on the patient follower", n)
	}

	second := p.connect(t, "application_name=second")
	mustExec(t, second, "select count(*) from seen")
	if !servedBy(second, c.Nodes()[1]) {
		t.Error("control: another read does not go by weight")
	}
	if err := run(second); err != nil || !servedBy(second, c.Nodes()[2]) {
		t.Errorf("it is not remembered that it was cancelled: %v", err)
	}
}
