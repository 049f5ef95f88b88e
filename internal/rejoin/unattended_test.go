package rejoin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// unattended rejoins the nodes of a cluster with the options that the agent uses.
type unattended struct {
	t       *testing.T
	cluster *pgcluster.Cluster
	log     bytes.Buffer
}

func newUnattended(t *testing.T, followers int, settings map[string]string) *unattended {
	t.Helper()
	u := &unattended{t: t, cluster: pgtest.Start(t, pgcluster.Options{Followers: followers, Settings: settings})}
	query(t, u.cluster.Nodes()[0], `CREATE TABLE orders (note text); INSERT INTO orders VALUES ('shared'); CREATE ROLE rewind LOGIN REPLICATION;
 GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean),
 pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean) TO rewind`)
	return u
}

// newRejoin returns options with a role that may not run CHECKPOINT.
func (u *unattended) newRejoin(n, leader *pgcluster.Node) *Rejoin {
	u.log.Reset()
	return &Rejoin{
		Data: n.DataDir(), Source: strings.Replace(leader.URL("postgres"), "postgres@", "rewind@", 1), Bin: filepath.Dir(u.cluster.Program("postgres")),
		Command: n.Command, NoSync: true, KeepAll: true, Log: slog.New(slog.NewTextHandler(&u.log, nil)),
	}
}

// insert commits a row without waiting for a standby.
func (u *unattended) insert(n *pgcluster.Node, note string) {
	u.t.Helper()
	query(u.t, n, "SET synchronous_commit = local; INSERT INTO orders VALUES ('"+note+"')")
}

const listOrders = "SELECT string_agg(note, ' ' ORDER BY note) FROM orders"

// awaitRows waits until a follower has exactly the leader's rows.
func (u *unattended) awaitRows(n, leader *pgcluster.Node) {
	u.t.Helper()
	want := query(u.t, leader, listOrders)
	eventually(u.t, n.Name()+" has the rows "+want, func() bool { return tryQuery(n, listOrders) == want })
}

// promote promotes a follower and leaves standby.signal in its data directory, as the agent does.
func (u *unattended) promote(n *pgcluster.Node) {
	u.t.Helper()
	query(u.t, n, "SELECT pg_promote()")
	must(u.t, n.WriteFile("standby.signal", nil))
}

// rejoin runs r, checks its log, starts the node and checks that it follows the leader.
func (u *unattended) rejoin(r *Rejoin, n, leader *pgcluster.Node, want string) {
	u.t.Helper()
	must(u.t, r.Run(soon(u.t)))
	if !strings.Contains(u.log.String(), want) {
		u.t.Fatalf("want %q in:\n%s", want, &u.log)
	}
	eventually(u.t, "the server has ended", func() bool { return !n.Running() })
	must(u.t, n.Start(soon(u.t)))
	u.insert(leader, "new")
	u.awaitRows(n, leader)
}

func keptDirs(n *pgcluster.Node) []string {
	return mustValue(filepath.Glob(n.DataDir() + ".diverged/*"))
}

// checkCannotStart checks that PostgreSQL refuses to start, with the given message. It supplies a
// configuration file, as on a host that keeps it outside the data directory.
func checkCannotStart(t *testing.T, bin string, n *pgcluster.Node, want string) {
	t.Helper()
	if options, err := os.ReadFile(filepath.Join(n.DataDir(), "postmaster.opts")); err == nil {
		defer func() { must(t, os.WriteFile(filepath.Join(n.DataDir(), "postmaster.opts"), options, 0o600)) }() // a later rejoin reads them
	}
	out, err := n.Command("timeout", "20", filepath.Join(bin, "postgres"), "-D", n.DataDir(), "-c", "config_file=/dev/null",
		"-c", "listen_addresses=", "-k", filepath.Dir(n.DataDir())).CombinedOutput()
	if err == nil || !strings.Contains(string(out), want) {
		t.Errorf("want %q from the server, got %v: %s", want, err, out)
	}
}

