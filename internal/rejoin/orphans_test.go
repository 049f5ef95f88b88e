package rejoin

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// The former leader has created a file, but has not flushed the WAL that reserves its number. In the control,
// an earlier record has reserved it, so the new leader will not use it.
func TestRejoinRemovesAFileThatNoWALMentions(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for offset, rewound := range map[int]bool{0: true, -1: false} {
		u := newUnattended(t, 1, nil)
		old, leader := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
		t.Cleanup(mustValue(old.Hush(soon(t)))) // a record after the promotion would need a rewind
		query(t, old, "CREATE TABLE reserves ()")
		u.insert(old, "shared")
		u.awaitRows(leader, old)
		must(t, old.Kill())
		u.promote(leader)
		query(t, leader, "CREATE TABLE next ()")
		file := query(t, leader, fmt.Sprintf("SELECT rtrim(pg_relation_filepath('next'), '0123456789') || pg_relation_filenode('next')::int + %d || '_init'", offset))
		must(t, old.WriteFile(file, nil))
		u.rejoin(u.newRejoin(old, leader), old, leader, "rewound the server")
		if _, err := os.Stat(filepath.Join(old.DataDir(), file)); (err != nil) != rewound {
			t.Errorf("%s: %v, want a rewind: %v", file, err, rewound)
		}
	}
}

// pg_rewind keeps the blocks that the former leader's WAL does not mention, if the leader has a file of that name.
func TestRewindReplacesAFileWhoseNumberTheLeaderHasReused(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for _, variation := range []string{"crashed", "later checkpoint", "archived branch point", "started as a follower"} {
		t.Run(variation, func(t *testing.T) {
			u := newUnattended(t, 1, nil)
			old, leader := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
			archive := filepath.Join(old.DataDir(), "../archive")
			must(t, old.Set(soon(t), "restore_command", "cp "+archive+"/%f %p"))
			u.awaitRows(leader, old)
			u.promote(leader)
			u.insert(old, "lost")
			segment := "pg_wal/" + query(t, old, "SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
			if variation == "later checkpoint" || variation == "archived branch point" {
				query(t, old, "SELECT count(lo_create(0)), pg_switch_wal() FROM generate_series(1, 9000)") // reserves more OIDs
				query(t, old, "CHECKPOINT")
			}
			must(t, old.Kill())
			switch variation {
			case "archived branch point":
				must(t, errors.Join(os.Mkdir(archive, 0o755), os.Rename(filepath.Join(old.DataDir(), segment), filepath.Join(archive, filepath.Base(segment)))))
			case "started as a follower":
				must(t, errors.Join(old.WriteFile("standby.signal", nil), old.Start(soon(t)), old.Stop(pgcluster.Fast)))
			}
			query(t, leader, "CREATE TABLE next ()")
			file := query(t, leader, "SELECT pg_relation_filepath('next')")
			must(t, leader.WriteFile(file, make([]byte, 8192))) // concurrent inserts leave empty blocks
			u.checkRewindReplaces(t, file, old, leader)
		})
	}
}

// The copy's files have old numbers, and no record mentions their blocks. A follower that has only received the
// command makes the copy in the rejoin's crash recovery.
func TestRewindReplacesALostCopyWhoseOIDTheLeaderHasReused(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for _, isFollower := range []bool{false, true} {
		u := newUnattended(t, 2, map[string]string{"autovacuum": "off"})
		old, leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
		if mustValue(readMajorVersion(old.DataDir())) < 15 {
			t.Skip("PostgreSQL 14 replays each CREATE DATABASE by replacing the whole directory")
		}
		query(t, old, "CREATE DATABASE shop")
		queryIn(t, u, old, "shop", "CREATE TABLE items AS SELECT 1 AS n")
		must(t, errors.Join(old.Stop(pgcluster.Fast), old.Start(soon(t)))) // gives up the reserved OIDs
		u.insert(old, "after the restart")
		u.awaitRows(leader, old)
		u.awaitRows(n, old)
		must(t, n.PauseReplay(soon(t)))
		u.promote(leader)
		query(t, old, copyShopByFiles(old))
		u.awaitReceipt(n, old)
		file := queryIn(t, u, old, "snapshot", "SELECT pg_relation_filepath('items')")
		must(t, old.Kill())
		query(t, leader, "CREATE DATABASE other TEMPLATE template0")
		empty := make([]byte, 8192) // concurrent inserts leave empty blocks
		must(t, leader.WriteFile(file, empty))
		if !isFollower {
			n = old
		}
		u.rejoin(u.newRejoin(n, leader), n, leader, `how="pg_rewind`)
		if !bytes.Equal(mustValue(os.ReadFile(filepath.Join(n.DataDir(), file))), empty) {
			t.Errorf("%s has kept the block of the lost copy", n.Name())
		}
	}
}

// checkRewindReplaces gives the former leader a block in the file. It must survive a failed rewind, but not a successful one.
func (u *unattended) checkRewindReplaces(t *testing.T, file string, old, leader *pgcluster.Node) {
	t.Helper()
	block, path := bytes.Repeat([]byte{1}, 8192), filepath.Join(old.DataDir(), file)
	must(t, old.WriteFile(file, block))
	hasBlock := func() bool { return bytes.Equal(mustValue(os.ReadFile(path)), block) }
	if err := u.newRejoin(old, old).Run(soon(t)); !errors.As(err, new(NotBegunError)) {
		t.Errorf("without a leader: %v", err)
	}
	r, script := u.newRejoin(old, leader), `echo 'pg_rewind: error: could not connect' >&2; exit 1`
	r.Command = func(program string, args ...string) *exec.Cmd {
		if filepath.Base(program) != "pg_rewind" {
			return old.Command(program, args...)
		}
		return old.Command("/bin/sh", append([]string{"-c", script, path + hiddenSuffix, program}, args...)...)
	}
	if err := r.Run(soon(t)); err == nil || errors.As(err, new(NotBegunError)) || !strings.Contains(err.Error(), "is unchanged") || !hasBlock() {
		t.Fatalf("a rewind that has changed nothing must keep the block: %v", err)
	}
	// A large rewind reports progress long before it removes files, and needs their space meanwhile.
	script = `echo '0/1 kB (0%) copied' >&2; while [ -s "$0" ]; do sleep 0.01; done; exec "$@"`
	u.rejoin(r, old, leader, `how="pg_rewind`)
	if left, _ := filepath.Glob(old.DataDir() + "/base/*/*" + hiddenSuffix); hasBlock() || len(left) > 0 {
		t.Errorf("the former leader has kept its block, or the files %q", left)
	}
}

func TestWALGivesTheSameNextOIDAsTheControlFile(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 1, nil)
	n := u.cluster.Nodes()[0]
	query(t, n, "CREATE TABLE reserves ()")
	must(t, n.Stop(pgcluster.Fast))
	h := mustValue(u.newRejoin(n, u.cluster.Nodes()[1]).findDataDir())
	control := mustValue(h.readControlData(soon(t)))
	wal, closeWAL := (&job{localServer: h, walFormat: control.walFormat}).openLocalWAL(mustValue(parseHistory(1, "")))
	defer closeWAL()
	if got, ok := mustValue(wal.readRecord(control.checkpoint)).nextOID(h.major); !ok || got != control.nextOID {
		t.Errorf("the shutdown checkpoint has %d (%v), want %d", got, ok, control.nextOID)
	}
}

