package rejoin

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// readRecipe returns the commands in docs/disaster-recovery.md that begin with the given word.
func readRecipe(t *testing.T, word string) string {
	t.Helper()
	manual := string(mustValue(os.ReadFile("../../docs/disaster-recovery.md")))
	recipe := regexp.MustCompile("(?s)```sh syntax\n(" + word + "\\b.*?)```").FindStringSubmatch(manual)
	if recipe == nil {
		t.Fatalf("the manual has no recipe that begins with %s", word)
	}
	return recipe[1]
}

func TestRecipeKeepsTheDataOfOneServer(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 3, nil)
	nodes := u.cluster.Nodes()
	first, second, follower, paused := nodes[0], nodes[1], nodes[2], nodes[3]
	for _, n := range nodes[1:] {
		u.awaitRows(n, first)
	}
	query(t, paused, "SELECT pg_wal_replay_pause()::text")
	eventually(t, "replay has paused", func() bool { return query(t, paused, "SELECT pg_get_wal_replay_pause_state()") == "paused" })
	target := query(t, paused, "SELECT pg_last_wal_replay_lsn()::text")
	u.insert(first, "later")
	query(t, first, "SELECT pg_create_physical_replication_slot('consumer')::text")
	query(t, first, "ALTER SYSTEM SET default_transaction_read_only = on")
	query(t, first, "ALTER SYSTEM SET recovery_target_time = '2000-01-01'")
	must(t, first.Stop(pgcluster.Fast))
	must(t, paused.Stop(pgcluster.Fast))

	// The follower crashes while its control file still names the first timeline.
	u.promote(second)
	query(t, follower, "ALTER SYSTEM SET primary_slot_name = ''")
	query(t, follower, "ALTER SYSTEM SET primary_conninfo = '"+second.URL("postgres")+"'")
	query(t, follower, "SELECT pg_reload_conf()")
	u.insert(second, "promoted")
	u.awaitRows(follower, second)
	must(t, follower.Stop(pgcluster.Immediate))
	must(t, second.Stop(pgcluster.Immediate))

	for n, c := range map[*pgcluster.Node]struct{ target, rows string }{
		first:    {"", "later new shared"},
		second:   {"", "later new promoted shared"},
		follower: {"", "later new promoted shared"},
		paused:   {target, "new shared"},
	} {
		cmd := n.Command("timeout", "60", "sh", "-ec", readRecipe(t, "used"))
		cmd.Env = append(cmd.Env, "PATH="+filepath.Dir(u.cluster.Program("postgres"))+":/usr/bin:/bin", "TMPDIR="+filepath.Dir(n.DataDir()),
			"data="+n.DataDir(), "config="+n.DataDir()+"/postgresql.conf", "newest=10", "target="+c.target)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", n.Name(), err, out)
		}
		must(t, n.Start(soon(t)))
		u.insert(n, "new")
		if rows, timeline := query(t, n, listOrders), query(t, n, "SELECT timeline_id::text FROM pg_control_checkpoint()"); rows != c.rows || timeline != "11" {
			t.Errorf("%s has the rows %q on timeline %s", n.Name(), rows, timeline)
		}
		if slots := query(t, n, "SELECT count(*)::text FROM pg_replication_slots"); slots != "0" {
			t.Errorf("%s has %s slots", n.Name(), slots)
		}
	}
}
