package rejoin

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// The former leader has a commit that the new one lacks, a logical slot, WAL that is not archived,
// and recovery targets.
func TestRejoinOfALeaderWithLeftovers(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{
		"wal_level": "logical", "archive_mode": "on", "archive_command": "test -d ../archive && cp $PGDATA/%p $ARCHIVE/%f",
	})
	old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	query(t, old, "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')")
	shared := query(t, old, "SELECT pg_walfile_name(pg_switch_wal())")
	u.insert(old, "also shared")
	u.awaitRows(next, old)
	u.promote(next)
	u.insert(old, "alone")
	diverged := query(t, old, "SELECT pg_walfile_name(pg_switch_wal())")

	for file, line := range map[string]string{"postgresql.conf": "recovery_target_timeline 1", autoConf: "recovery_target_timeline = latest\nrecovery_target = immediate # restored"} {
		text, err := os.ReadFile(filepath.Join(old.DataDir(), file))
		must(t, errors.Join(err, old.WriteFile(file, append(text, line+"\n"...))))
	}

	must(t, next.WriteFile(ArchiveRecordFile, []byte("{}")))

	r := u.newRejoin(old, next)
	r.Env = []string{"ARCHIVE=../archive"}
	var asked []DivergedCommit
	r.MayDiscard = func(c DivergedCommit) bool { asked = append(asked, c); return false }
	if err := r.Run(soon(t)); !errors.Is(err, ErrRefused) || len(asked) != 1 || asked[0].Timeline != 1 || time.Since(asked[0].Time).Abs() > time.Hour {
		t.Fatalf("%v, after asking about %+v", err, asked)
	}
	if complete, err := r.HasWALUpTo(soon(t), 1, asked[0].End); err != nil || !complete {
		t.Fatalf("the refused server lacks its commit: %v", err)
	}
	if complete, _ := r.HasWALUpTo(soon(t), 1, asked[0].End+1<<30+8); complete {
		t.Error("the server claims WAL that it never wrote")
	}

	r.MayDiscard, r.LedTimeline = func(DivergedCommit) bool { return true }, 1
	u.rejoin(r, old, next, "rewound")
	if got := query(t, old, "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical'"); got != "0" {
		t.Errorf("%s logical slots are left", got)
	}
	if ReadOwnFile(old.DataDir(), ArchiveRecordFile) != nil {
		t.Error("the server has a record of the leader's agent")
	}
	if h := (localServer{data: old.DataDir()}); !h.hasArchiveStatus(diverged, ".done") {
		t.Errorf("the server could archive its shortened copy of %s", diverged)
	}
	if err := r.ArchiveKeptWAL(soon(t)); err == nil {
		t.Error("a failing archive_command was not reported")
	}
	if timelines, kept := r.FinishedTimelines(); !slices.Equal(timelines, []uint32{1}) || !kept {
		t.Errorf("finished timelines %v, with kept WAL: %v", timelines, kept)
	}
	archive := filepath.Join(old.DataDir(), "../archive")
	must(t, errors.Join(os.Mkdir(archive, 0o777), os.Chmod(archive, 0o777)))

	// A rewind postpones the archiving, also if it begins while the command is read. The rest of a rejoin does not.
	saved := (&localServer{data: old.DataDir()}).savedFilesDir()
	racing := *r
	racing.Command = func(program string, args ...string) *exec.Cmd {
		if slices.Contains(args, "archive_command") {
			must(t, os.MkdirAll(saved, 0o777))
		}
		return r.Command(program, args...)
	}
	_ = racing.ArchiveKeptWAL(soon(t))
	must(t, r.ArchiveKeptWAL(soon(t)))
	if files, _ := os.ReadDir(archive); len(files) > 0 {
		t.Errorf("archived during a rewind: %v", files)
	}
	must(t, errors.Join(os.Remove(saved), r.withLock(func() error { return r.ArchiveKeptWAL(soon(t)) })))
	for name, want := range map[string]bool{shared: true, diverged: false} {
		if _, err := os.Stat(filepath.Join(archive, name)); (err == nil) != want {
			t.Errorf("%s in the archive: %v, want %v", name, err, want)
		}
	}
}

