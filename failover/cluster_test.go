package failover

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

var twoFollowers = pgcluster.Options{Followers: 2}

// When the leader is killed, one follower is promoted, the other is repointed, and the history
// tables record the change. The former leader is made read-only when it returns.
func TestKill(t *testing.T) {
	t.Parallel()
	w := startCluster(t, fastOptions(), twoFollowers)
	w.insertRows(0, 100)
	must(t, w.cluster.WaitStreaming(soon(t)))
	old := w.nodes[0].Addr()
	w.keepFirstFollowerAhead()
	must(t, w.nodes[0].Kill())
	w.awaitLeader(1, 2)
	w.awaitValue(1, "SELECT count(*) FROM kept", "100")
	w.insertRows(1, 1)
	w.awaitValue(2, "SELECT count(*) FROM kept", "101")
	w.awaitValue(2, "SELECT received_tli FROM pg_stat_wal_receiver", "2")

	w.awaitValue(2, "SELECT count(*) FROM lsnproxy.failover_log", "1")
	// The former leader may have flushed part of a WAL record, so LostAtMost need not be 0.
	f := w.decider.Node.State().Failovers
	if len(f) != 1 || f[0].New != w.nodes[1].Addr() || f[0].Old != old || f[0].Trigger != "failover" || f[0].LostAtMost >= 8192 || !f[0].OldLeaderUnseen {
		t.Fatalf("failover history: %+v", f)
	}
	want := fmt.Sprintf("(%s,%s,failover,%d)", old, w.nodes[1].Addr(), f[0].LostAtMost)
	const record = `SELECT string_agg(ROW(o.address, n.address, trigger, lag_at_promotion)::text, ' ' ORDER BY epoch)
 FROM lsnproxy.failover_log JOIN lsnproxy.replication_node o ON o.id = old_leader_id JOIN lsnproxy.replication_node n ON n.id = new_leader_id`
	w.awaitValue(2, record, want)
	w.awaitValue(2, "SELECT string_agg(role, ' ' ORDER BY address = '"+old+"', role DESC) FROM lsnproxy.replication_node", "leader follower unknown")
	w.awaitValue(2, "SELECT count(*) FROM lsnproxy.leader_lease JOIN lsnproxy.replication_node n ON n.id = leader_id WHERE role = 'leader'", "1")

	w.awaitValue(2, "SELECT lag_complete FROM lsnproxy.failover_log", "false")

	// The former leader has WAL that no proxy saw: at least the checkpoint that ends its recovery.
	must(t, w.nodes[0].Start(soon(t)))
	w.awaitValue(0, "SELECT current_setting('default_transaction_read_only')", "on")
	w.awaitLeader(1, 2)
	w.awaitValue(2, "SELECT lag_complete AND lag_at_promotion > 0 FROM lsnproxy.failover_log", "true")

	// A partitioned proxy returns and reports the commits that it acknowledged.
	const more = 1<<30 + 77
	branch := f[0].Branch
	w.decider.addReport("late", Sight{Acked: []lsn.Position{{Timeline: 1, LSN: branch + more}, {Timeline: 2, LSN: branch + 2*more}}})
	w.awaitValue(2, record, fmt.Sprintf("(%s,%s,failover,%d)", old, w.nodes[1].Addr(), more))
	if f := w.decider.Node.State().Failovers; len(f) != 1 || f[0].LostAtMost != more || f[0].Unplaced {
		t.Errorf("failover history: %+v", f)
	}
	w.awaitValue(2, "SELECT lag_complete FROM lsnproxy.failover_log", "true")

	// Another proxy reports acknowledged commits with unknown LSNs.
	w.decider.addReport("later", Sight{Unplaced: []uint32{1}})
	w.awaitValue(2, "SELECT lag_complete FROM lsnproxy.failover_log", "false")
	w.awaitValue(2, record, fmt.Sprintf("(%s,%s,failover,%d)", old, w.nodes[1].Addr(), more))
}

