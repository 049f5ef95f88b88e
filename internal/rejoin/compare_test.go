package rejoin

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// With a restore_command, a server can follow a leader that has removed the WAL to compare. A copy of the former
// leader has changes of its own, wherever its WAL ends.
func TestUncomparedCopyOfALeaderIsReplaced(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for name, c := range map[string]struct{ switches, restarts int }{"the original": {0, 1}, "a shorter copy": {1, 0}, "an equal copy": {0, 0}, "a longer copy": {0, 1}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := newUnattended(t, 1, map[string]string{
				"wal_keep_size": "0", "archive_mode": "on", "restore_command": "cp ../../archived-%f %p",
				"archive_command": "test ! -f ../../archived-%f && cp %p ../../archived-%f",
			})
			old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
			restore := u.backUp(old)
			for range c.switches {
				u.insert(old, "later")
				query(t, old, "SELECT pg_switch_wal()")
			}
			u.insert(old, "last")
			u.awaitRows(next, old)
			must(t, old.Stop(pgcluster.Fast))
			u.promote(next)
			for range 3 {
				u.insert(next, "new")
				segment := query(t, next, "SELECT pg_walfile_name(pg_switch_wal())")
				eventually(t, "the segment is archived", func() bool { return (&localServer{data: next.DataDir()}).hasArchiveStatus(segment, ".done") })
				query(t, next, "CHECKPOINT")
			}
			want := "pg_rewind"
			if must(t, old.Start(soon(t))); name != "the original" {
				want = "neither the leader nor the archive"
				restore()
				u.insert(old, "alone")
				u.insert(old, "again") // within one second, equally long WAL would end in the same checkpoint record
			}
			for range c.restarts {
				must(t, errors.Join(old.Stop(pgcluster.Fast), old.Start(soon(t))))
			}
			u.rejoin(u.newRejoin(old, next), old, next, want)
			if kept := listReadyFiles((&localServer{data: old.DataDir()}).unarchivedDir()); len(kept) > 0 {
				t.Errorf("these files would replace the archive's: %v", kept)
			}
		})
	}
}

// The copy's last record before the branch point equals the leader's, or that point lies in its padding.
func TestCopyThatSwitchesSegmentsIsReplaced(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for _, inPadding := range []bool{false, true} {
		u := newUnattended(t, 1, map[string]string{"wal_keep_size": "1GB", "restore_command": "false", "archive_mode": "on", "archive_command": "true"})
		old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
		restore := u.backUp(old)
		write := func(notes ...string) {
			for _, note := range notes {
				u.insert(old, note)
				query(t, old, "SELECT pg_switch_wal()")
			}
		}
		if write("real 1", "real 2"); inPadding {
			query(t, old, "INSERT INTO orders SELECT 'real' FROM generate_series(1, 1000)")
		}
		end := query(t, old, "SELECT pg_current_wal_flush_lsn()")
		eventually(t, "the follower has all WAL", func() bool { return tryQuery(next, "SELECT pg_last_wal_replay_lsn() >= '"+end+"'") == "t" })
		u.promote(next)
		restore()
		write("copy 1", "copy 2", "copy 3", "copy 4")

		r := u.newRejoin(old, next)
		r.MayDiscard = func(c DivergedCommit) bool { return c.Branch >= mustValue(lsn.Parse(end)) }
		if err := r.Run(soon(t)); !errors.Is(err, ErrRefused) {
			t.Errorf("in padding: %v: got %v, and the log:\n%s", inPadding, err, &u.log)
		}
	}
}

func TestCopyDoesNotStartUntilItIsReplaced(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for _, reason := range []string{"cannot rewind", "each started a timeline"} {
		u := newUnattended(t, 1, map[string]string{"wal_keep_size": "1GB", "archive_mode": "on", "archive_command": "false"})
		old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
		restore := u.backUp(old)
		if reason != "cannot rewind" {
			must(t, errors.Join(old.WriteFile("standby.signal", nil), os.Rename(old.DataDir()+"/standby.signal", old.DataDir()+".copy/standby.signal")))
		}
		u.insert(old, "the copy lacks this")
		u.awaitRows(next, old)
		u.promote(next)
		if restore(); reason != "cannot rewind" {
			u.promote(old)
		}

		r, gone := u.newRejoin(old, next), errors.New("the base backup has failed")
		r.MayGoOn = func() error { return gone }
		for range 2 {
			if err := r.Run(soon(t)); !errors.Is(err, gone) {
				t.Fatal(reason, err)
			}
		}
		checkCannotStart(t, r.Bin, old, otherWALGuard)

		u.rejoin(u.newRejoin(old, next), old, next, reason)
		kept := mustValue(filepath.Glob(old.DataDir() + ".*" + oldDataDirMark))
		if _, err := os.Stat(filepath.Join(kept[0], otherWALGuard)); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s: the old directory cannot start: %v", reason, err)
		}
		if ready := listReadyFiles(filepath.Join(kept[0], "pg_wal")); len(ready) > 0 {
			t.Errorf("%s: the old directory would archive %v", reason, ready)
		}
	}
}

