package failover

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// startSyncCluster starts a cluster with durability sync and sets the leader's
// synchronous_standby_names to rule.
func startSyncCluster(t *testing.T, followers int, rule string) *testCluster {
	t.Helper()
	o := fastOptions()
	o.Sync = true
	w := startCluster(t, o, pgcluster.Options{Followers: followers})
	w.insertRows(0, 1)
	must(t, w.nodes[0].Set(soon(t), "synchronous_standby_names", rule))
	w.awaitStandbysIdentified()
	return w
}

// awaitStandbysIdentified waits until the proxy knows the marker slot of every standby of the
// leader.
func (w *testCluster) awaitStandbysIdentified() {
	w.t.Helper()
	eventually(w.t, "every standby is known", func() bool {
		sync := w.reportedSync(w.decider.Node.State().Decree.Leader)
		marked := 0
		for _, s := range sync.Standbys {
			if s.Identity.Mark != "" {
				marked++
			}
		}
		return sync.Names != "" && marked == len(sync.Standbys) && marked > 0
	})
}

// killWithOnlyCopy commits 50 rows that only the follower only receives, and then kills that
// follower and the leader. The other followers' WAL receivers end without reading their sockets.
func (w *testCluster) killWithOnlyCopy(only int, others ...int) {
	w.t.Helper()
	var receivers []int
	for _, i := range others {
		pid, err := strconv.Atoi(w.mustQuery(i, "SELECT pid FROM pg_stat_wal_receiver"))
		must(w.t, err)
		must(w.t, syscall.Kill(pid, syscall.SIGSTOP))
		receivers = append(receivers, pid)
	}
	w.insertRows(0, 50)
	must(w.t, w.nodes[0].Kill())
	must(w.t, w.nodes[only].Kill())
	for _, pid := range receivers {
		must(w.t, syscall.Kill(pid, syscall.SIGTERM))
		must(w.t, syscall.Kill(pid, syscall.SIGCONT))
	}
}

// rebuild recreates node i from a base backup of node from, and makes it stream under the name as.
func (w *testCluster) rebuild(i, from int, as string) {
	w.t.Helper()
	n := w.nodes[i]
	must(w.t, os.RemoveAll(n.DataDir()))
	out, err := n.Command(w.cluster.Program("pg_basebackup"), "--pgdata="+n.DataDir(), "--dbname="+w.nodes[from].URL("postgres"),
		"--write-recovery-conf", "--checkpoint=fast", "--no-sync").CombinedOutput()
	if err != nil {
		w.t.Fatalf("%v: %s", err, out)
	}
	f, err := os.OpenFile(filepath.Join(n.DataDir(), "postgresql.auto.conf"), os.O_APPEND|os.O_WRONLY, 0)
	must(w.t, err)
	_, err = f.WriteString("primary_conninfo = 'host=127.0.0.1 port=" + portOf(w.nodes[from]) + " user=postgres application_name=" + as + "'\n")
	must(w.t, err)
	must(w.t, f.Close())
	must(w.t, n.Start(soon(w.t)))
}

func portOf(n *pgcluster.Node) string {
	return n.ServerAddr()[strings.LastIndexByte(n.ServerAddr(), ':')+1:]
}

// During a blocked failover, the former leader is rebuilt as a follower with another standby's
// name. It must not count as the standby that has the last commit.
func TestSyncRebuilt(t *testing.T) {
	pgtest.Long(t)
	w := startSyncCluster(t, 2, "ANY 1 (node2, node3)")
	w.killWithOnlyCopy(2, 1)
	w.awaitBlocked("may be only with node3")
	w.rebuild(0, 1, "node2")
	eventually(t, "the new follower is measured", func() bool {
		n := w.Status().Nodes[0]
		return n.isReachable() && n.Follower && n.Quieted
	})
	w.awaitBlocked("may be only with node3")
	must(t, w.nodes[2].Start(soon(t)))
	w.awaitLeader(1, 2) // node3 has just restarted, so it only passes on its WAL; node1 lacks WAL that it had sent
	w.awaitValue(1, "SELECT count(*) FROM kept", "51")
	w.awaitValue(1, "SELECT current_setting('synchronous_standby_names')", `ANY 1 ("node1", "node3")`)
}

// A second server with the name of a synchronous standby does not count as that standby.
func TestSyncDuplicateName(t *testing.T) {
	pgtest.Long(t)
	w := startSyncCluster(t, 3, "ANY 1 (node2, node3)")
	must(t, w.nodes[3].Set(soon(t), "primary_conninfo", "host=127.0.0.1 port="+portOf(w.nodes[0])+" user=postgres application_name=node3"))
	w.awaitValue(0, "SELECT count(*) FROM pg_stat_replication WHERE application_name = 'node3' AND state = 'streaming'", "2")
	eventually(t, "the proxy has seen both", func() bool {
		seen := w.reportedSync(w.nodes[0].Addr()).Standbys
		return len(seen) == 3 && !slices.ContainsFunc(seen, func(s Standby) bool { return s.Identity == (Identity{}) })
	})
	w.killWithOnlyCopy(2, 1, 3)
	w.awaitBlocked("may be only with")
	must(t, w.nodes[2].Start(soon(t)))
	w.awaitValue(w.awaitAnyLeader(2), "SELECT count(*) FROM kept", "51")
}

// A standby that has every commit is promoted, even if another follower is configured first or a
// listed standby is down.
func TestSyncComplete(t *testing.T) {
	pgtest.Long(t)
	t.Run("the second of the nodes", func(t *testing.T) {
		w := startSyncCluster(t, 2, "FIRST 1 (node3, node2)")
		// Each WAL sender reloads the setting by itself, so node2 can be synchronous for a moment.
		eventually(t, "the proxy has seen that node3 is synchronous", func() bool {
			return slices.Equal(w.reportedSync(w.nodes[0].Addr()).Now, []string{"node3"})
		})
		w.insertRows(0, 50)
		w.awaitReceived(1)
		w.suspendSender(1) // a later record must not reach only node2
		w.awaitReceived(2)
		must(t, w.nodes[0].Freeze()) // or a health check can see node2 as synchronous after node3's sender has ended
		must(t, w.nodes[0].Kill())
		w.awaitLeader(2, 2)
	})
	t.Run("one is away", func(t *testing.T) {
		w := startSyncCluster(t, 2, "ANY 1 (node2, node3)")
		must(t, w.nodes[2].Kill())
		w.awaitValue(0, "SELECT count(*) FROM pg_stat_replication", "1")
		w.insertRows(0, 50)
		eventually(t, "the proxy has seen that it is away", func() bool {
			s := w.reportedSync(w.nodes[0].Addr())
			return len(s.Now) == 1 && len(s.Standbys) == 1 && s.At.String() == w.mustQuery(0, "SELECT pg_current_wal_flush_lsn()")
		})
		must(t, w.nodes[0].Kill())
		w.awaitLeader(1, 2)
		w.awaitValue(1, "SELECT count(*) FROM kept", "51")
	})
}

func (w *testCluster) reportedSync(leader string) Sync {
	d := w.agents.latestInput().Decree
	return w.probeFor(leader).buildLeaderReport(clusterTimeline{d.System, d.Timeline}, 0, 0, 0).Sync
}
