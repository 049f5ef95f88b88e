package rejoin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// A follower whose slot was invalidated, and whose WAL the leader has removed, gets a base backup.
// It keeps its tablespace location, its separate WAL directory and its recovery_min_apply_delay.
func TestRejoinCopies(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{Settings: map[string]string{"wal_keep_size": "0", "max_slot_wal_keep_size": "16MB", "wal_recycle": "off"}})
	theirs, ours, log := filepath.Join(s.leader.DataDir(), "../space"), s.path("../space"), s.path("../wal")
	for _, dir := range []string{theirs, ours, log} {
		s.chown(os.Mkdir(dir, 0o700), mustValue(filepath.Rel(s.node.DataDir(), dir)))
	}
	// Both servers are on one host, so the follower needs a mapping to get the new tablespace.
	query(t, s.leader, "SELECT pg_create_physical_replication_slot('own', true)")
	query(t, s.leader, "CREATE TABLESPACE space LOCATION '"+theirs+"'")
	query(t, s.leader, "CREATE TABLE spacious TABLESPACE space AS SELECT generate_series(1, 1000) AS k")
	must(t, os.RemoveAll(s.path("pg_wal")))
	must(t, os.Symlink("../wal", s.path("pg_wal")))
	s.loseSlot()
	s.appendLines("postgresql.auto.conf", "recovery_min_apply_delay = '1ms'")
	r := s.newRejoin()
	r.TablespaceMapping = []string{theirs + "=" + ours}
	must(t, r.RecordFinishedTimeline(1)) // as if the leader had been restored since
	must(t, s.node.WriteFile(ArchiveRecordFile, []byte("{}")))
	must(t, r.Follow(soon(t), ""))
	s.checkFollows()
	if finished, _ := r.FinishedTimelines(); len(finished) > 0 || len(ReadOwnFile(r.Data, ArchiveRecordFile)) > 0 {
		t.Errorf("the old directory's archive records remain: timelines %v", finished)
	}
	// No rewind checked the old data directory for unique data, so it is kept.
	kept, _ := filepath.Glob(s.path("../data.*"))
	if len(kept) != 1 {
		t.Fatalf("kept: %q", kept)
	}
	for _, name := range []string{"postgresql.conf", "pg_hba.conf"} {
		if old, err := os.Stat(filepath.Join(kept[0], name)); err != nil || os.SameFile(old, mustValue(os.Stat(s.path(name)))) {
			t.Errorf("the old data directory has no %s of its own: %v", name, err)
		}
	}
	must(t, os.RemoveAll(kept[0]))

	location := func() string {
		t.Helper()
		links, err := filepath.Glob(s.path("pg_tblspc/*"))
		if err != nil || len(links) != 1 {
			t.Fatal(links, err)
		}
		return mustValue(os.Readlink(links[0]))
	}
	if got := location(); got != ours {
		t.Errorf("the tablespace is in %s", got)
	}
	for old, keep := range []int{-1, 1, 1} {
		must(t, s.stop("fast"))
		s.loseSlot()
		r := s.newRejoin()
		r.Keep = keep
		must(t, r.Follow(soon(t), ""))
		s.checkFollows()
		if got := location(); filepath.Dir(got) != ours || query(t, s.node, "SELECT count(*) FROM spacious") != "1000" {
			t.Errorf("the tablespace is in %s", got)
		}
		if got := mustValue(os.Readlink(s.path("pg_wal"))); filepath.Dir(got) != log {
			t.Errorf("the WAL is in %s", got)
		}
		if got := query(t, s.node, "SHOW recovery_min_apply_delay"); got != "1ms" {
			t.Errorf("recovery_min_apply_delay is %s", got)
		}
		// The leader had no WAL to compare, so only --keep 0 removes the old data directory, and none displaces another.
		for pattern, want := range map[string]int{"../data.*": old, "../space/*": old + 1, "../wal/*": old + 1} {
			if got, _ := filepath.Glob(s.path(pattern)); len(got) != want {
				t.Errorf("%s: %q", pattern, got)
			}
		}
	}
	if !strings.Contains(s.log.String(), "recreating the replication slot") {
		t.Errorf("the slot was not seen to be lost:\n%s", &s.log)
	}
}