// The leader is not replaced while a majority of the proxies can reach it.
func TestOthersReachIt(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	w := startCluster(t, fastOptions(), twoFollowers)
	seen := Sight{Leader: w.nodes[0].Addr(), Timeline: 1}
	w.decider.addReport("second", seen)
	w.decider.addReport("third", seen)
	w.keepFirstFollowerAhead()
	must(t, w.nodes[0].Kill())
	eventually(t, "it is suspected", func() bool { return w.Status().Phase == Suspect })
	seen.Silent = time.Second
	w.decider.addReport("second", seen)
	w.awaitLeader(1, 2)
}

// A delayed promotion statement has no effect if the node has since replayed more WAL or was
// detached in another epoch.
func TestLatePromotion(t *testing.T) {
	t.Parallel()
	w := startCluster(t, fastOptions(), twoFollowers)
	must(t, w.cluster.WaitStreaming(soon(t)))
	address := w.nodes[1].Addr()
	late := func(n Node) {
		t.Helper()
		must(t, w.withConn(soon(t), address, func(conn *pgx.Conn) error { return promoteNode(soon(t), conn, 1, &n) }))
		if got := w.mustQuery(1, "SELECT pg_is_in_recovery()"); got != "true" {
			t.Errorf("promoted in an epoch that is over: in recovery %s", got)
		}
	}
	late(Node{})
	w.insertRows(0, 1)
	w.awaitReceived(1)
	w.awaitValue(1, "SELECT count(*) FROM kept", "1")
	before := Node{Replayed: w.probeFor(address).snapshot().Replayed, Refused: map[Do]string{StopReceiver: "denied"}}
	w.insertRows(0, 1)
	w.awaitValue(1, "SELECT count(*) FROM kept", "2")
	late(before)
	must(t, w.withConn(soon(t), address, func(conn *pgx.Conn) error {
		return editPrimaryConninfo(soon(t), conn, func(c pgops.Conninfo) (pgops.Conninfo, error) {
			return c.WithHost(pgops.UnreachableHostForEpoch(12), ""), nil
		})
	}))
	late(Node{})
}

// The leader freezes, and resumes after another node was promoted.
func TestFreeze(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	w := startCluster(t, fastOptions(), twoFollowers)
	w.insertRows(0, 100)
	must(t, w.cluster.WaitStreaming(soon(t)))
	w.keepFirstFollowerAhead()
	must(t, w.nodes[0].Freeze())
	w.awaitLeader(1, 2)
	must(t, w.nodes[0].Thaw())
	w.awaitValue(0, "SELECT current_setting('default_transaction_read_only')", "on")
	w.insertRows(1, 1)
	w.awaitValue(2, "SELECT count(*) FROM kept", "101")
}

// The follower with the highest receive LSN is promoted, regardless of replay LSNs. It replays all
// its WAL first, even if replay was delayed or paused.
func TestFurthest(t *testing.T) {
	t.Parallel()
	w := startCluster(t, fastOptions(), twoFollowers)
	w.exec(0, "CREATE TABLE kept (k int)")
	must(t, w.cluster.WaitStreaming(soon(t)))
	w.breakStreaming(1)
	must(t, w.nodes[2].PauseReplay(soon(t)))
	must(t, w.nodes[2].SetApplyDelay(soon(t), time.Hour))
	w.insertRows(0, 100)
	w.awaitReceived(2)
	must(t, w.nodes[0].Kill())
	w.awaitLeader(2, 2)
	w.awaitValue(2, "SELECT count(*) FROM kept", "100")
	w.restoreStreaming(2)
	w.awaitValue(1, "SELECT count(*) FROM kept", "100")
}

