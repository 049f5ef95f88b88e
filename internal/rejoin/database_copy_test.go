package rejoin

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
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
	return u, n, other, copyShopByFiles(n)
}

func copyShopByFiles(n *pgcluster.Node) string {
	if mustValue(readMajorVersion(n.DataDir())) < 15 {
		return "CREATE DATABASE snapshot TEMPLATE shop"
	}
	return "CREATE DATABASE snapshot TEMPLATE shop STRATEGY FILE_COPY"
}

func TestRewindAfterTheLeaderHasCopiedADatabase(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for name, c := range map[string]struct {
		compression, thenInShop, then, want string
	}{
		"the template stays":      {"off", "", "SELECT 1", "pg_rewind to"},
		"the template changes":    {"off", "INSERT INTO items VALUES (2)", "CHECKPOINT", "its template was then changed"},
		"the template is read":    {"off", "SELECT count(*) FROM items", "CHECKPOINT", "pg_rewind to"},
		"with compressed pages":   {"on", "SELECT FROM items FOR UPDATE", "CHECKPOINT", "its template was then changed"},
		"the template is dropped": {"off", "", "DROP DATABASE shop", "its template was then changed"},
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

func TestRewindChecksTheWALThatOnlyTheArchiveHas(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for name, c := range map[string]struct{ inShop, want string }{
		"the template stays":    {"", "pg_rewind to"},
		"the template changes":  {"INSERT INTO items VALUES (2)", "its template was then changed"},
		"the archive has a gap": {"", "either there or with restore_command"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u, old, leader, fileCopy := newShop(t, map[string]string{
				"wal_keep_size": "0", "autovacuum": "off", "archive_mode": "on", "archive_command": "cp %p ../../archived-%f", "restore_command": "cp ../../archived-%f %p",
			})
			u.promote(leader)
			u.insert(old, "lost")
			query(t, leader, "SELECT pg_switch_wal()")
			query(t, leader, fileCopy)
			segment := query(t, leader, "SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
			if c.inShop != "" {
				queryIn(t, u, leader, "shop", c.inShop)
			}
			eventually(t, "the leader removes that WAL", func() bool {
				query(t, leader, "SELECT pg_logical_emit_message(false, '', 'x'), pg_switch_wal()")
				query(t, leader, "CHECKPOINT")
				return query(t, leader, "SELECT count(*) FROM pg_ls_waldir() WHERE name = '"+segment+"'") == "0"
			})
			if name == "the archive has a gap" {
				must(t, os.Remove(filepath.Join(leader.DataDir(), "../../archived-"+segment)))
			}
			u.rejoin(u.newRejoin(old, leader), old, leader, c.want)
			if got := queryIn(t, u, old, "snapshot", "SELECT count(*) FROM items"); got != "1" {
				t.Errorf("the copy has %s rows", got)
			}
		})
	}
}

func TestBaseBackupDuringWhichADatabaseMovesIsDiscarded(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u, n, leader, _ := newShop(t, nil)
	u.promote(leader)
	location := leader.DataDir() + "-space"
	must(t, leader.Command("mkdir", location).Run())
	query(t, leader, "CREATE TABLESPACE space LOCATION '"+location+"'")
	r := u.newRejoin(n, leader)
	r.TablespaceMapping = []string{location + "=" + n.DataDir() + "-space"}
	r.Command = func(program string, args ...string) *exec.Cmd {
		if filepath.Base(program) != "pg_basebackup" || len(args) < 2 {
			return n.Command(program, args...)
		}
		// The move's WAL is added afterwards. The command would wait for the WAL sender of a backup that is held up.
		const script = `psql=$1 url=$2 from=$3 to=$4; shift 4
"$@" && "$psql" -Xqc 'ALTER DATABASE shop SET TABLESPACE space' "$url" && { cp "$from"/pg_wal/0* "$to"/pg_wal || true; }`
		own := []string{"-c", script, "sh", u.cluster.Program("psql"), leader.URL("postgres"), leader.DataDir(), n.DataDir() + copyDirSuffix, program}
		return n.Command("sh", append(own, args...)...)
	}
	if err := r.Clone(soon(t), CloneOptions{Replace: true, NoStart: true}); err == nil || !strings.Contains(err.Error(), "was moved to another tablespace") {
		t.Errorf("got %v", err)
	}
	if left, _ := os.ReadDir(n.DataDir() + "-space"); len(left) > 0 {
		t.Errorf("the tablespace still has %v", left)
	}
}

func TestCrashRecoveryDoesNotCopyADatabaseAgain(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u, leader, n, fileCopy := newShop(t, map[string]string{"checkpoint_timeout": "1h"})
	query(t, leader, fileCopy)
	queryIn(t, u, leader, "shop", "INSERT INTO items VALUES (2)")
	u.insert(leader, "after the copy")
	u.awaitRows(n, leader)
	must(t, n.Stop(pgcluster.Immediate))
	if err := u.newRejoin(n, leader).CheckCrashRecovery(soon(t)); !errors.Is(err, ErrWouldDamage) {
		t.Errorf("before a start: %v", err)
	}
	u.rejoin(u.newRejoin(n, leader), n, leader, "since the crashed server's last checkpoint")
}

func TestCopyThatIsDroppedAgainNeedsNoBaseBackup(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u, old, leader, fileCopy := newShop(t, nil)
	u.promote(leader)
	u.insert(old, "lost")
	for _, sql := range []string{fileCopy, "DROP DATABASE shop", "DROP DATABASE snapshot"} {
		query(t, leader, sql)
	}
	u.rejoin(u.newRejoin(old, leader), old, leader, "pg_rewind to")
}

func TestCopyThatACrashedServerHasNotReplayedNeedsNoBaseBackup(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u, leader, n, fileCopy := newShop(t, map[string]string{"checkpoint_timeout": "1h"})
	query(t, n, "SELECT pg_wal_replay_pause()")
	eventually(t, "replay pauses", func() bool { return query(t, n, "SELECT pg_get_wal_replay_pause_state()") == "paused" })
	query(t, leader, fileCopy)
	queryIn(t, u, leader, "shop", "INSERT INTO items VALUES (2)")
	u.awaitReceipt(n, leader)
	must(t, n.Stop(pgcluster.Immediate))
	must(t, u.newRejoin(n, leader).CheckCrashRecovery(soon(t)))
	u.rejoin(u.newRejoin(n, leader), n, leader, "no rewind required")
}

func TestCrashAfterATablespaceIsReplaced(t *testing.T) {
	t.Parallel()
	for _, repeatsCreation := range []bool{false, true} {
		u := newUnattended(t, 1, map[string]string{"allow_in_place_tablespaces": "on", "checkpoint_timeout": "1h"})
		leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
		query(t, leader, "CREATE TABLESPACE old LOCATION ''")
		if !repeatsCreation {
			query(t, leader, "CHECKPOINT")
			u.insert(leader, "after the checkpoint")
			u.awaitRows(n, leader)
			query(t, n, "CHECKPOINT")
		}
		query(t, leader, "DROP TABLESPACE old")
		query(t, leader, "CREATE TABLESPACE new LOCATION ''")
		u.insert(leader, "after the tablespace")
		u.awaitRows(n, leader)
		must(t, n.Stop(pgcluster.Immediate))
		if err := u.newRejoin(n, leader).CheckCrashRecovery(soon(t)); errors.Is(err, ErrWouldDamage) != repeatsCreation {
			t.Errorf("repeatsCreation=%t: %v", repeatsCreation, err)
		}
	}
}

func TestDropThatIsNotReplayedDoesNotHideACopy(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u, leader, n, fileCopy := newShop(t, map[string]string{"checkpoint_timeout": "1h"})
	query(t, leader, fileCopy)
	queryIn(t, u, leader, "shop", "INSERT INTO items VALUES (2)")
	u.insert(leader, "after the copy")
	u.awaitRows(n, leader)
	query(t, n, "SELECT pg_wal_replay_pause()")
	eventually(t, "replay pauses", func() bool { return query(t, n, "SELECT pg_get_wal_replay_pause_state()") == "paused" })
	query(t, leader, "DROP DATABASE snapshot")
	u.awaitReceipt(n, leader)
	must(t, n.Stop(pgcluster.Immediate))
	if err := u.newRejoin(n, leader).CheckCrashRecovery(soon(t)); !errors.Is(err, ErrWouldDamage) {
		t.Errorf("got %v", err)
	}
}

// From PostgreSQL 16 on, pg_rewind accepts a leader that has had no checkpoint since its promotion.
func TestRewindDoesNotRepeatACopyThatBothServersMade(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u, old, leader, fileCopy := newShop(t, map[string]string{"checkpoint_timeout": "1h"})
	query(t, leader, "CHECKPOINT") // or else replay would build the template again
	query(t, old, fileCopy)
	queryIn(t, u, old, "shop", "INSERT INTO items VALUES (2)")
	query(t, old, "CHECKPOINT")
	query(t, old, "CREATE TABLE dirty AS SELECT generate_series(1, 200000)") // so that the first checkpoint is slow
	u.insert(old, "after the copy")
	u.awaitRows(leader, old)
	query(t, leader, "SELECT pg_promote()")
	u.insert(old, "lost")
	u.rejoin(u.newRejoin(old, leader), old, leader, "pg_rewind to")
	if got := queryIn(t, u, old, "snapshot", "SELECT count(*) FROM items"); got != "1" {
		t.Errorf("the copy has %s rows", got)
	}
}

func TestRejoinUndoesChangesBetweenTwoLostMoves(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u, old, leader, _ := newShop(t, map[string]string{"allow_in_place_tablespaces": "on", "autovacuum": "off"})
	query(t, old, "CREATE TABLESPACE space LOCATION ''")
	u.insert(old, "after the tablespace")
	u.awaitRows(leader, old)
	u.promote(leader)
	query(t, old, "ALTER DATABASE shop SET TABLESPACE space")
	queryIn(t, u, old, "shop", "UPDATE items SET n = 2")
	query(t, old, "ALTER DATABASE shop SET TABLESPACE pg_default")
	u.rejoin(u.newRejoin(old, leader), old, leader, "in the server's diverged WAL")
	if got := queryIn(t, u, old, "shop", "TABLE items"); got != "1" {
		t.Errorf("got %s", got)
	}
}
