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
)

// startSyncCluster starts a cluster with durability sync, whose leader waits as rule says.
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

// awaitStandbysIdentified waits until every node has its mark and the leader was looked at since.
func (w *testCluster) awaitStandbysIdentified() {
	w.t.Helper()
	eventually(w.t, "every standby is known", func() bool {
		sync := w.probeFor(w.decider.Node.State().Decree.Leader).leaderSight(1, 0, 0, 0).Sync
		marked := 0
		for _, s := range sync.Standbys {
			if s.Identity.Mark != "" {
				marked++
			}
		}
		return sync.Names != "" && marked == len(sync.Standbys) && marked > 0
	})
}

// killWithOnlyCopy has a client write 50 rows that only one follower receives, and ends the leader and
// that follower. What has reached the others' hosts by then is not read either.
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

// rebuild makes a server anew from another one's base backup, as whom it streams.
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

// While nobody can be promoted, a follower is built where the old leader was, by the name of
// the one it was copied from. It does not stand for whoever has the last commit.
func TestSyncRebuilt(t *testing.T) {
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
	w.awaitLeader(2, 2)
	w.awaitValue(2, "SELECT count(*) FROM kept", "51")
}

// A server that bears the name of a synchronous standby does not stand for it.
func TestSyncDuplicateName(t *testing.T) {
	w := startSyncCluster(t, 3, "ANY 1 (node2, node3)")
	must(t, w.nodes[3].Set(soon(t), "primary_conninfo", "host=127.0.0.1 port="+portOf(w.nodes[0])+" user=postgres application_name=node3"))
	w.awaitValue(0, "SELECT count(*) FROM pg_stat_replication WHERE application_name = 'node3' AND state = 'streaming'", "2")
	eventually(t, "the proxy has seen both", func() bool {
		seen := w.probeFor(w.nodes[0].Addr()).leaderSight(1, 0, 0, 0).Sync.Standbys
		return len(seen) == 3 && !slices.ContainsFunc(seen, func(s Standby) bool { return s.Identity == (Identity{}) })
	})
	w.killWithOnlyCopy(2, 1, 3)
	w.awaitBlocked("may be only with")
	must(t, w.nodes[2].Start(soon(t)))
	w.awaitLeader(2, 2)
	w.awaitValue(2, "SELECT count(*) FROM kept", "51")
}

// A standby that has every commit is promoted, though another follower comes first, or one
// that is listed has been away.
func TestSyncComplete(t *testing.T) {
	t.Run("the second of the nodes", func(t *testing.T) {
		w := startSyncCluster(t, 2, "FIRST 1 (node3, node2)")
		w.insertRows(0, 50)
		w.awaitReceived(1)
		w.awaitReceived(2)
		must(t, w.nodes[0].Kill())
		w.awaitLeader(2, 2)
	})
	t.Run("one is away", func(t *testing.T) {
		w := startSyncCluster(t, 2, "ANY 1 (node2, node3)")
		must(t, w.nodes[2].Kill())
		w.awaitValue(0, "SELECT count(*) FROM pg_stat_replication", "1")
		w.insertRows(0, 50)
		eventually(t, "the proxy has seen that it is away", func() bool {
			s := w.probeFor(w.nodes[0].Addr()).leaderSight(1, 0, 0, 0).Sync
			return len(s.Now) == 1 && len(s.Standbys) == 1 && s.At.String() == w.mustQuery(0, "SELECT pg_current_wal_flush_lsn()")
		})
		must(t, w.nodes[0].Kill())
		w.awaitLeader(1, 2)
		w.awaitValue(1, "SELECT count(*) FROM kept", "51")
	})
}