// The former leader has restarted as a follower and replayed a checkpoint. Its next restartpoint would
// delete the WAL that it has not archived.
func TestUnarchivedWALOfARunningFollowerIsKept(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for name, keep := range map[string]func(*Rejoin, context.Context) error{"rejoin": (*Rejoin).Run, "no restart": (*Rejoin).KeepLedWAL} {
		t.Run(name, func(t *testing.T) { testUnarchivedWALOfARunningFollower(t, keep) })
	}
}

func testUnarchivedWALOfARunningFollower(t *testing.T, keep func(*Rejoin, context.Context) error) {
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{"archive_mode": "on", "archive_command": "false", "wal_keep_size": "0"})
	old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	segment := query(t, old, "SELECT pg_walfile_name(pg_switch_wal())")
	u.insert(old, "later")
	u.awaitRows(next, old)
	must(t, old.Stop(pgcluster.Fast))
	u.promote(next)
	conf, err := os.ReadFile(filepath.Join(old.DataDir(), autoConf))
	conf = append(conf, formatSetting("primary_conninfo", next.URL("postgres"))...)
	must(t, errors.Join(err, old.WriteFile(autoConf, conf), old.WriteFile("standby.signal", nil), old.Start(soon(t))))
	query(t, next, "CHECKPOINT")
	u.insert(next, "after the checkpoint")
	u.awaitRows(old, next)

	must(t, keep(u.newRejoin(old, next), soon(t)))
	kept, left := listKeptFiles(old), listReadyFiles(old.DataDir()+"/pg_wal")
	if !slices.Contains(kept, segment) || len(left) > 0 {
		t.Errorf("kept %v and left %v, want %s kept", kept, left, segment)
	}
}

// The shutdown removes old WAL with its archive status, and the rejoin puts that WAL back.
func TestRestoredWALIsNotArchivedAgain(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{"archive_mode": "on", "archive_command": "true", "wal_keep_size": "0"})
	leader, follower := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	segment := query(t, leader, "SELECT pg_walfile_name(pg_switch_wal())")
	query(t, leader, "CHECKPOINT")
	u.insert(leader, "after the checkpoint")
	u.awaitRows(follower, leader)

	must(t, u.newRejoin(follower, leader).Run(soon(t)))
	h := localServer{data: follower.DataDir()}
	if _, err := os.Stat(h.path("pg_wal/" + segment)); err != nil || !h.hasArchiveStatus(segment, ".done") {
		t.Errorf("%s is missing or unmarked: %v", segment, err)
	}
}

func TestFormerLeaderFinishesOnlyTheTimelineThatItLed(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{"archive_mode": "on", "archive_command": "true"})
	old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	must(t, old.Stop(pgcluster.Fast))
	u.promote(next)
	r := u.newRejoin(old, next)
	r.LedTimeline = 1
	must(t, errors.Join(r.Run(soon(t)), old.WriteFile("standby.signal", []byte(`{"timeline":1}`)), old.Start(soon(t))))
	u.insert(next, "on timeline 2")
	u.awaitRows(old, next)
	must(t, errors.Join(next.Stop(pgcluster.Fast), old.Stop(pgcluster.Fast), next.WriteFile("standby.signal", nil), next.Start(soon(t))))
	u.promote(next)

	r.LeaderTimeline = 2
	if err := r.Run(soon(t)); err == nil || !strings.Contains(err.Error(), "it is on timeline 3") {
		t.Errorf("with another timeline than the recorded one: %v", err)
	}
	r.LeaderTimeline = 3
	must(t, r.Run(soon(t)))
	if got, _ := r.FinishedTimelines(); !slices.Equal(got, []uint32{1}) {
		t.Errorf("finished timelines: %v", got)
	}
}

// backUp copies a server, and returns the function that puts the server back to that copy.
func (u *unattended) backUp(n *pgcluster.Node) (restore func()) {
	t, data := u.t, n.DataDir()
	must(t, errors.Join(n.Stop(pgcluster.Fast), exec.Command("cp", "-a", data, data+".copy").Run(), n.Start(soon(t))))
	return func() {
		must(t, errors.Join(n.Stop(pgcluster.Immediate), os.RemoveAll(data), os.Rename(data+".copy", data), n.Start(soon(t))))
	}
}