// A former leader is rewound from every state in which the agent leaves it, although the new leader
// waits for a synchronous standby that does not exist.
func TestRejoinFormerLeader(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 1, nil)
	old, leader := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	must(t, old.WriteFile("standby.signal", nil))
	for _, n := range u.cluster.Nodes() {
		must(t, n.Set(soon(t), "synchronous_standby_names", "nobody"))
	}
	for _, c := range []struct {
		name string
		stop func()
	}{
		{"killed", func() { must(t, old.Kill()) }},
		{"restarted as a follower", func() {
			must(t, old.Set(soon(t), "primary_conninfo", ""))
			must(t, old.Stop(pgcluster.Immediate))
			must(t, old.Start(soon(t)))
		}},
		{"stopped after a checkpoint", func() { query(t, old, "CHECKPOINT"); must(t, old.Stop(pgcluster.Immediate)) }},
	} {
		t.Log(c.name)
		u.awaitRows(leader, old)
		u.promote(leader)
		u.insert(old, "lost")
		c.stop()
		before := len(keptDirs(old))
		r := u.newRejoin(old, leader)
		r.Command = func(program string, args ...string) *exec.Cmd {
			// These are the two steps in which standby.signal may be missing.
			if c.name == "killed" && slices.Contains(args, "--single") {
				checkCannotStart(t, r.Bin, old, "rejoin was interrupted")
			} else if c.name == "killed" && filepath.Base(program) == "pg_rewind" {
				checkCannotStart(t, r.Bin, old, "rejoin-was-interrupted")
			}
			return old.Command(program, args...)
		}
		u.rejoin(r, old, leader, `how="pg_rewind`)
		if got := keptDirs(old); len(got) != before+1 || !strings.Contains(u.log.String(), "commits=1 ") {
			t.Errorf("kept WAL: %q\n%s", got, &u.log)
		}
		old, leader = leader, old
	}
}

// The server would replay such WAL if the leader's segment were unavailable for a moment.
func TestRewindLeavesNoDiscardedWAL(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	old, leader := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	u.awaitRows(leader, old)
	u.promote(leader)
	const lost = "written after the promotion"
	u.insert(old, lost)
	hasLostWAL := func() bool {
		files, _ := filepath.Glob(filepath.Join(old.DataDir(), "pg_wal", "0*"))
		return slices.ContainsFunc(files, func(path string) bool {
			wal, _ := os.ReadFile(path)
			return strings.Contains(string(wal), lost)
		})
	}
	if !hasLostWAL() {
		t.Fatal("the row is not in the WAL")
	}
	// As after a checkpoint. Otherwise pg_rewind replaces the segment with the leader's.
	for _, path := range mustValue(filepath.Glob(filepath.Join(leader.DataDir(), "pg_wal", "00000001*"))) {
		must(t, os.Remove(path))
	}
	must(t, u.newRejoin(old, leader).Run(soon(t)))
	if !strings.Contains(u.log.String(), `how="pg_rewind`) || hasLostWAL() {
		t.Errorf("the server is not rewound, or still has the row's WAL:\n%s", &u.log)
	}
}

// The leader's next timeline gets the same number, and the server would take its own segment for that timeline's.
func TestRewindLeavesNoSegmentOfADiscardedTimeline(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, promoted := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	query(t, leader, "CHECKPOINT") // pg_rewind keeps the segments that it reads to find this
	u.insert(leader, "after the checkpoint")
	u.awaitRows(promoted, leader)
	u.promote(promoted)
	u.insert(promoted, "lost")
	u.rejoin(u.newRejoin(promoted, leader), promoted, leader, `how="pg_rewind`)
	if left := mustValue(filepath.Glob(filepath.Join(promoted.DataDir(), "pg_wal", "00000002*"))); len(left) > 0 {
		t.Errorf("left: %q", left)
	}
}