// No follower is promoted if it would lose more than MaxLost. The failover ends when the leader
// returns.
func TestMaxLost(t *testing.T) {
	t.Parallel()
	o := fastOptions()
	o.MaxLost = 1000
	w := startCluster(t, o, twoFollowers)
	must(t, w.cluster.WaitStreaming(soon(t)))
	w.breakStreaming(1)
	w.breakStreaming(2)
	w.insertRows(0, 1000)
	end := w.mustQuery(0, "SELECT pg_current_wal_flush_lsn()")
	eventually(t, "the proxy has seen what was written", func() bool { return w.Status().Nodes[0].Received.String() == end })
	must(t, w.nodes[0].Kill())
	w.awaitBlocked("failover.max_lost_bytes is 1000")
	must(t, w.nodes[0].Start(soon(t)))
	w.awaitLeader(0, 1)
	w.restoreStreaming(0)
	w.awaitValue(1, "SELECT count(*) FROM kept", "1000")
	w.awaitValue(2, "SELECT count(*) FROM kept", "1000")
}

// With durability sync, a synchronous standby is promoted, and the new leader requires as many
// synchronous standbys as the former one.
func TestSync(t *testing.T) {
	t.Parallel()
	o := fastOptions()
	o.Sync = true
	w := startCluster(t, o, twoFollowers)
	must(t, w.nodes[0].Set(soon(t), "synchronous_standby_names", "ANY 1 (node2, node3)"))
	w.awaitSyncStandbys(0, 2)
	w.breakStreaming(1)
	w.insertRows(0, 100)
	w.awaitReceived(2)
	must(t, w.nodes[0].Kill())
	w.awaitLeader(2, 2)
	w.awaitValue(2, "SELECT current_setting('synchronous_standby_names')", `ANY 1 ("node2", "node1")`)
	w.restoreStreaming(2)
	w.insertRows(2, 1)
	w.awaitValue(1, "SELECT count(*) FROM kept", "101")

	// The former leader is now a listed standby, but it has been down and cannot have the last
	// commit.
	w.awaitSyncStandbys(2, 1)
	eventually(t, "the proxy has seen who that is", func() bool { return w.Status().Forecast.Leader == w.nodes[1].Addr() })
	must(t, w.nodes[2].Kill())
	w.awaitLeader(1, 3)
	w.awaitValue(1, "SELECT count(*) FROM kept", "101")
}

// awaitSyncStandbys waits until the proxy has seen n synchronous standbys on the given leader.
func (w *testCluster) awaitSyncStandbys(leader, n int) {
	w.t.Helper()
	eventually(w.t, "the proxy has seen the synchronous standbys", func() bool {
		return len(w.reportedSync(w.nodes[leader].Addr()).Now) == n
	})
}

// Failovers run with too few privileges, with the privilege to promote only, and with all
// documented privileges.
func TestMissingPrivileges(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	o := fastOptions()
	o.User = "failover"
	o.NoRecord = true
	cluster := twoFollowers
	w := &testCluster{t: t, options: o}
	admin := startCluster(t, fastOptions(), cluster)
	admin.exec(0, "CREATE ROLE failover LOGIN REPLICATION IN ROLE pg_monitor")
	must(t, admin.cluster.WaitStreaming(soon(t)))
	admin.Close()
	w.cluster, w.nodes = admin.cluster, admin.nodes
	w.startProxy()
	w.awaitLeader(0, 1)
	eventually(t, "the forecast is blocked", func() bool {
		s := w.Status()
		return s.Forecast.Blocked && strings.Contains(s.Forecast.Remedy, "GRANT EXECUTE ON FUNCTION pg_promote") && len(s.Concerns) == 1
	})
	const onFlush = `DO $$BEGIN EXECUTE (SELECT format('%s', min(oid)::regprocedure) FROM pg_proc WHERE proname = 'pg_logical_emit_message'); END$$`
	w.exec(0, fmt.Sprintf(onFlush, "REVOKE EXECUTE ON FUNCTION %s FROM PUBLIC"))
	err := w.Switchover(soon(t), "")
	if err == nil || !strings.Contains(err.Error(), "failover.user cannot promote") || !strings.Contains(err.Error(), "failover.user cannot flush") {
		t.Errorf("the switchover was not refused in advance: %v", err)
	}
	w.exec(0, fmt.Sprintf(onFlush, "GRANT EXECUTE ON FUNCTION %s TO failover"))
	must(t, w.nodes[0].Kill())
	w.awaitBlocked("permission denied for function pg_promote")
	must(t, w.nodes[0].Start(soon(t)))
	w.awaitLeader(0, 1)

	w.exec(0, "GRANT EXECUTE ON FUNCTION pg_promote TO failover")
	must(t, w.cluster.WaitStreaming(soon(t)))
	w.clearRefusals()
	w.keepFirstFollowerAhead()
	must(t, w.nodes[0].Kill())
	w.awaitLeader(1, 2)
	if got := w.mustQuery(2, "SELECT current_setting('primary_conninfo')"); strings.Contains(got, pgops.DetachedDir) {
		t.Errorf("without the right to, it was repointed: %s", got)
	}
	w.skipBefore("15", "GRANT ALTER SYSTEM")
	w.exec(1, `GRANT EXECUTE ON FUNCTION pg_reload_conf, pg_wal_replay_resume TO failover`,
		`GRANT ALTER SYSTEM ON PARAMETER primary_conninfo, recovery_min_apply_delay, default_transaction_read_only, synchronous_standby_names TO failover`)
	// Repoint the follower by hand, because it receives the new grants only through replication.
	must(t, w.nodes[2].Follow(soon(t), w.nodes[1]))
	w.awaitValue(2, "SELECT has_parameter_privilege('failover', 'primary_conninfo', 'ALTER SYSTEM')", "true")
	w.clearRefusals()
	must(t, w.nodes[1].Kill())
	w.awaitLeader(2, 3)
}