// Only its missing slot keeps the running follower from overwriting its WAL with the restored leader's.
func TestRunningFollowerOfARestoredLeaderKeepsItsWAL(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	restore := u.backUp(leader)
	must(t, os.RemoveAll(leader.DataDir()+".copy/pg_replslot/"+n.Name())) // a base backup has no slots
	u.insert(leader, "only on the follower")
	u.awaitRows(n, leader)
	restore()
	query(t, leader, "INSERT INTO orders SELECT 'other' FROM generate_series(1, 200)")

	r := u.newRejoin(n, leader)
	r.MayDiscard = func(DivergedCommit) bool { return false }
	if err := r.Run(soon(t)); !errors.Is(err, ErrRefused) {
		t.Errorf("got %v, and the log:\n%s", err, &u.log)
	}
}

// startWithRestoredLeader puts the leader back to an older copy of itself. The stopped follower has the only
// copy of a commit.
func startWithRestoredLeader(t *testing.T, walKeepSize string) (u *unattended, leader, follower *pgcluster.Node) {
	t.Helper()
	u = newUnattended(t, 1, map[string]string{"wal_keep_size": walKeepSize})
	leader, follower = u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	restore := u.backUp(leader)
	u.insert(leader, "only on the follower")
	u.awaitRows(follower, leader)
	must(t, follower.Stop(pgcluster.Fast))
	restore()
	return u, leader, follower
}

func TestFollowerOfARestoredLeaderIsRefusedForGood(t *testing.T) {
	t.Parallel()
	u, leader, n := startWithRestoredLeader(t, "0")

	r := u.newRejoin(n, leader)
	r.MayDiscard, r.KeepAll, r.DeleteRedundant = func(DivergedCommit) bool { return false }, true, true
	if err := r.Run(soon(t)); !errors.Is(err, ErrRefused) {
		t.Fatalf("at first: %v", err)
	}
	refused := WasRefused(n.DataDir())
	earlier := time.Now().Add(-time.Hour)
	must(t, os.Chtimes(filepath.Join(n.DataDir(), refusedFile), earlier, earlier))
	if !refused || WasRefused(n.DataDir()) || WasRefused(leader.DataDir()) {
		t.Errorf("only a refusal since the last start counts, and that gave %v", refused)
	}
	query(t, leader, "SELECT count(pg_drop_replication_slot(slot_name)) FROM pg_replication_slots")
	for range 3 {
		query(t, leader, "SELECT pg_switch_wal()")
		query(t, leader, "CHECKPOINT")
	}
	if err := r.Run(soon(t)); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "earlier attempt") || !WasRefused(n.DataDir()) {
		t.Fatalf("after the leader has removed that WAL: %v", err)
	}

	must(t, n.WriteFile(autoConf, []byte("recovery_target_name = 'before the mistake'\n")))
	for _, signal := range []string{`{"led":1}`, "# a comment"} { // a snapshot of a leader has the first
		must(t, os.WriteFile(filepath.Join(n.DataDir(), "standby.signal"), []byte(signal), 0o600))
		if err := r.Run(soon(t)); err == nil || !strings.Contains(err.Error(), "recovery_target_name") {
			t.Errorf("with a recovery target and the signal %q: %v", signal, err)
		}
	}

	// Without the earlier attempt, it looks like a follower that has fallen behind. Its data is still kept.
	must(t, errors.Join(r.CancelRecoveryTargets(soon(t)), os.Remove(filepath.Join(n.DataDir(), refusedFile)), r.Run(soon(t))))
	if kept, _ := filepath.Glob(n.DataDir() + ".*" + oldDataDirMark); len(kept) != 1 {
		t.Errorf("old directories: %v", kept)
	}
}

// The branch point of the restored leader's new timeline lies inside one of the follower's records.
func TestCommitsBeforeAForeignBranchPointAreChecked(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{"wal_keep_size": "1GB"})
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	restore := u.backUp(leader)
	u.insert(leader, "only on the follower")
	query(t, leader, "SELECT pg_logical_emit_message(false, '', repeat('x', 1000000)), pg_switch_wal()")
	query(t, leader, "CHECKPOINT")
	u.awaitRows(n, leader)
	must(t, n.Stop(pgcluster.Fast))
	restore()
	query(t, leader, "SELECT pg_logical_emit_message(true, '', repeat('y', 100000))")
	must(t, errors.Join(leader.Stop(pgcluster.Fast), leader.WriteFile("standby.signal", nil), leader.Start(soon(t))))
	query(t, leader, "SELECT pg_promote()")

	r := u.newRejoin(n, leader)
	r.MayDiscard = func(DivergedCommit) bool { return false }
	if err := r.Run(soon(t)); !errors.Is(err, ErrRefused) {
		t.Error(err)
	}
}