func TestRunningServerGetsNoGuard(t *testing.T) {
	t.Parallel()
	n := newUnattended(t, 1, nil).cluster.Nodes()[1]
	h := &localServer{Rejoin: &Rejoin{NoSync: true}, data: n.DataDir()}
	err := h.writeOtherWALGuard()
	if _, gone := os.Stat(h.path(otherWALGuard)); !errors.Is(err, errStarted) || gone == nil {
		t.Errorf("got %v, and for the file %v", err, gone)
	}
}

func TestUncomparedPrimaryIsGuardedUnlessItHasLed(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{"wal_keep_size": "0"})
	old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	must(t, old.Stop(pgcluster.Fast))
	u.promote(next)
	for range 3 {
		u.insert(next, "new")
		query(t, next, "SELECT pg_switch_wal()")
		query(t, next, "CHECKPOINT")
	}
	r, gone := u.newRejoin(old, next), errors.New("the base backup has failed")
	r.MayGoOn = func() error { return gone }
	must(t, old.WriteFile("standby.signal", []byte(`{"led":1}`)))
	for _, r.LedTimeline = range []uint32{1, 0} {
		if err := r.Run(soon(t)); !errors.Is(err, gone) {
			t.Fatal(err)
		}
		if _, err := os.Stat(filepath.Join(old.DataDir(), otherWALGuard)); (err == nil) != (r.LedTimeline == 0) {
			t.Errorf("after leading timeline %d: %v", r.LedTimeline, err)
		}
	}
}

func TestFailedRewindKeepsTheGuardAndTheMarksOfAPromotedServer(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{"wal_keep_size": "1GB", "archive_mode": "on", "archive_command": "false"})
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	u.insert(leader, "shared")
	u.awaitRows(n, leader)
	u.promote(n)
	u.insert(n, "alone")
	own := query(t, n, "SELECT pg_walfile_name(pg_switch_wal())")
	u.insert(n, "again")
	must(t, n.Stop(pgcluster.Immediate))

	r := u.newRejoin(n, leader)
	r.Command = func(path string, args ...string) *exec.Cmd {
		if filepath.Base(path) == "pg_rewind" {
			return exec.Command("sh", "-c", "echo 'pg_rewind: error: could not connect' >&2; exit 1")
		}
		return n.Command(path, args...)
	}
	if err := r.Run(soon(t)); err == nil || !strings.Contains(err.Error(), "could not connect") {
		t.Fatal(err)
	}
	checkCannotStart(t, r.Bin, n, otherWALGuard)
	walDir := filepath.Join(n.DataDir(), "pg_wal")
	if ready := listReadyFiles(walDir); !slices.Contains(ready, own) || !slices.Contains(ready, historyFileName(2)) {
		t.Errorf("as the leader, it would archive only %v", ready)
	}

	u.rejoin(u.newRejoin(n, leader), n, leader, "pg_rewind")
	if ready := listReadyFiles(walDir); len(ready) > 0 {
		t.Errorf("it would archive %v", ready)
	}
}

// Only the newest timeline of a server that cannot be compared may be a copy's own.
func TestUncomparedFollowerKeepsOnlyTheBacklogOfEarlierTimelines(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{"wal_keep_size": "1GB", "archive_mode": "on", "archive_command": "false"})
	old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	backlog := query(t, old, "SELECT pg_walfile_name(pg_switch_wal())")
	must(t, old.Stop(pgcluster.Fast))
	u.promote(next)
	u.rejoin(u.newRejoin(old, next), old, next, "no rewind")
	doubtful := query(t, next, "SELECT pg_walfile_name(pg_switch_wal())")
	u.insert(next, "later")
	u.awaitRows(old, next)
	h := &localServer{data: old.DataDir()}
	must(t, errors.Join(old.Stop(pgcluster.Immediate), os.RemoveAll(old.DataDir()+".unarchived")))
	for _, name := range []string{backlog, doubtful} {
		must(t, os.Rename(h.path("pg_wal/archive_status/"+name+".done"), h.path("pg_wal/archive_status/"+name+".ready")))
	}
	removed := query(t, next, "SELECT pg_walfile_name(pg_switch_wal())")
	query(t, next, "CHECKPOINT")
	must(t, os.Remove(filepath.Join(next.DataDir(), "pg_wal", removed)))

	must(t, u.newRejoin(old, next).Run(soon(t)))
	if kept := listReadyFiles(h.unarchivedDir()); !slices.Equal(kept, []string{backlog}) {
		t.Errorf("kept %v, want %s", kept, backlog)
	}
}

func TestShortFileInTheArchiveShowsNothing(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	u.awaitRows(n, leader)
	for size, want := range map[string]bool{"16M": true, "8K": false} {
		must(t, n.Set(soon(t), "restore_command", "head -c "+size+" pg_wal/%f > %p"))
		r := u.newRejoin(n, leader)
		r.setDefaults()
		must(t, r.withJob(soon(t), func(j *job, ctx context.Context) error {
			control, err := j.readControlData(ctx)
			must(t, err)
			wal, closeWAL := j.openLocalWAL(j.leader.history)
			defer closeWAL()
			record, err := wal.readToEnd(ctx, control.checkpoint, func(walRecord) {})
			if found, same := j.compareWithArchive(ctx, record); found != want || same != want {
				t.Errorf("%s: found %v, the same %v", size, found, same)
			}
			return err
		}))
	}
}
