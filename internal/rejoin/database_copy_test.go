package rejoin

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// queryIn runs a statement in another database than postgres.
func queryIn(t *testing.T, u *unattended, n *pgcluster.Node, database, sql string) string {
	t.Helper()
	out, err := n.Command(u.cluster.Program("psql"), "-XAtq", "-c", sql, n.URL(database)).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", sql, err, out)
	}
	return strings.TrimSpace(string(out))
}

func newShop(t *testing.T, settings map[string]string) (u *unattended, n, other *pgcluster.Node, fileCopy string) {
	u = newUnattended(t, 1, settings)
	n, other = u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	query(t, n, "CREATE DATABASE shop")
	queryIn(t, u, n, "shop", "CREATE TABLE items AS SELECT 1 AS n")
	queryIn(t, u, n, "postgres", "CHECKPOINT")
	u.insert(n, "after the shop")
	u.awaitRows(other, n)
	fileCopy = "CREATE DATABASE snapshot TEMPLATE shop"
	if mustValue(readMajorVersion(n.DataDir())) >= 15 {
		fileCopy += " STRATEGY FILE_COPY"
	}
	return u, n, other, fileCopy
}

func TestRewindAfterTheLeaderHasCopiedADatabase(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		compression, thenInShop, then, want string
	}{
		"the template stays":      {"off", "", "SELECT 1", "pg_rewind to"},
		"the template changes":    {"off", "INSERT INTO items VALUES (2)", "CHECKPOINT", "copied file by file and then changed"},
		"with compressed pages":   {"on", "SELECT FROM items FOR UPDATE", "CHECKPOINT", "copied file by file and then changed"},
		"the template is dropped": {"off", "", "DROP DATABASE shop", "copied file by file and then changed"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u, old, leader, fileCopy := newShop(t, map[string]string{"wal_compression": c.compression, "autovacuum": "off"})
			u.promote(leader)
			u.insert(old, "lost")
			query(t, leader, fileCopy)
			if c.thenInShop != "" {
				queryIn(t, u, leader, "shop", c.thenInShop)
			}
			query(t, leader, c.then)
			u.rejoin(u.newRejoin(old, leader), old, leader, c.want)
			if got := queryIn(t, u, old, "snapshot", "SELECT count(*) FROM items"); got != "1" {
				t.Errorf("the copy has %s rows", got)
			}
		})
	}
}

func TestRewindWithoutTheLeadersWALNeedsAllDatabases(t *testing.T) {
	t.Parallel()
	u, old, leader, fileCopy := newShop(t, map[string]string{"wal_keep_size": "0"})
	u.promote(leader)
	r := u.newRejoin(old, leader)
	must(t, r.withJob(soon(t), func(j *job, ctx context.Context) error {
		const removed = 8192 // initdb begins with the second segment
		must(t, j.checkReplayAfterRewind(ctx, j.newReplayCheck(removed)))
		query(t, leader, fileCopy)
		if err := j.checkReplayAfterRewind(ctx, j.newReplayCheck(removed)); !needsBackup(err) {
			t.Errorf("with a new database: %v", err)
		}
		return nil
	}))
}

func TestBaseBackupDuringWhichADatabaseMovesIsDiscarded(t *testing.T) {
	t.Parallel()
	u, n, leader, _ := newShop(t, nil)
	u.promote(leader)
	location := leader.DataDir() + "-space"
	must(t, leader.Command("mkdir", location).Run())
	query(t, leader, "CREATE TABLESPACE space LOCATION '"+location+"'")
	r, moved := u.newRejoin(n, leader), n.DataDir()+"-moved"
	r.TablespaceMapping = []string{location + "=" + n.DataDir() + "-space"}
	r.Command = func(program string, args ...string) *exec.Cmd {
		if filepath.Base(program) != "pg_basebackup" || len(args) < 2 {
			return n.Command(program, args...)
		}
		// The main process waits while its child streams WAL, as during a long copy.
		const script = `"$@" --max-rate=32M & until [ -n "$(cat /proc/$!/task/$!/children)" ]; do sleep 0.01; done
kill -STOP $!; until [ -e "$0" ]; do sleep 0.1; done; kill -CONT $!; wait $!`
		return n.Command("sh", append([]string{"-c", script, moved, program}, args...)...)
	}
	done := make(chan error, 1)
	go func() { done <- r.Clone(t.Context(), CloneOptions{Replace: true, NoStart: true}) }()
	eventually(t, "the copy streams WAL", func() bool {
		return query(t, leader, "SELECT count(*) FROM pg_stat_replication WHERE application_name = 'pg_basebackup' AND state = 'streaming'") == "1"
	})
	query(t, leader, "ALTER DATABASE shop SET TABLESPACE space")
	must(t, os.WriteFile(moved, nil, 0o666))
	if err := <-done; err == nil || !strings.Contains(err.Error(), "was moved to another tablespace") {
		t.Errorf("got %v", err)
	}
	if left, _ := os.ReadDir(n.DataDir() + "-space"); len(left) > 0 {
		t.Errorf("the tablespace still has %v", left)
	}
}

func TestCrashRecoveryDoesNotCopyADatabaseAgain(t *testing.T) {
	t.Parallel()
	u, leader, n, fileCopy := newShop(t, map[string]string{"checkpoint_timeout": "1h"})
	query(t, leader, fileCopy)
	queryIn(t, u, leader, "shop", "INSERT INTO items VALUES (2)")
	u.insert(leader, "after the copy")
	u.awaitRows(n, leader)
	must(t, n.Stop(pgcluster.Immediate))
	u.rejoin(u.newRejoin(n, leader), n, leader, "since the crashed server's last checkpoint")
}