// A rewind that cannot keep the WAL, or that loses its connection, changes nothing and can be
// repeated. The manual's commands then recover the lost row.
func TestRecoverLostRow(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 1, nil)
	old, leader := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	u.awaitRows(leader, old)
	u.promote(leader)
	u.insert(old, "lost")
	must(t, old.Kill())
	u.insert(leader, "later") // reuses the lost row's transaction ID and position

	must(t, os.WriteFile(old.DataDir()+".diverged", nil, 0o600))
	if err := u.newRejoin(old, leader).Run(soon(t)); err == nil || !strings.Contains(err.Error(), "could not keep the diverged WAL") {
		t.Fatal(err)
	}
	must(t, os.Remove(old.DataDir()+".diverged"))

	r := u.newRejoin(old, leader)
	r.Command = func(program string, args ...string) *exec.Cmd {
		if filepath.Base(program) == "pg_rewind" {
			args[len(args)-1] += " port=" + old.ServerAddr()[len("127.0.0.1:"):] // refuses connections
		}
		return old.Command(program, args...)
	}
	if err := r.Run(soon(t)); err == nil || !strings.Contains(err.Error(), "is unchanged") || strings.Contains(u.log.String(), "base backup") {
		t.Fatalf("%v\n%s", err, &u.log)
	}
	u.rejoin(u.newRejoin(old, leader), old, leader, `how="pg_rewind`)
	kept := keptDirs(old)
	if len(kept) != 1 || strings.Contains(query(t, old, listOrders), "lost") {
		t.Fatalf("kept WAL: %q, rows: %s", kept, query(t, old, listOrders))
	}
	summary := string(mustValue(os.ReadFile(kept[0] + "/summary.txt")))
	if !regexp.MustCompile(`^timeline: 1\nbranch_lsn: 0/\w+\nend_lsn: 0/\w+\ncommits: 1\n`).MatchString(summary) {
		t.Errorf("summary.txt:\n%s", summary)
	}

	if mustValue(readMajorVersion(old.DataDir())) < 15 {
		t.Skip("PostgreSQL 14 waits for the end of a backup after any backup_label, as the manual says")
	}
	scratch := filepath.Join(old.DataDir(), "../copy")
	t.Cleanup(func() { _ = old.Command(u.cluster.Program("pg_ctl"), "stop", "-m", "immediate", "-D", scratch).Run() })
	cmd := old.Command("timeout", "60", "sh", "-ec", readRecipe(t, "pg_basebackup"))
	cmd.Env = append(cmd.Env, "PATH="+r.Bin+":/usr/bin:/bin", "leader="+r.Source, "kept="+kept[0], "copy="+scratch, "PGUSER=postgres")
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), " lost\n") || !strings.Contains(string(out), " shared\n") {
		t.Errorf("%v: %s", err, out)
	}
}

// A follower that is two timelines behind needs no rewind. A server that chose the same timeline as
// the leader cannot be rewound, and its data directory is kept.
func TestRejoinAcrossTimelines(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 2, map[string]string{"wal_keep_size": "256MB"})
	first, leader, behind := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
	u.awaitRows(behind, first)
	must(t, behind.Kill())
	must(t, first.Stop(pgcluster.Fast))
	u.promote(leader)
	must(t, leader.Stop(pgcluster.Immediate))
	must(t, leader.Start(soon(t)))
	u.promote(leader)
	for _, n := range []*pgcluster.Node{first, behind} {
		u.rejoin(u.newRejoin(n, leader), n, leader, "no rewind required")
		if got := keptDirs(n); len(got) != 0 {
			t.Errorf("kept WAL: %q", got)
		}
	}

	must(t, leader.Stop(pgcluster.Fast))
	u.promote(first)
	u.promote(behind)
	u.insert(first, "lost")
	u.insert(behind, "a longer history")
	u.insert(behind, "than that of the other server")
	earlier := first.DataDir() + ".20260102T030405Z"
	must(t, os.Mkdir(earlier, 0o700))
	u.rejoin(u.newRejoin(first, behind), first, behind, "have different WAL")
	if got := mustValue(filepath.Glob(first.DataDir() + ".2*Z")); len(got) != 2 {
		t.Errorf("old data directories: %q", got)
	}
}