// clearFailedActions clears the recorded refusals of all nodes.
func (w *testCluster) clearRefusals() {
	for _, p := range w.Runner.allProbes() {
		p.clearFailedActions()
	}
}

// The Runner dies just before or after each decree of a failover, and a new Runner completes the
// failover.
func TestTakeOver(t *testing.T) {
	pgtest.Long(t)
	for _, when := range []string{"before", "after"} {
		for at := range 4 {
			t.Run(fmt.Sprintf("%s decree %d", when, at), func(t *testing.T) {
				w := startCluster(t, fastOptions(), twoFollowers)
				w.insertRows(0, 100)
				must(t, w.cluster.WaitStreaming(soon(t)))
				w.breakStreaming(1)
				w.insertRows(0, 10)
				w.awaitReceived(2)
				must(t, w.cluster.Nodes()[0].Kill())
				w.killRunnerAt(when, at)
				w.awaitLeader(2, 2)
				w.restoreStreaming(2)
				w.awaitValue(2, "SELECT count(*) FROM kept", "110")
				w.awaitValue(1, "SELECT count(*) FROM kept", "110")
				w.awaitValue(1, "SELECT count(*) FROM lsnproxy.failover_log", "1")
			})
		}
	}
}

// killRunnerAt stops the Runner before or after its decree number at, counted from 0, and starts a
// new Runner.
func (w *testCluster) killRunnerAt(when string, at int) {
	first, dead := w.Runner, make(chan struct{})
	count := 0
	reached := func() bool { count++; return count == at+1 }
	stop := func() {
		first.cancel()
		close(dead)
	}
	w.decider.mu.Lock()
	if when == "before" {
		w.decider.before = func(election.Decree) error {
			if reached() {
				stop()
				return election.ErrNotCoordinator
			}
			return nil
		}
	} else {
		w.decider.after = func(election.Decree) {
			if reached() {
				stop()
			}
		}
	}
	w.decider.mu.Unlock()
	select {
	case <-dead:
	case <-soon(w.t).Done():
		w.t.Fatalf("decree %d never came", at)
	}
	first.Close()
	w.startRunner()
}