// The follower streams its current segment again from a restored leader, so the WAL files are equal.
func TestFollowerWithOverwrittenWALIsRefused(t *testing.T) {
	t.Parallel()
	u, leader, n := startWithRestoredLeader(t, "1GB")
	segment := query(t, leader, "SELECT pg_walfile_name(pg_logical_emit_message(true, '', repeat('x', 100000)))")
	query(t, leader, "CHECKPOINT")
	must(t, n.WriteFile("pg_wal/"+segment, mustValue(os.ReadFile(filepath.Join(leader.DataDir(), "pg_wal", segment)))))

	r := u.newRejoin(n, leader)
	r.MayDiscard = func(DivergedCommit) bool { return true }
	if err := r.Run(soon(t)); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "overwritten") || !WasRefused(n.DataDir()) {
		t.Error(err)
	}
	must(t, n.WriteFile("pg_wal/"+segment, nil))
	if err := r.Run(soon(t)); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "earlier attempt") {
		t.Errorf("without its last checkpoint: %v", err)
	}
}

// A power cut has lost the mark of a segment that is not archived, and the server is then replaced by a copy.
func TestCopyKeepsASegmentWithoutItsMark(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{"archive_mode": "on", "archive_command": "false"})
	old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	segment := query(t, old, "SELECT pg_walfile_name(pg_switch_wal())")
	u.insert(old, "later")
	u.awaitRows(next, old)
	must(t, errors.Join(old.Stop(pgcluster.Immediate), os.Remove(filepath.Join(old.DataDir(), "pg_wal/archive_status", segment+".ready"))))
	u.promote(next)
	must(t, u.newRejoin(old, next).Clone(soon(t), CloneOptions{Replace: true, NoStart: true}))
	if kept := listKeptFiles(old); !slices.Contains(kept, segment) {
		t.Errorf("kept %v, want %s", kept, segment)
	}
}

func TestFollowerThatAlwaysArchivesKeepsItsBacklog(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{"archive_mode": "always"})
	old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	segment := query(t, old, "SELECT pg_walfile_name(pg_switch_wal())")
	u.insert(old, "later")
	u.awaitRows(next, old)
	status := "pg_wal/archive_status/" + segment
	must(t, os.Rename(filepath.Join(next.DataDir(), status+".ready"), filepath.Join(next.DataDir(), status+".done")))
	u.promote(next)
	u.insert(old, "alone")
	must(t, u.newRejoin(old, next).Run(soon(t)))
	if ready := listReadyFiles(filepath.Join(old.DataDir(), "pg_wal")); !slices.Contains(ready, segment) {
		t.Errorf("the server would archive %v, want %s", ready, segment)
	}
}

func TestStopDoesNotWaitForAFrozenStandby(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{"wal_sender_timeout": "0"})
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	h, err := u.newRejoin(leader, n).locateServer(soon(t))
	must(t, errors.Join(err, n.Freeze()))
	defer func() { must(t, n.Thaw()) }()
	ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second) // less than waitFor's limit
	defer cancel()
	must(t, h.stop(ctx))
	if control, err := h.readControlData(soon(t)); err != nil || control.state != "shut down" {
		t.Errorf("the server is %q: %v", control.state, err)
	}
}