// A rejoin ends by itself if the leader stops answering. The server then starts with its previous
// options, although its postmaster.pid names another process.
func TestRejoinLosesLeader(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	old, leader := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	u.awaitRows(leader, old)
	u.promote(leader)
	query(t, old, "CHECKPOINT") // diverges without a commit
	must(t, old.Kill())
	lock := mustValue(os.ReadFile(old.DataDir() + "/postmaster.pid"))
	r := u.newRejoin(old, leader)
	r.Source += "&connect_timeout=1000"
	r.Command = func(program string, args ...string) *exec.Cmd {
		if filepath.Base(program) == "pg_rewind" {
			must(t, leader.Freeze())
		}
		return old.Command(program, args...)
	}
	err := r.Run(context.Background())
	must(t, leader.Thaw())
	if !errors.Is(err, errLeaderLost) || mustValue(r.Interrupted(soon(t))) || len(keptDirs(old)) != 0 {
		t.Fatalf("%v\n%s", err, &u.log)
	}

	other := old.Command("sleep", "1000")
	must(t, other.Start())
	defer func() { _ = other.Process.Kill(); _ = other.Wait() }()
	_, rest, _ := strings.Cut(string(lock), "\n")
	must(t, old.WriteFile("postmaster.pid", fmt.Appendf(nil, "%d\n%s", other.Process.Pid, rest)))
	checkCannotStart(t, r.Bin, old, "already exists")
	// This is what a rejoin leaves if it is killed during crash recovery.
	must(t, old.WriteFile(autoConf, []byte(recoveryGuard)))
	must(t, os.Remove(old.DataDir()+"/standby.signal"))
	t.Cleanup(func() {
		_ = old.Command(u.cluster.Program("pg_ctl"), "stop", "-m", "immediate", "-D", old.DataDir()).Run()
	})
	must(t, r.Start(soon(t), ""))
	if got := query(t, old, "SELECT current_setting('cluster_name') || ' ' || pg_is_in_recovery()"); got != "node1 true" {
		t.Errorf("the server's name and recovery state are %q", got)
	}
}

// A leader that ran out of space in the middle of a record has not diverged, but has WAL after the
// branch point.
func TestRejoinDiscardsIncompleteRecord(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	old, leader := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	u.awaitRows(leader, old)
	u.promote(leader)
	last := query(t, old, "SELECT pg_walfile_name(pg_logical_emit_message(true, '', repeat('x', 17000000)))")
	must(t, old.Kill())
	must(t, os.Remove(filepath.Join(old.DataDir(), "pg_wal", last)))
	u.rejoin(u.newRejoin(old, leader), old, leader, "rewound the server")
}

