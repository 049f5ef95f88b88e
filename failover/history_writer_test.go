package failover

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// TestHistoryWriter tests the history writer against a real server, without a running Runner.
func TestHistoryWriter(t *testing.T) {
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{Faults: true})
	for name, test := range map[string]func(*historyWriter, *testCluster){
		"round trips": testHistoryRoundTrips, "new bootstrap": testHistoryAfterNewBootstrap, "others' tables": testHistoryForeignTables, "no answer": testHistoryServerHangs,
		"a tenant's schema": testHistoryTenantSchema,
	} {
		t.Run(name, func(t *testing.T) {
			w := &testCluster{t: t, cluster: cluster, nodes: cluster.Nodes()}
			must(t, w.nodes[0].Network().Heal())
			w.nodes[0].Network().SetDelay(0)
			w.exec(0, "DROP SCHEMA IF EXISTS lsnproxy CASCADE")
			r := New(nil, fastOptions())
			t.Cleanup(r.history.close)
			test(&r.history, w)
		})
	}
}

func makeFailovers(address string, n int) (log []election.Failover) {
	for i := range n {
		log = append(log, election.Failover{
			Epoch: uint64(i + 1), Old: fmt.Sprintf("old%d:5432", i%3), New: address, Trigger: "failover", Timeline: uint32(i + 2),
			PromotedAt: time.UnixMilli(int64(i) * 1000), LostAtMost: uint64(i),
		})
	}
	return log
}

// Writing a hundred failovers takes as many statements as writing one, and written entries are not
// written again.
func testHistoryRoundTrips(k *historyWriter, w *testCluster) {
	t := w.t
	link := w.nodes[0].Network()
	link.SetDelay(20 * time.Millisecond)
	leader := w.nodes[0].Addr()
	p := historyUpdate{decree: Decree{Epoch: 100, Leader: leader, Timeline: 101}, nodes: []Node{{Address: leader, Seen: topology.Now(), Replayed: 77}, {Address: "never:1"}}}
	p.changes = makeFailovers(leader, 100)
	write := func() time.Duration {
		t.Helper()
		began := time.Now()
		must(t, k.connectAndWriteUpdate(soon(t), &p))
		return time.Since(began)
	}
	if all := len(p.buildBatch(true, nil).QueuedQueries); all != 5 {
		t.Errorf("%d statements for %d failovers", all, len(p.changes))
	}
	write()
	w.awaitValue(0, "SELECT count(*) || ' ' || sum(lag_at_promotion) || ' ' || bool_and(lag_complete) FROM lsnproxy.failover_log", "100 4950 true")
	w.awaitValue(0, "SELECT string_agg(address || ' ' || role, ', ' ORDER BY address) FROM lsnproxy.replication_node WHERE address NOT LIKE 'old%'",
		leader+" leader, never:1 unknown")
	if one, all := write(), len(p.buildBatch(true, k.written).QueuedQueries); all != 3 {
		t.Errorf("%d statements (%v) for what is written already", all, one)
	}
	// Only the changed entry is written again; external edits to the other rows remain.
	w.exec(0, "UPDATE lsnproxy.failover_log SET lag_at_promotion = 0")
	p.changes = makeFailovers(leader, 100)
	p.changes[5].LostAtMost, p.changes[5].Unplaced = 500, true
	write()
	w.awaitValue(0, "SELECT string_agg(epoch || ' ' || lag_at_promotion || ' ' || lag_complete, ',') FROM lsnproxy.failover_log WHERE lag_at_promotion > 0", "6 500 false")
}