func TestClone(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	r := u.newRejoin(n, leader)
	o := CloneOptions{Name: "New one", Settings: []string{"work_mem=7MB"}, NoStart: true}
	if err := r.Clone(soon(t), o); err == nil || !strings.Contains(err.Error(), "holds a server already") {
		t.Fatalf("over a server: %v", err)
	}
	must(t, n.Stop(pgcluster.Fast))
	must(t, os.Remove(filepath.Join(n.DataDir(), "PG_VERSION")))
	if err := r.Clone(soon(t), o); err == nil || !strings.Contains(err.Error(), "neither empty") {
		t.Fatalf("over other files: %v", err)
	}
	entries, err := os.ReadDir(n.DataDir())
	must(t, err)
	for _, e := range entries {
		must(t, os.RemoveAll(filepath.Join(n.DataDir(), e.Name())))
	}
	must(t, os.Symlink(AgentGuardFile, filepath.Join(n.DataDir(), "standby.signal"))) // an agent has written it meanwhile
	must(t, leader.Set(soon(t), "recovery_min_apply_delay", "0"))                     // the copy must not be delayed
	conf, err := os.ReadFile(leader.DataDir() + "/postgresql.conf")
	must(t, errors.Join(err, leader.WriteFile("postgresql.conf", append(conf, "recovery_min_apply_delay = '1h'\n"...))))
	must(t, errors.Join(os.Symlink("postgresql.conf", leader.DataDir()+"/linked.conf"), os.Symlink(AgentGuardFile, leader.DataDir()+"/standby.signal")))
	same := *r
	if err := same.Clone(soon(t), CloneOptions{Name: strings.ToUpper(leader.Name())}); err == nil || !strings.Contains(err.Error(), "has the name") {
		t.Fatalf("with the leader's name in another case: %v", err)
	}
	var copied uint64
	r.Progress = func(bytes, _ uint64) { copied = bytes }
	must(t, r.Clone(soon(t), o))
	if strings.Count(u.log.String(), "skipping special file") != 1 || !strings.Contains(u.log.String(), "linked.conf") {
		t.Errorf("want one warning of the link:\n%s", &u.log)
	}
	must(t, n.Start(soon(t)))
	u.insert(leader, "later")
	u.awaitRows(n, leader)
	if got := query(t, n, "SHOW work_mem") + " " + query(t, leader, "SELECT min(slot_name) FROM pg_replication_slots"); got != "7MB new_one" || copied == 0 {
		t.Errorf("the server has %q, after %d bytes of progress", got, copied)
	}
}

// The new follower's replay waits for an hour, and a backup tool reads its files through their group.
func TestCloneDelayedFollowerWithGroupAccess(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	must(t, errors.Join(n.Stop(pgcluster.Fast), os.Chmod(leader.DataDir(), 0o750), leader.Restart(soon(t))))
	for _, e := range mustValue(os.ReadDir(n.DataDir())) {
		must(t, os.RemoveAll(filepath.Join(n.DataDir(), e.Name())))
	}
	r := u.newRejoin(n, leader)
	_, port, _ := strings.Cut(n.ServerAddr(), ":")
	o := CloneOptions{Name: "late", Settings: []string{"recovery_min_apply_delay=1h", "listen_addresses=127.0.0.1", "unix_socket_directories=", "port=" + port}, NoStart: true}
	must(t, r.Clone(soon(t), o))
	for _, name := range []string{".", "standby.signal", autoConf} {
		if mode := mustValue(os.Stat(filepath.Join(n.DataDir(), name))).Mode(); mode&0o040 == 0 {
			t.Errorf("%s has the mode %v", name, mode)
		}
	}

	h, err := r.locateServer(soon(t))
	must(t, err)
	defer func() { must(t, h.stop(soon(t))) }()
	must(t, r.Follow(soon(t), ""))
	u.insert(leader, "delayed")
	u.awaitReceipt(n, leader)
	// With a commit in its own WAL, the server does not even connect to the leader before the delay has passed.
	r.Timeout = 20 * time.Second
	must(t, r.Follow(soon(t), ""))
	if got := query(t, n, listOrders); got != "shared" {
		t.Errorf("the follower has %q", got)
	}
}

func TestCopiesLeaveHalfOfTheSpareSpace(t *testing.T) {
	const size = 16 << 20
	for spare, want := range map[uint64]int{0: 1, 3: 1, 10: 5, 1001: 500} {
		copies := 0
		for hasRoomForCopy(copies, minFreeSpace+spare*size-uint64(copies)*size, size) {
			copies++
		}
		if copies != want {
			t.Errorf("with room for %d segments: %d copies, want %d", spare, copies, want)
		}
	}
}