// The follower has restored a segment that ends inside a record or with a switch, and would restore it again.
func TestRejoinPassesTheFormerLeadersLastSegmentInTheArchive(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for name, last := range map[string]string{"incomplete record": "pg_logical_emit_message(true, '', repeat('x', 17000000))", "switch": "pg_switch_wal()"} {
		t.Run(name, func(t *testing.T) {
			u := newUnattended(t, 2, map[string]string{"restore_command": "cp ../archive/%f %p"})
			old, leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
			t.Cleanup(mustValue(old.Hush(soon(t)))) // a record after the promotion would need a rewind
			u.insert(old, "shared")
			u.awaitRows(leader, old)
			u.awaitRows(n, old)
			must(t, n.Stop(pgcluster.Fast))
			u.promote(leader)
			segment := query(t, old, "SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
			query(t, old, "SELECT "+last)
			must(t, old.Kill())
			archive := filepath.Join(n.DataDir(), "../archive")
			must(t, errors.Join(os.Mkdir(archive, 0o755), os.WriteFile(filepath.Join(archive, segment), mustValue(os.ReadFile(filepath.Join(old.DataDir(), "pg_wal", segment))), 0o644)))
			must(t, n.Start(soon(t)))
			if name == "switch" { // a normal shutdown would record the replay, which then needs a rewind
				eventually(t, "the switch is replayed", func() bool {
					return query(t, n, "SELECT (pg_last_wal_replay_lsn() - '0/0') % 16777216") == "0"
				})
				must(t, n.Kill())
			}
			u.rejoin(u.newRejoin(n, leader), n, leader, "rewound the server")
		})
	}
}

// The leader is two timelines ahead, and lacks the history file of the first, as after a base backup. In the
// control, no record goes beyond the branch segment.
func TestRejoinStartsTheNextTimelineAsPostgreSQLDid(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for size, started := range map[string]bool{"17000000": true, "100000": false} {
		u := newUnattended(t, 2, map[string]string{"restore_command": "false", "archive_mode": "always"})
		old, second, leader := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
		t.Cleanup(mustValue(old.Hush(soon(t)))) // a record after the promotion would need a rewind
		query(t, old, "VACUUM pg_proc")         // or a lookup could prune a page there
		u.insert(old, "last")
		u.awaitRows(second, old)
		must(t, leader.Stop(pgcluster.Fast))
		u.promote(second)
		segment := query(t, second, "SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
		last := query(t, old, "SELECT pg_walfile_name(pg_logical_emit_message(true, '', repeat('x', "+size+")))")
		must(t, old.Kill())
		if path := filepath.Join(old.DataDir(), "pg_wal", last); started {
			must(t, os.Remove(path))
		} else {
			wal := mustValue(os.ReadFile(path))
			clear(wal[strings.LastIndex(string(wal), "xxxxxxxx"):])
			must(t, os.WriteFile(path, wal, 0o600))
		}
		u.rejoin(u.newRejoin(leader, second), leader, second, "rewound the server")
		u.promote(leader)
		const history = "00000002.history"
		must(t, os.Remove(filepath.Join(leader.DataDir(), "pg_wal", history)))
		must(t, u.newRejoin(old, leader).Run(soon(t)))

		h, original := localServer{data: old.DataDir()}, localServer{data: second.DataDir()}
		got, _ := h.readWALFile(history)
		if same := string(got) == string(mustValue(original.readWALFile(history))); same != started {
			t.Errorf("after a record of %s bytes, the history file has %q", size, got)
		}
		if h.hasArchiveStatus(history, ".ready") != started || h.hasArchiveStatus(segment, ".done") != started {
			t.Errorf("after a record of %s bytes, the server would archive %v", size, listReadyFiles(h.path("pg_wal")))
		}
	}
}

// One server's history names timeline 2 as its parent, although its recovery ended before that began.
func TestRejoinAfterARecoveryThatDidNotReachItsTargetTimeline(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	t.Run("of the leader", func(t *testing.T) { testRejoinAfterShortRecovery(t, true) })
	t.Run("of the server", func(t *testing.T) { testRejoinAfterShortRecovery(t, false) })
}

func testRejoinAfterShortRecovery(t *testing.T, recoveredLeads bool) {
	t.Parallel()
	u := newUnattended(t, 2, nil)
	old, second, early := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
	query(t, old, "CREATE TABLE kept AS SELECT 1")
	query(t, old, "VACUUM FREEZE kept") // or a hint bit would send the leader's page
	u.insert(old, "frozen")
	u.awaitRows(early, old)
	must(t, errors.Join(early.Set(soon(t), "primary_conninfo", ""), early.Stop(pgcluster.Fast)))
	query(t, old, "DELETE FROM kept")
	query(t, old, "CHECKPOINT")
	u.insert(old, "deleted")
	u.awaitRows(second, old)
	u.promote(second)
	u.insert(old, "alone")

	const history = "pg_wal/00000002.history"
	must(t, early.WriteFile(history, mustValue(os.ReadFile(filepath.Join(second.DataDir(), history)))))
	must(t, early.Start(soon(t)))
	u.promote(early)
	n, leader, want := early, second, "0"
	if recoveredLeads {
		n, leader, want = old, early, "1"
	}
	u.rejoin(u.newRejoin(n, leader), n, leader, "overstates the end of timeline 1")
	if got := query(t, n, "SELECT count(*) FROM kept"); got != want {
		t.Errorf("the server has %s rows, and the leader has %s", got, want)
	}
}

// From PostgreSQL 16 on, a follower's slot can have decoded that WAL.
func TestLogicalSlotsAreRemovedWithDivergedWAL(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for _, diverged := range []bool{true, false} {
		u := newUnattended(t, 2, map[string]string{"wal_level": "logical"})
		old, leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
		query(t, old, "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')")
		u.insert(old, "shared")
		u.awaitRows(n, old)
		if !diverged {
			must(t, n.Kill())
		}
		u.insert(old, "later")
		u.awaitRows(leader, old)
		u.promote(leader)
		if diverged {
			query(t, n, "SELECT pg_wal_replay_pause()")
			eventually(t, "replay is paused", func() bool { return query(t, n, "SELECT pg_get_wal_replay_pause_state()") == "paused" })
			u.insert(old, "alone")
			u.awaitReceipt(n, old)
			must(t, n.Kill())
		}
		must(t, old.Kill())
		must(t, n.Command("cp", "-r", filepath.Join(old.DataDir(), "pg_replslot/cdc"), filepath.Join(n.DataDir(), "pg_replslot")).Run())
		u.rejoin(u.newRejoin(n, leader), n, leader, "no rewind required")
		if kept := query(t, n, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc'") == "1"; kept == diverged {
			t.Errorf("diverged = %t: the slot is kept: %t", diverged, kept)
		}
	}
}

// Its files may have changes that its WAL lacks, and pg_rewind would keep them.
func TestServerBeforeTheEndOfItsBackupIsNotRewound(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 2, nil)
	old, leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
	query(t, old, "CHECKPOINT")
	label := query(t, old, `SELECT format(E'START WAL LOCATION: %s (file %s)\nCHECKPOINT LOCATION: %s\nBACKUP METHOD: streamed\nBACKUP FROM: primary\n',
 redo_lsn, redo_wal_file, checkpoint_lsn) FROM pg_control_checkpoint()`)
	u.insert(old, "shared")
	u.awaitRows(leader, old)
	u.promote(leader)
	u.insert(old, "alone")
	u.awaitRows(n, old)
	must(t, errors.Join(n.Stop(pgcluster.Fast), old.Kill(), n.WriteFile("backup_label", []byte(label))))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := n.Start(ctx); !errors.Is(err, context.Canceled) {
		t.Fatalf("the start was not left to continue: %v", err)
	}
	eventually(t, "the recovery has begun", func() bool { _, err := os.Stat(filepath.Join(n.DataDir(), "backup_label.old")); return err == nil })
	u.rejoin(u.newRejoin(n, leader), n, leader, "copied a base backup")
}

// PostgreSQL ends the reason with a newline of its own after a recovery to a time or an LSN.
func TestHistoryIsCutWhereTheNextFileContinued(t *testing.T) {
	for _, second := range []string{"1\t0/3000000\tno recovery target specified\n", "1\t0/3000000\tbefore LSN 0/3000000\n\n"} {
		third := second + "\n2\t0/5000000\tafter LSN 0/4FFFF00\n\n"
		for _, c := range []struct {
			text   string
			parent uint32
			want   string
		}{{second, 1, second}, {third, 1, second}, {third, 2, third}} {
			if got := string(cutHistoryAfter([]byte(c.text), c.parent)); got != c.want {
				t.Errorf("%q after timeline %d: %q, want %q", c.text, c.parent, got, c.want)
			}
		}
	}
}

// The follower's replay has removed the transaction's file, although its minimum recovery point has not moved.
func TestRejoinRestoresAPreparedTransaction(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for _, finish := range []string{"COMMIT", "ROLLBACK"} {
		u := newUnattended(t, 2, map[string]string{"max_prepared_transactions": "2", "bgwriter_lru_maxpages": "0"})
		old, leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
		query(t, old, "BEGIN; CREATE TABLE prepared (); PREPARE TRANSACTION 'p'")
		query(t, old, "CHECKPOINT")
		u.insert(old, "shared")
		u.awaitRows(leader, old)
		u.awaitRows(n, old)
		query(t, n, "CHECKPOINT")
		const countFiles = "SELECT count(*) FROM pg_ls_dir('pg_twophase')" // a follower shows nothing in pg_prepared_xacts
		if got := query(t, n, countFiles); got != "1" {
			t.Fatalf("the restartpoint has written %s files", got)
		}
		u.promote(leader)
		query(t, old, finish+" PREPARED 'p'")
		eventually(t, "the follower has finished the transaction", func() bool { return query(t, n, countFiles) == "0" })
		must(t, errors.Join(n.Kill(), old.Kill()))
		u.rejoin(u.newRejoin(n, leader), n, leader, "copied a base backup") // see hints.go
		if got := query(t, n, countFiles); got != "1" {
			t.Errorf("after %s PREPARED, the follower has %s prepared transactions", finish, got)
		}
	}
}

func TestRejoinRemovesTheInitForkOfALostTable(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 2, map[string]string{"bgwriter_lru_maxpages": "0"})
	old, leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
	u.awaitRows(leader, old)
	u.promote(leader)
	query(t, old, "CREATE UNLOGGED TABLE lost (n int)")
	fork := filepath.Join(n.DataDir(), query(t, old, "SELECT pg_relation_filepath('lost')")+"_init")
	exists := func() bool { _, err := os.Stat(fork); return err == nil }
	eventually(t, "the follower has created the fork", exists)
	must(t, errors.Join(n.Kill(), old.Kill()))
	if u.rejoin(u.newRejoin(n, leader), n, leader, "rewound the server"); exists() {
		t.Error("the fork is still there")
	}
}

