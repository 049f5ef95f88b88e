package session_test

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// TestLostWritesWithoutHistoryFile runs a lossless switchover and then a failover that loses a
// write. With and without the REPLICATION attribute, only the session that lost a write gets LS001.
func TestLostWritesWithoutHistoryFile(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2})
	nodes := c.Nodes()
	first := connectDirect(t, nodes[0])
	mustExec(t, first, "create table lossy(i int); create role plain login in role pg_monitor; create role replicating login replication in role pg_monitor")
	for _, n := range nodes[1:] {
		awaitReplay(t, first, connectDirect(t, n))
	}
	type clients struct {
		*proxy
		early, late, loser *pgx.Conn // they write before the switchover, after it, and after replication has stopped
	}
	byRole := make(map[string]clients)
	for _, role := range []string{"plain", "replicating"} {
		p := startProxy(t, c, func(o *settings) { o.watch.User = role })
		p.awaitFollowers(t, 2)
		byRole[role] = clients{p, p.connectWithVars(t, ""), p.connectWithVars(t, ""), p.connectWithVars(t, "")}
	}
	write := func(conn *pgx.Conn) {
		mustExec(t, conn, "insert into lossy values (1)")
		show(t, conn, "token") // waits until the proxy knows the LSN of the write
	}
	promote := func(id int) {
		pgtest.Must(t, nodes[id].Promote(t.Context()))
		for _, p := range byRole {
			eventually(t, "the new leader", func() bool { return p.board.View().Leader == id })
		}
	}
	for _, p := range byRole {
		write(p.early)
		write(p.loser)
	}

	pgtest.Must(t, nodes[0].Stop(pgcluster.Fast))
	promote(1)
	pgtest.Must(t, nodes[2].Follow(t.Context(), nodes[1]))
	for role, p := range byRole {
		if got := errorCode(t, p.loser, "select count(*) from lossy"); got != "" {
			t.Errorf("role %s: %s after a lossless switchover", role, got)
		}
		write(p.late)
	}
	// A session's last access is dated by the leader's next sample, which must not include lost WAL.
	written := topology.Now()
	for _, p := range byRole {
		eventually(t, "a sample of the leader", func() bool { return p.board.View().Nodes[1].Sampled > written })
	}
	second := connectDirect(t, nodes[1])
	awaitReplay(t, second, connectDirect(t, nodes[2]))
	for _, p := range byRole {
		eventually(t, "a sample of the follower on timeline 2", func() bool { return p.board.View().Nodes[2].Position.Timeline == 2 })
	}
	pgtest.Must(t, nodes[2].Set(t.Context(), "primary_conninfo", ""))
	eventually(t, "the end of streaming", func() bool { return queryInt(t, second, countStandbys) == 0 })
	for _, p := range byRole {
		write(p.loser)
	}

	pgtest.Must(t, nodes[1].Stop(pgcluster.Immediate))
	promote(2)
	for role, p := range byRole {
		for conn, want := range map[*pgx.Conn]string{p.early: "", p.late: "", p.loser: "LS001"} {
			if got := errorCode(t, conn, "select count(*) from lossy"); got != want {
				t.Errorf("role %s: got %q after the failover, want %q", role, got, want)
			}
			if n := queryInt(t, conn, "select count(*) from lossy"); n != 6 {
				t.Errorf("role %s: %d of 8 rows are left, want 6", role, n)
			}
		}
	}
}