func TestCopyLeavesOtherDirectoriesAlone(t *testing.T) {
	s := newTestServer(t, pgcluster.Options{})
	others := []string{"../data.rejoin", "../empty.rejoin", "../data.new", "../data.old", "../data.tmp", "../data.copy"}
	for _, dir := range others {
		s.chown(os.Mkdir(s.path(dir), 0o700), dir)
		must(t, s.node.WriteFile(dir+"/PG_VERSION", nil))
	}
	empty := s.newRejoin()
	empty.Data = s.path("../empty")
	for _, err := range []error{s.newRejoin().CheckHost(soon(t)), s.newRejoin().Run(soon(t)), empty.Clone(soon(t), CloneOptions{Name: "new"})} {
		if err == nil || !strings.Contains(err.Error(), "has other files") {
			t.Errorf("with someone else's work directory: %v", err)
		}
	}
	must(t, os.Rename(s.path("../data.rejoin"), s.path("../data.mine")))
	others[0] = "../data.mine"
	must(t, s.newRejoin().Clone(soon(t), CloneOptions{Replace: true}))
	s.checkFollows()
	for _, dir := range others {
		if _, err := os.Stat(s.path(dir + "/PG_VERSION")); err != nil {
			t.Error(err)
		}
	}
}

func TestCopyKeepsATablespaceInsideTheDataDir(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{})
	theirs := filepath.Join(s.leader.DataDir(), "../space")
	s.chown(os.Mkdir(theirs, 0o700), mustValue(filepath.Rel(s.node.DataDir(), theirs)))
	query(t, s.leader, "CREATE TABLESPACE space LOCATION '"+theirs+"'")
	query(t, s.leader, "CREATE TABLE spacious TABLESPACE space AS SELECT generate_series(1, 1000) AS k")
	r := s.newRejoin()
	refuses := func(dir string, run func() error) {
		t.Helper()
		r.TablespaceMapping = []string{theirs + "=" + dir}
		if err := run(); err == nil || !strings.Contains(err.Error(), "is inside the data directory") {
			t.Fatalf("%s: %v", dir, err)
		}
	}
	refuses(s.path("base/space"), func() error { return r.Run(soon(t)) })
	r.Data = s.path("../empty")
	s.chown(os.Mkdir(r.Data, 0o700), "../empty")
	refuses(r.Data+"/space", func() error { return r.Clone(soon(t), CloneOptions{Name: "new"}) })
	r = s.newRejoin()
	r.TablespaceMapping = []string{theirs + "=" + s.path("space")}
	must(t, r.Follow(soon(t), ""))
	s.checkFollows()
	if got := query(t, s.node, "SELECT count(*) FROM spacious"); got != "1000" {
		t.Errorf("the table has %s rows", got)
	}
}

func TestServerWithoutChecksumsIsNotRewoundToALeaderWithThem(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{Settings: map[string]string{"wal_log_hints": "on"}})
	must(t, s.run("pg_checksums", "--disable", "--no-sync", s.node.DataDir()))
	query(t, s.leader, "SELECT pg_create_physical_replication_slot('own', true)")
	query(t, s.leader, "CREATE TABLE shared AS SELECT 1 AS k")
	s.start()
	want := query(t, s.leader, "SELECT pg_current_wal_lsn()::text")
	eventually(t, "the table is replayed", func() bool {
		return query(t, s.node, "SELECT (pg_last_wal_replay_lsn() >= '"+want+"')::text") == "true"
	})
	s.diverge()
	must(t, s.newRejoin().Follow(soon(t), ""))
	if got := query(t, s.node, "SELECT count(*) FROM shared"); got != "1" || !strings.Contains(s.log.String(), "lack the leader's data checksums") {
		t.Errorf("the table has %s rows:\n%s", got, &s.log)
	}
}