// awaitReceipt waits until n has received the WAL that the leader has flushed.
func (u *unattended) awaitReceipt(n, leader *pgcluster.Node) {
	u.t.Helper()
	end := query(u.t, leader, "SELECT pg_current_wal_flush_lsn()::text")
	eventually(u.t, n.Name()+" has received "+end, func() bool { return tryQuery(n, "SELECT pg_last_wal_receive_lsn() >= '"+end+"'") == "t" })
}

func TestSourceCheckNeedsThePrivilegeToFlush(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	r := u.newRejoin(n, leader)
	r.setDefaults()
	query(t, leader, `CREATE FUNCTION public.pg_logical_emit_message(boolean, text, text) RETURNS int RETURN 1;
 REVOKE EXECUTE ON FUNCTION public.pg_logical_emit_message FROM PUBLIC`)
	must(t, r.CheckSource(soon(t)))
	function := query(t, leader, "SELECT min(oid)::regprocedure FROM pg_proc WHERE proname = 'pg_logical_emit_message'")
	query(t, leader, "REVOKE EXECUTE ON FUNCTION "+function+" FROM PUBLIC")
	err := r.CheckSource(soon(t))
	if !errors.Is(err, ErrPrivileges) {
		t.Fatalf("got %v", err)
	}
	must(t, r.Follow(soon(t), "")) // only an agent needs the privilege
	must(t, mustValue(r.findDataDir()).stop(soon(t)))
	_, grant, _ := strings.Cut(err.Error(), ": run ")
	query(t, leader, grant)
	must(t, r.CheckSource(soon(t)))
}
