package failover

import (
	"context"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// The documented privileges suffice to terminate a former leader's sessions, even with a superuser
// session among them, and to create marker slots on a leader and a follower.
func TestDocumentedPrivileges(t *testing.T) {
	t.Parallel()
	w := startCluster(t, fastOptions(), pgcluster.Options{Followers: 1})
	w.skipBefore("15", "GRANT ALTER SYSTEM")
	w.exec(0, "CREATE ROLE app LOGIN", "CREATE ROLE failover LOGIN REPLICATION IN ROLE pg_monitor, pg_signal_backend",
		"GRANT EXECUTE ON FUNCTION pg_reload_conf TO failover", "GRANT ALTER SYSTEM ON PARAMETER default_transaction_read_only TO failover")
	w.awaitReceived(1)
	w.awaitValue(1, "SELECT count(*) FROM pg_roles WHERE rolname = 'failover'", "1")
	as := func(i int, user string) *pgx.Conn {
		c, err := pgx.ParseConfig(w.nodes[i].URL("postgres"))
		must(t, err)
		c.User = user
		conn, err := pgx.ConnectConfig(soon(t), c)
		must(t, err)
		t.Cleanup(func() { pgops.CloseConn(conn) })
		return conn
	}
	first, superuser, last := as(0, "app"), as(0, "postgres"), as(0, "app")
	must(t, setReadOnly(soon(t), as(0, "failover"), true))
	eventually(t, "the sessions are ended", func() bool { return first.Ping(soon(t)) != nil && last.Ping(soon(t)) != nil })
	must(t, superuser.Ping(soon(t)))

	for i := range w.nodes {
		must(t, createServerIdentitySlot(soon(t), as(i, "failover"), ""))
		must(t, createServerIdentitySlot(soon(t), as(i, "failover"), "")) // a second call changes nothing
		w.awaitValue(i, "SELECT count(*) FROM pg_replication_slots WHERE slot_name LIKE 'lsnproxy_node_%' AND restart_lsn IS NULL", "1")
	}
}

func TestSwitchoverIsRefusedWhileAConfigurationHasAnError(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	w := startCluster(t, fastOptions(), twoFollowers)
	w.awaitLeader(0, 1)
	eventually(t, "the target is seen to stream", func() bool { return w.Status().Nodes[1].Streaming })
	for _, n := range w.nodes[:2] {
		path := filepath.Join(n.DataDir(), "postgresql.conf")
		good, err := os.ReadFile(path)
		must(t, err)
		must(t, n.WriteFile("postgresql.conf", []byte(string(good)+"work_mem = 64 MB\n")))
		if err := w.Switchover(soon(t), w.nodes[1].Addr()); err == nil || !strings.Contains(err.Error(), n.Addr()+" cannot change its settings") {
			t.Errorf("with an error on %s: %v", n.Addr(), err)
		}
		must(t, n.WriteFile("postgresql.conf", good))
	}
	must(t, w.Switchover(soon(t), w.nodes[1].Addr()))
}

func TestSwitchoverPassesOverADeadFollowerThatRuns(t *testing.T) {
	t.Parallel()
	w := startCluster(t, fastOptions(), twoFollowers)
	w.awaitLeader(0, 1)
	eventually(t, "the followers are seen to stream", func() bool { n := w.Status().Nodes; return n[1].Streaming && n[2].Streaming })
	must(t, w.nodes[2].Set(soon(t), "recovery_min_apply_delay", "300ms")) // so that the dead one has replayed the most
	_, err := w.DeclareDead(soon(t), w.nodes[1].Addr(), true)
	must(t, err)
	w.exec(0, "CREATE TABLE newest ()")
	must(t, w.Switchover(soon(t), ""))
	w.awaitLeader(2, 2)
}

func TestRewriteSetting(t *testing.T) {
	t.Parallel()
	leader := pgtest.Start(t, pgcluster.Options{}).Leader()
	conn, err := pgx.Connect(soon(t), leader.URL("postgres"))
	must(t, err)
	defer pgops.CloseConn(conn)
	w := &testCluster{t: t, nodes: []*pgcluster.Node{leader}}
	const name = "synchronous_standby_names"
	for want, value := range map[string]any{"NULL": nil, "n2": "n2"} {
		must(t, alterSystem(soon(t), conn, name, value))
		must(t, rewriteSetting(soon(t), conn, name))
		if got := w.mustQuery(0, "SELECT setting FROM pg_file_settings WHERE sourcefile LIKE '%auto.conf' AND name = '"+name+"'"); got != want {
			t.Errorf("the file has %s, want %s", got, want)
		}
	}
}

func TestAlterSystemThatIsOffIsReported(t *testing.T) {
	t.Parallel()
	o := fastOptions()
	o.Sync = true
	w := startCluster(t, o, pgcluster.Options{})
	w.skipBefore("17", "allow_alter_system")
	for _, value := range []string{"on", "off"} {
		must(t, w.nodes[0].WriteFile("postgresql.auto.conf", []byte("allow_alter_system = "+value+"\n")))
		w.exec(0, "SELECT pg_reload_conf()")
		w.awaitValue(0, "SELECT current_setting('allow_alter_system')", value)
		missing, err := w.missingPrivileges(soon(t), w.nodes[0].Addr())
		must(t, err)
		in := Input{Nodes: []Node{{Refused: missing}}}
		if advice := in.adviseMissingPrivileges(); (len(advice) == 1) != (value == "off") {
			t.Errorf("allow_alter_system = %s: %q", value, advice)
		}
	}
}

// ensureSlot creates a missing slot, recreates an invalidated one, and leaves a usable one alone.
func TestEnsureSlot(t *testing.T) {
	t.Parallel()
	leader := pgtest.Start(t, pgcluster.Options{Settings: map[string]string{
		"wal_keep_size": "0", "max_slot_wal_keep_size": "16MB", "wal_recycle": "off",
	}}).Leader()
	conn, err := pgx.Connect(soon(t), leader.URL("postgres"))
	must(t, err)
	defer pgops.CloseConn(conn)
	w := &testCluster{t: t, nodes: []*pgcluster.Node{leader}}
	const state = "SELECT coalesce(wal_status, 'unused') FROM pg_replication_slots WHERE slot_name = 'own'"
	makes := func(before, after string) {
		t.Helper()
		if got := w.mustQuery(0, state); got != before {
			t.Fatalf("the slot is %s, not %s", got, before)
		}
		must(t, ensureSlot(soon(t), conn, "own"))
		if got := w.mustQuery(0, state); got != after {
			t.Errorf("it was %s and is %s, not %s", before, got, after)
		}
	}
	must(t, ensureSlot(soon(t), conn, "own"))
	makes("unused", "unused")
	w.exec(0, "SELECT pg_drop_replication_slot('own')")
	w.exec(0, "SELECT slot_name FROM pg_create_physical_replication_slot('own', true)")
	makes("reserved", "reserved")
	for range 4 {
		w.exec(0, "SELECT pg_logical_emit_message(false, '', repeat('x', 100)), pg_switch_wal()")
	}
	w.exec(0, "CHECKPOINT")
	makes("lost", "unused")
}

// A leader's own former slot is removed from its synchronized_standby_slots.
func TestSetStandbySlots(t *testing.T) {
	w := newWorld(t, 3, 3)
	in := w.buildInput()
	n := &in.Nodes[0]
	n.Slot, n.Awaited = "n1", "n1, n2,n3"
	if s := Next(in); s.Do != SetStandbySlots || s.Node != n.Address || s.To != "n2, n3" {
		t.Errorf("%+v", s)
	}
	n.Awaited = "n2, n3"
	if s := Next(in); s.Do != Wait {
		t.Errorf("nothing is wrong: %+v", s)
	}
}

// The worker of some PostgreSQL versions would block a promotion, and that of the others would never follow the new leader.
func TestChangeOfUpstreamEndsAHungSlotSyncWorker(t *testing.T) {
	t.Parallel()
	w := &testCluster{t: t, cluster: pgtest.Start(t, pgcluster.Options{
		Followers: 1, Faults: true, FaultReplication: true, Settings: map[string]string{"wal_level": "logical", "hot_standby_feedback": "on"},
	})}
	w.nodes = w.cluster.Nodes()
	conn, err := pgx.Connect(soon(t), w.nodes[1].URL("postgres"))
	must(t, err)
	defer pgops.CloseConn(conn)
	var supported bool
	if must(t, conn.QueryRow(soon(t), "SELECT current_setting('sync_replication_slots', true) IS NOT NULL").Scan(&supported)); !supported {
		t.Skip("needs PostgreSQL 17")
	}
	setUpstream := func(name, value string) {
		must(t, editPrimaryConninfo(soon(t), conn, func(c pgops.Conninfo) (pgops.Conninfo, error) {
			return append(c, pgops.Keyword{Name: name, Value: value}), nil
		}))
	}
	setUpstream("dbname", "postgres")
	must(t, alterSystem(soon(t), conn, "sync_replication_slots", "on"))
	const worker = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'slotsync worker'"
	w.awaitValue(1, worker+" AND wait_event = 'ReplicationSlotsyncMain'", "1")
	w.nodes[0].Network().Blackhole()
	w.awaitValue(1, worker+" AND wait_event = 'LibpqwalreceiverReceive'", "1")
	setUpstream("host", pgops.UnreachableHostForEpoch(1))
	w.awaitValue(1, worker, "0")
}

func TestSwitchoverToAStuckFollowerHoldsNoWrite(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	o := fastOptions()
	o.Drain = 2 * time.Second
	w := startCluster(t, o, twoFollowers)
	w.awaitLeader(0, 1)
	eventually(t, "the follower is seen to stream", func() bool { return w.Status().Nodes[1].Streaming })
	must(t, w.nodes[1].PauseReplay(soon(t)))
	w.exec(0, "CREATE TABLE unreplayed ()")
	epoch := w.decider.State().Decree.Epoch
	for _, sql := range []string{"SELECT 1", "SELECT pg_switch_wal()"} { // a page boundary may be inside a record
		w.exec(0, sql)
		if err := w.Switchover(soon(t), w.nodes[1].Addr()); err == nil || !strings.Contains(err.Error(), "has replayed only") {
			t.Errorf("the switchover after %s: %v", sql, err)
		}
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if w.awaitTargetReplay(ended, w.nodes[1].Addr(), math.MaxUint64, time.Hour) == nil {
		t.Error("the target passes when the time for the preparation has ended")
	}
	if now := w.decider.State().Decree.Epoch; now != epoch {
		t.Errorf("the epoch has changed from %d to %d", epoch, now)
	}
	must(t, w.nodes[1].ResumeReplay(soon(t)))
	must(t, w.Switchover(soon(t), w.nodes[1].Addr()))
}

func TestStatusWarnsOfARefusedLogin(t *testing.T) {
	t.Parallel()
	w := startCluster(t, fastOptions(), twoFollowers)
	warns := func() bool {
		return slices.ContainsFunc(w.Status().Concerns, func(c Concern) bool {
			return c.Node == w.nodes[0].Addr() && strings.Contains(c.Why, "refuses the login")
		})
	}
	right := *w.login.Load()
	w.exec(0, "CREATE ROLE barred LOGIN; REVOKE CONNECT ON DATABASE postgres FROM PUBLIC")
	for _, user := range []string{"unknown", "barred"} {
		w.SetLogin(Login{User: user})
		eventually(t, "the warning appears", func() bool { w.checkPrivileges(soon(t)); return warns() })
		w.SetLogin(right)
		eventually(t, "the warning ends", func() bool { w.checkPrivileges(soon(t)); return !warns() })
	}
}