// A former leader with unreplicated writes rejoins as a follower, by pg_rewind or else by a base
// backup. The unreplicated writes are gone afterwards.
func TestRejoin(t *testing.T) {
	pgtest.Long(t)
	for _, rewindable := range []bool{true, false} {
		t.Run(fmt.Sprintf("rewindable %v", rewindable), func(t *testing.T) {
			w := startCluster(t, fastOptions(), twoFollowers)
			w.insertRows(0, 100)
			w.awaitValue(1, "SELECT count(*) FROM kept", "100")
			w.awaitValue(2, "SELECT count(*) FROM kept", "100")
			must(t, w.nodes[0].Freeze())
			target := w.awaitAnyLeader(2)
			must(t, w.nodes[0].Thaw())
			eventually(t, "the old leader writes", func() bool { // retry, because fencing terminates sessions
				conn, err := pgx.Connect(soon(t), w.nodes[0].URL("postgres"))
				if err == nil {
					defer conn.Close(soon(t))
					_, err = conn.Exec(soon(t), "BEGIN READ WRITE; INSERT INTO kept VALUES (999) ON CONFLICT DO NOTHING; COMMIT")
				}
				return err == nil
			})
			must(t, w.nodes[0].Kill())
			w.insertRows(target, 10)

			r := Rejoin{
				Data: w.nodes[0].DataDir(), Source: w.nodes[target].URL("postgres"), Bin: filepath.Dir(w.cluster.Program("postgres")),
				Slot: "node1", Command: w.nodes[0].Command, NoSync: true,
			}
			if !rewindable {
				must(t, os.RemoveAll(filepath.Join(w.nodes[0].DataDir(), "pg_wal")))
			}
			must(t, r.Run(soon(t)))
			must(t, w.nodes[0].Start(soon(t)))
			w.awaitValue(0, "SELECT count(*) FROM kept", "110")
			w.awaitValue(0, "SELECT received_tli FROM pg_stat_wal_receiver", "2")
			w.awaitValue(0, "SELECT pg_is_in_recovery()", "true")

			// The rejoined server can become the leader again.
			must(t, w.cluster.WaitStreaming(soon(t)))
			eventually(t, "it is seen as a follower", func() bool { return w.Status().Nodes[0].Streaming })
			must(t, w.Switchover(soon(t), w.nodes[0].Addr()))
			w.awaitLeader(0, 3)
			w.insertRows(0, 1)
			w.awaitValue(3-target, "SELECT count(*) FROM kept", "111")
		})
	}
}

// A follower drops its inactive slots for nodes that stream from the leader, and keeps unrelated
// slots.
func TestUnusedSlots(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	w := startCluster(t, fastOptions(), twoFollowers)
	w.exec(2, "SELECT pg_drop_replication_slot('node1'), pg_drop_replication_slot('node2')",
		"SELECT pg_create_physical_replication_slot(n, true) FROM unnest(ARRAY['node1', 'node2', 'mine']) AS n")
	w.awaitValue(2, "SELECT string_agg(slot_name, ' ') FROM pg_replication_slots", "mine")

	// The needed slots are created again when the node becomes the leader.
	eventually(t, "it is seen as a follower", func() bool { return w.Status().Nodes[2].Streaming })
	must(t, w.Switchover(soon(t), w.nodes[2].Addr()))
	w.awaitLeader(2, 2)
	w.awaitValue(2, "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots", "mine node2")
	w.awaitValue(2, "SELECT string_agg(slot_name, ' ') FROM pg_replication_slots WHERE active", "node2")
}

// Rejoin refuses a source that is not a leader.
func TestRejoinFollower(t *testing.T) {
	t.Parallel()
	w := startCluster(t, fastOptions(), twoFollowers)
	r := Rejoin{
		Data: w.nodes[2].DataDir(), Source: w.nodes[1].URL("postgres"), Bin: filepath.Dir(w.cluster.Program("postgres")),
		Command: w.nodes[2].Command,
	}
	if err := r.Run(soon(t)); err == nil || !strings.Contains(err.Error(), "the source server is a follower") || !w.nodes[2].Running() {
		t.Errorf("rejoining a follower: %v", err)
	}
}