// The leader is lost while its archive is behind. The new leader's restore_command is faked to find
// a history file for timeline 4.
func TestNewLeaderArchivesReceivedWAL(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{
		"wal_keep_size": "1GB", "archive_mode": "on", "archive_command": "test -d ../archive && cp %p ../archive/%f",
		"restore_command": "test %f = 00000004.history && echo 1 0/0 > %p",
	})
	old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	var segments [3]string
	for i := range segments {
		segments[i] = query(t, old, "SELECT pg_walfile_name(pg_switch_wal())")
		u.insert(old, "more")
	}
	u.awaitRows(next, old)
	u.promote(next)
	r := u.newRejoin(next, old)
	for takeOver, want := range []int{0, 2} {
		must(t, r.KeepReceivedWAL(soon(t), segments[0], 2, map[string]bool{}, func(timeline uint32) bool { return timeline == uint32(takeOver) }))
		if kept := listKeptFiles(next); !slices.Equal(kept, segments[1:1+want]) {
			t.Errorf("kept %v, want %v", kept, segments[1:1+want])
		}
	}
	must(t, r.KeepReceivedWAL(soon(t), NothingArchived, 2, map[string]bool{segments[0]: true}, func(uint32) bool { return true }))
	if kept := listKeptFiles(next); slices.Contains(kept, segments[0]) {
		t.Errorf("%s was kept again", segments[0])
	}
	must(t, r.KeepReceivedWAL(soon(t), NothingArchived, 2, map[string]bool{}, func(uint32) bool { return true }))
	if kept := listKeptFiles(next); !slices.Contains(kept, segments[0]) {
		t.Errorf("with nothing known of the archive: kept %v", kept)
	}
	stopped, stop := context.WithCancel(t.Context())
	stop()
	h, err := r.locateServer(soon(t))
	must(t, err)
	archive := filepath.Join(next.DataDir(), "../archive")
	must(t, errors.Join(os.Mkdir(archive, 0o777), os.Chmod(archive, 0o777)))
	if err := h.archiveFile(stopped, filepath.Join(h.unarchivedDir(), segments[1])); err != nil {
		t.Errorf("archive_command was not allowed to finish: %v", err)
	}
	must(t, r.CheckArchive(soon(t), 2, true, time.Minute))
	if err := r.CheckArchive(soon(t), 3, false, time.Minute); !errors.Is(err, ErrForeignWAL) {
		t.Errorf("with a newer timeline in the archive: %v", err)
	}
	if err := r.CheckArchive(soon(t), 3, true, time.Nanosecond); err == nil || errors.Is(err, ErrForeignWAL) {
		t.Errorf("after a timeout: %v", err)
	}
	for code, fails := range map[string]bool{"exit 125": false, "exit 126": true, "kill -9 $$": true} {
		query(t, next, "ALTER SYSTEM SET restore_command = '"+code+"'")
		if err := r.CheckArchive(soon(t), 2, false, time.Minute); (err != nil) != fails {
			t.Errorf("with %q: %v", code, err)
		}
	}
}

func TestTwoTestsOfTheLockDoNotSeeEachOther(t *testing.T) {
	r := &Rejoin{Data: t.TempDir()}
	for how, want := range map[int]bool{syscall.LOCK_SH: false, syscall.LOCK_EX: true} {
		lock := mustValue(flockDir(r.Data, how))
		if r.IsBusy() != want {
			t.Errorf("beside lock mode %d, want busy = %v", how, want)
		}
		lock.release()
	}
}

func TestFailedRejoinOfAPrimaryIsRemembered(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	old, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	u.awaitRows(next, old)
	u.promote(next)
	r := u.newRejoin(old, next)
	r.Command = func(program string, args ...string) *exec.Cmd {
		if name := filepath.Base(program); name == "pg_rewind" || name == "pg_basebackup" {
			return old.Command("false")
		}
		return old.Command(program, args...)
	}
	if err := r.Run(soon(t)); err == nil || !WasRefused(old.DataDir()) {
		t.Fatalf("it is not remembered, after %v", err)
	}
	if must(t, u.newRejoin(old, next).Run(soon(t))); WasRefused(old.DataDir()) {
		t.Error("it is remembered after a rejoin")
	}
}

func TestOnlyAnEmptyMessageCountsAsAFlush(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 1, map[string]string{"wal_keep_size": "1GB"})
	old, leader := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	u.awaitRows(leader, old)
	u.promote(leader)
	const flush = "SELECT pg_logical_emit_message(true, '', '')"
	query(t, old, flush)
	query(t, old, "SELECT pg_logical_emit_message(true, 'a', '')")
	query(t, old, "BEGIN; "+flush+"; SAVEPOINT s; INSERT INTO orders VALUES ('hidden'); COMMIT")
	must(t, old.Stop(pgcluster.Fast))
	r := u.newRejoin(old, leader)
	r.MayDiscard = func(DivergedCommit) bool { return false }
	if err := r.Run(soon(t)); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), ": 2 after") {
		t.Errorf("want two commits: %v", err)
	}
}
