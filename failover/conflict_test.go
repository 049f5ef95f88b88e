package failover

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// openTransaction runs a query on node i in a transaction that stays open, as that of a lost client does.
func (w *testCluster) openTransaction(i int, query string) *pgx.Conn {
	w.t.Helper()
	conn, err := pgx.Connect(soon(w.t), w.nodes[i].URL("postgres"))
	must(w.t, err)
	w.t.Cleanup(func() { _ = conn.Close(context.Background()) })
	_, err = conn.Exec(soon(w.t), "BEGIN ISOLATION LEVEL REPEATABLE READ; "+query)
	must(w.t, err)
	return conn
}

// Transactions that block the followers' replay hold up neither a failover nor the new leader's
// synchronous commits. They are left alone while the leader is healthy.
func TestFailoverWithRecoveryConflicts(t *testing.T) {
	pgtest.Long(t)
	for name, conflict := range map[string][]string{
		"snapshot": {"DELETE FROM kept WHERE k > 50", "VACUUM (TRUNCATE off) kept"},
		"lock":     {"ALTER TABLE kept ADD other int", "DELETE FROM kept WHERE k > 50"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := fastOptions()
			o.Sync = true
			w := startCluster(t, o, pgcluster.Options{Followers: 2, Settings: map[string]string{"max_standby_streaming_delay": "-1"}})
			must(t, w.nodes[0].Set(soon(t), "synchronous_standby_names", "ANY 1 (node2, node3)"))
			w.awaitSyncStandbys(0, 2)
			w.insertRows(0, 100)
			var readers []*pgx.Conn
			for i := 1; i <= 2; i++ {
				w.awaitValue(i, "SELECT count(*) FROM kept", "100")
				readers = append(readers, w.openTransaction(i, "SELECT count(*) FROM kept"))
			}
			w.exec(0, conflict...)
			for i, reader := range readers {
				eventually(t, "replay is blocked", func() bool {
					// A health check's snapshot can keep one VACUUM from removing rows. The commit flushes its WAL.
					w.exec(0, conflict[1], "DROP TABLE IF EXISTS last; CREATE TABLE last ()")
					w.awaitReceived(i + 1)
					return w.mustQuery(i+1, "SELECT wait_event IN ('RecoveryConflictSnapshot', 'relation') FROM pg_stat_activity WHERE backend_type = 'startup'") == "true"
				})
				must(t, reader.Ping(soon(t)))
			}
			must(t, w.nodes[0].Kill())
			leader := w.awaitAnyLeader(2)
			w.insertRows(leader, 1)
			w.awaitValue(3-leader, "SELECT count(*) FROM kept", "51")
		})
	}
}

// A query that the coordinator may not terminate keeps a follower from streaming. Its agent restarts it
// only if commits are waiting, and the leader is not blamed for that.
func TestConflictThatCannotBeEnded(t *testing.T) {
	now := topology.Instant(time.Hour)
	in := Input{Settings: fastOptions().Settings, Now: now, Since: 1, Decree: Decree{System: 1, Leader: "a", Timeline: 1}, Nodes: []Node{
		{Address: "a", Seen: now, System: 1, Timeline: 1},
		{Address: "b", Name: "b", Seen: now, Calm: 1, System: 1, Timeline: 1, Follower: true, Upstream: "a", Conflicted: true},
	}}
	leader, n := &in.Nodes[0], &in.Nodes[1]
	for _, c := range []struct {
		names   string
		senders []Sender
		rejoin  bool
	}{{"", nil, false}, {"c", nil, false}, {"ANY 1 (b, c)", []Sender{{Sync: true}}, false}, {"ANY 1 (b, c)", nil, true}} {
		leader.Names, leader.Senders = c.names, c.senders
		if why := in.explainAgentRejoin(n); (why != "") != c.rejoin {
			t.Errorf("%+v: the reason for a rejoin is %q", c, why)
		}
	}
	in.Decree.Change = &Change{Old: "a", Timeline: 1, Sync: Sync{Names: "b"}}
	for _, n.Conflicted = range []bool{true, false} {
		if why := in.explainWhyStandbysAreAtFault(); (why != "") != n.Conflicted {
			t.Errorf("conflict %v: the reason to keep the leader is %q", n.Conflicted, why)
		}
	}
}