// A stall of the proxy itself does not count as silence of the leader.
func TestStallIsNotLeaderSilence(t *testing.T) {
	const second = topology.Instant(time.Second)
	p := newProbe(New(nil, fastOptions()), "n1:5432", "")
	p.mu.began, p.mu.answered = second, 10*second
	for _, c := range []struct {
		now, awake topology.Instant
		silent     time.Duration
	}{
		{10*second + second/10, second, 0},
		{13 * second, second, 3 * time.Second},
		{70 * second, 70 * second, 0},
		{72 * second, 70 * second, 2 * time.Second},
	} {
		if got := p.buildLeaderReport(clusterTimeline{}, c.now, c.awake, 100*time.Millisecond).Silent; got != c.silent {
			t.Errorf("at %v, awake since %v: silent for %v, want %v", c.now, c.awake, got, c.silent)
		}
	}
}

func TestRememberedClusterOutlastsAnEmptyOne(t *testing.T) {
	for remembered, want := range map[uint64]uint64{0: 2, 1: 1} {
		in := Input{Nodes: []Node{{}, {}, {System: 2}}, remembered: clusterTimeline{system: remembered}}
		if got := in.systemID(); got != want {
			t.Errorf("remembered %d: chose %d, want %d", remembered, got, want)
		}
	}
}

func TestAnotherClusterDoesNotAnswerForTheLeader(t *testing.T) {
	for system, answers := range map[uint64]bool{1: true, 2: false} {
		p := newProbe(New(nil, fastOptions()), "n1:5432", "")
		p.mu.reported = clusterTimeline{1, 1}
		if p.recordHealthCheck(Node{Address: "n1:5432", Seen: 1, System: system, Timeline: 1}); (p.mu.answered != 0) != answers {
			t.Errorf("system %d has answered at %v", system, p.mu.answered)
		}
		in := newAgentInput()
		in.Sights, in.Voters, in.Nodes[0].System = []Sight{{}}, 1, system
		if s := in.planStepWithKnownLeader(); (s.Phase != Suspect) != answers {
			t.Errorf("system %d: %+v", system, s)
		}
	}
}

// A follower that could not be repointed to the lost leader is repointed to the new one before the
// change ends. Until then it could not replace the new leader.
func TestRepointedAtOnce(t *testing.T) {
	t.Parallel()
	w := startCluster(t, fastOptions(), twoFollowers)
	must(t, w.cluster.WaitStreaming(soon(t)))
	w.probeFor(w.nodes[2].Addr()).recordFailedAction(RepointNode, "the leader is gone")
	w.keepFirstFollowerAhead()
	must(t, w.nodes[0].Kill())
	w.awaitLeader(1, 2)
	if info, want := w.mustQuery(2, "SELECT current_setting('primary_conninfo')"), w.nodes[1].Addr()[len("127.0.0.1:"):]; !strings.Contains(info, want) {
		t.Errorf("it was left at %s, and %s leads", info, want)
	}
}

// A step that waits for the frozen leader does not count as a stall, so the loss of the leader is
// still detected.
func TestLostWhileWaitedFor(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	w := startCluster(t, fastOptions(), twoFollowers)
	must(t, w.cluster.WaitStreaming(soon(t)))
	astray := w.probeFor(w.nodes[2].Addr())
	astray.recordFailedAction(RepointNode, "not yet")
	must(t, w.nodes[2].Set(soon(t), "primary_conninfo", "host=127.0.0.1 port=1"))
	eventually(t, "it is seen to follow nobody for long", func() bool {
		n := astray.snapshot()
		return n.Alone != 0 && topology.Now().Since(n.Alone) > w.o.Timeout
	})
	must(t, w.nodes[0].Freeze())
	w.clearRefusals() // the Runner now tries to create the follower's slot on the frozen leader
	w.awaitLeader(1, 2)
}