// Proxies that are bootstrapped again restart at epoch 1 and do not overwrite earlier rows.
func testHistoryAfterNewBootstrap(k *historyWriter, w *testCluster) {
	t := w.t
	leader := w.nodes[0].Addr()
	nodes := []Node{{Address: leader}, {Address: "n2:1"}}
	write := func(epoch uint64, address string) {
		t.Helper()
		p := historyUpdate{decree: Decree{Epoch: epoch, Leader: address}, nodes: nodes}
		must(t, k.conn.SendBatch(soon(t), p.buildBatch(true, nil)).Close())
	}
	must(t, k.connectAndWriteUpdate(soon(t), &historyUpdate{decree: Decree{Epoch: 1, Leader: leader}, nodes: nodes}))
	const all = "SELECT string_agg(epoch || ' ' || address, ', ' ORDER BY epoch) FROM lsnproxy.leader_lease JOIN lsnproxy.replication_node n ON n.id = leader_id"
	write(1, leader)
	write(3, "n2:1")
	write(5, leader)
	w.awaitValue(0, all, fmt.Sprintf("1 %s, 3 n2:1, 5 %s", leader, leader))
	write(1, "n2:1") // epochs restart after a new bootstrap
	write(1, "n2:1")
	write(3, leader)
	w.awaitValue(0, all, fmt.Sprintf("1 %s, 3 n2:1, 5 %s, 6 n2:1, 7 %s", leader, leader, leader))
	write(9, "n2:1")
	w.awaitValue(0, all, fmt.Sprintf("1 %s, 3 n2:1, 5 %s, 6 n2:1, 7 %s, 9 n2:1", leader, leader, leader))
}

// Tables of an earlier version are upgraded, unless another role owns them. Mode Observe does not
// create the schema.
func testHistoryForeignTables(k *historyWriter, w *testCluster) {
	t := w.t
	leader := w.nodes[0].Addr()
	p := historyUpdate{decree: Decree{Epoch: 1, Leader: leader}, nodes: []Node{{Address: leader}}, changes: makeFailovers(leader, 1), observe: true}
	write := func() {
		t.Helper()
		k.close()
		k.written = nil
		must(t, k.connectAndWriteUpdate(soon(t), &p))
	}
	write()
	w.awaitValue(0, "SELECT to_regnamespace('lsnproxy') IS NULL", "true")
	w.exec(0, "CREATE SCHEMA lsnproxy")
	write()
	w.awaitValue(0, "SELECT count(*) FROM lsnproxy.failover_log WHERE lag_complete", "1")
	w.exec(0, "ALTER TABLE lsnproxy.failover_log DROP lag_complete", "CREATE ROLE keeper LOGIN", "GRANT USAGE ON SCHEMA lsnproxy TO keeper",
		"GRANT ALL ON ALL TABLES IN SCHEMA lsnproxy TO keeper")
	k.r.o.User = "keeper"
	p.changes = makeFailovers(leader, 2)
	write()
	w.awaitValue(0, "SELECT count(*) FROM lsnproxy.failover_log", "2")
	k.r.o.User = "postgres"
	p.changes = makeFailovers(leader, 3)
	write()
	w.awaitValue(0, "SELECT count(*) FROM lsnproxy.failover_log WHERE lag_complete", "3")
}

// An unresponsive server does not block the submission of updates, and the write fails.
func testHistoryServerHangs(k *historyWriter, w *testCluster) {
	t := w.t
	w.nodes[0].Network().Blackhole()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	began := time.Now()
	address := w.nodes[0].Addr()
	in := &Input{Decree: Decree{Epoch: 1, Leader: address}, Nodes: []Node{{Address: address, Seen: 1}}}
	k.submitUpdateIfDue(in, nil)
	k.scheduleUpdate()
	k.submitUpdateIfDue(in, nil)
	if took := time.Since(began); took > 5*time.Second {
		t.Errorf("submitting took %v", took)
	}
	if err := k.connectAndWriteUpdate(ctx, k.pending.Load()); err == nil {
		t.Error("it was written")
	}
}

// Nothing is written to a schema or table that an ordinary role owns.
func testHistoryTenantSchema(k *historyWriter, w *testCluster) {
	leader := w.nodes[0].Addr()
	w.exec(0, "CREATE ROLE tenant")
	for _, c := range []struct {
		sql     string
		refused bool
	}{
		{"CREATE SCHEMA lsnproxy AUTHORIZATION tenant", true},
		{"ALTER SCHEMA lsnproxy OWNER TO postgres", false},
		{"ALTER TABLE lsnproxy.leader_lease OWNER TO tenant", true},
	} {
		w.exec(0, c.sql)
		k.close()
		err := k.connectAndWriteUpdate(soon(w.t), &historyUpdate{decree: Decree{Epoch: 1, Leader: leader}, nodes: []Node{{Address: leader}}})
		if (err != nil) != c.refused {
			w.t.Errorf("after %s: %v", c.sql, err)
		}
	}
}