// A checkpoint records the next OID as of its redo point, so the reservation can precede its record.
func TestFileCreatedDuringACheckpointIsNoOrphan(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 1, nil)
	n := u.cluster.Nodes()[0]
	must(t, errors.Join(n.Stop(pgcluster.Fast), n.Start(soon(t)))) // gives up the reserved OIDs
	h := mustValue(u.newRejoin(n, u.cluster.Nodes()[1]).findDataDir())
	before := mustValue(h.readControlData(soon(t)))
	query(t, n, "CREATE TABLE valid ()")
	query(t, n, "CHECKPOINT")
	control := mustValue(h.readControlData(soon(t)))
	wal, closeWAL := (&job{localServer: h, walFormat: control.walFormat}).openLocalWAL(mustValue(parseHistory(1, "")))
	defer closeWAL()
	control.nextOID = before.nextOID
	for _, major := range []int{h.major, h.major + 1} { // only the first belongs to this cluster
		dir := h.path(fmt.Sprintf("pg_tblspc/1/PG_%d_1/5", major))
		must(t, errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, fmt.Sprint(before.nextOID+8192)), nil, 0o600)))
	}
	for redo, want := range map[lsn.LSN]int{before.redo: 1, control.redo: 2} {
		control.redo = redo
		if got := h.listOrphanedFiles(mustValue(h.findNextOID(soon(t), wal, control, noEnd))); len(got) != want {
			t.Errorf("from %v: %v, want %d files", redo, got, want)
		}
	}
}

func TestLostTablespaceWithTheLeadersOID(t *testing.T) {
	spaces := []tablespace{{location: "/new", localDir: "/lost", link: "pg_tblspc/16400"}, {location: "/same", localDir: "/same", link: "pg_tblspc/16401"}}
	for next, want := range map[uint32]bool{16400: true, 16401: false, 0: false} {
		if err := checkOrphanedTablespaces(spaces, next); needsBackup(err) != want {
			t.Errorf("with the next OID %d: %v", next, err)
		}
	}
}