// loseSlot advances the leader's WAL until the stopped server's slot is invalidated.
func (s *testServer) loseSlot() {
	s.t.Helper()
	for range 4 {
		query(s.t, s.leader, "SELECT pg_logical_emit_message(false, '', repeat('x', 100)), pg_switch_wal()")
	}
	query(s.t, s.leader, "CHECKPOINT")
	if got := query(s.t, s.leader, "SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'own'"); got != "lost" {
		s.t.Fatalf("the slot is %s", got)
	}
}

// Only the latest old data directory that may hold lost commits is kept, and a server can be
// started from it.
func TestRejoinKeepsOneOldDataDir(t *testing.T) {
	s := newTestServer(t, pgcluster.Options{})
	s.start()
	earlier := s.path("../data.20260102T030405")
	must(t, os.Mkdir(earlier, 0o700))
	for range 2 {
		s.diverge()
		must(t, s.stop("fast"))
		must(t, os.Rename(s.path("pg_wal"), s.path("../wal")))
		s.chown(os.Mkdir(s.path("pg_wal"), 0o700), "pg_wal")
		must(t, s.newRejoin().Follow(soon(t), ""))
		s.checkFollows()
		if _, err := os.Stat(earlier); err != nil {
			t.Errorf("the directory kept by an earlier release is gone: %v", err)
		}
		kept, _ := filepath.Glob(s.path("../data.2*Z"))
		if len(kept) != 1 {
			t.Fatalf("kept: %q", kept)
		}
		must(t, os.Remove(filepath.Join(kept[0], "pg_wal")))
		must(t, os.Rename(s.path("../wal"), filepath.Join(kept[0], "pg_wal")))
		must(t, s.stop("fast"))
		must(t, s.run("pg_ctl", "start", "-w", "-D", kept[0], "-l", s.path("../kept.log")))
		if got := query(t, s.node, "SELECT count(*) FROM alone"); got != "1000" {
			t.Errorf("the old data directory has %s of the lost rows", got)
		}
		must(t, s.run("pg_ctl", "stop", "-w", "-D", kept[0]))
		s.start()
	}
}

func mustValue[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func TestSpaceCheckCountsADatabaseWithoutPublicAccess(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	query(t, leader, "REVOKE CONNECT ON DATABASE template0 FROM PUBLIC")
	must(t, u.newRejoin(n, leader).withJob(soon(t), func(j *job, ctx context.Context) error {
		without := mustValue(j.leader.sumDatabaseSizes(ctx))
		query(t, leader, "GRANT pg_monitor TO rewind")
		if with := mustValue(j.leader.sumDatabaseSizes(ctx)); with < without+5<<20 {
			t.Errorf("%d bytes with pg_monitor, and %d without", with, without)
		}
		return nil
	}))
}

func TestSpaceCheckOmitsUnloggedTables(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	must(t, n.Stop(pgcluster.Fast)) // it would share the tablespace
	location := leader.DataDir() + "-space"
	must(t, leader.Command("mkdir", location).Run())
	query(t, leader, "CREATE TABLESPACE space LOCATION '"+location+"'")
	query(t, leader, "GRANT pg_monitor TO rewind")
	r := u.newRejoin(n, leader)
	r.TablespaceMapping = []string{location + "=" + n.DataDir() + "-space"}
	must(t, r.withJob(soon(t), func(j *job, ctx context.Context) error {
		for i, table := range []string{"UNLOGGED TABLE t0 ()", "UNLOGGED TABLE t1 () TABLESPACE space", "TABLE t2 () TABLESPACE space"} {
			query(t, leader, "CREATE "+table)
			file := query(t, leader, fmt.Sprintf("SELECT pg_relation_filepath('t%d')", i)) + ".1"
			must(t, errors.Join(leader.WriteFile(file, nil), os.Truncate(filepath.Join(leader.DataDir(), file), 2*int64(mustValue(findFreeSpace(j.data))))))
			err := j.checkDiskSpace(ctx, j.data, mustValue(j.leader.listTablespaces(ctx, j.localServer, "")))
			if (err == nil) != strings.HasPrefix(table, "UNLOGGED") {
				t.Errorf("with a huge %s: %v", table, err)
			}
		}
		return nil
	}))
}