// Hooks are notified of events, and run in place of SQL that a server refuses. One that hangs does not delay the others.
func TestHooks(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	heard := filepath.Join(t.TempDir(), "heard")
	hook := []string{"sh", "-c", "cat >> " + heard}
	o := fastOptions()
	hangs := []string{"sh", "-c", `cat >> "$0"; until test -e "$0.end"; do sleep 0.1; done`, heard}
	defer func() { must(t, os.WriteFile(heard+".end", nil, 0o600)) }()
	o.Hooks, o.HookTimeout = Hooks{Suspect: hook, Fence: hook, Promote: hook, Repoint: hangs, Rejoin: hook}, 3*time.Minute
	o.User, o.NoRecord = "failover", true
	admin := startCluster(t, fastOptions(), twoFollowers)
	admin.exec(0, "CREATE ROLE failover LOGIN REPLICATION IN ROLE pg_monitor", "GRANT EXECUTE ON FUNCTION pg_promote TO failover")
	must(t, admin.cluster.WaitStreaming(soon(t)))
	admin.Close()
	w := &testCluster{t: t, options: o, cluster: admin.cluster, nodes: admin.nodes}
	w.startProxy()
	w.awaitLeader(0, 1)
	w.keepFirstFollowerAhead()
	must(t, w.nodes[0].Freeze())
	w.awaitLeader(1, 2)
	must(t, w.nodes[0].Thaw())
	for hook, node := range map[string]int{"suspect": 0, "repoint": 2, "rejoin": 0} {
		eventually(t, "hook "+hook+" is told", func() bool {
			text, _ := os.ReadFile(heard)
			return strings.Contains(string(text), fmt.Sprintf(`{"hook":%q,"node":%q`, hook, w.nodes[node].Addr()))
		})
	}
}

// A follower that was frozen during the failover has more WAL than the new leader. It is not
// repointed, and the rejoin hook is run for it.
func TestDiverged(t *testing.T) {
	t.Parallel()
	heard := filepath.Join(t.TempDir(), "heard")
	o := fastOptions()
	o.Hooks.Rejoin = []string{"sh", "-c", "cat >> " + heard}
	w := startCluster(t, o, twoFollowers)
	w.exec(0, "CREATE TABLE kept (k int)")
	must(t, w.cluster.WaitStreaming(soon(t)))
	w.breakStreaming(1)
	w.insertRows(0, 10)
	w.awaitReceived(2)
	must(t, w.nodes[2].Freeze())
	must(t, w.nodes[0].Kill())
	w.awaitLeader(1, 2)
	must(t, w.nodes[2].Thaw())
	eventually(t, "hook rejoin is told", func() bool {
		text, _ := os.ReadFile(heard)
		return strings.Contains(string(text), fmt.Sprintf(`{"hook":"rejoin","node":%q,"leader":%q`, w.nodes[2].Addr(), w.nodes[1].Addr()))
	})
	if info := w.mustQuery(2, "SELECT current_setting('primary_conninfo')"); strings.Contains(info, fmt.Sprint(w.nodes[1].Addr()[len("127.0.0.1:"):])) {
		t.Errorf("it was pointed to a leader that it cannot follow: %s", info)
	}
}

// An unresponsive leader is not replaced during a maintenance window, even by a new coordinator. It
// is replaced after the window ends.
func TestMaintenance(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	w := startCluster(t, fastOptions(), twoFollowers)
	must(t, w.decider.Maintain(soon(t), election.Maintenance{Until: time.Now().Add(time.Hour)}))
	must(t, w.nodes[0].Kill())
	eventually(t, "the phase is maintenance", func() bool { return w.Status().Phase == Maintained })
	w.Close()
	w.startRunner()
	eventually(t, "the new runner honors the maintenance window", func() bool { return w.Status().Phase == Maintained })
	must(t, w.nodes[0].Start(soon(t)))
	eventually(t, "it leads as before", func() bool { return w.Status().Phase == Steady && w.Status().Nodes[0].isReachable() })
	w.awaitLeader(0, 1)
	must(t, w.nodes[0].Kill())
	eventually(t, "the phase is maintenance", func() bool { return w.Status().Phase == Maintained })
	must(t, w.decider.Maintain(soon(t), election.Maintenance{}))
	eventually(t, "the follower that has received most leads", func() bool {
		d := w.decider.Node.State().Decree
		return d.Leader != w.nodes[0].Addr() && d.Timeline == 2 && len(d.Plan) == 0
	})
}
