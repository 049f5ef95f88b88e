package rejoin

import (
	"cmp"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// Predictable failures are reported before the server is stopped, and leave no slot or directory
// behind.
func TestRejoinRefuses(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, pgcluster.Options{})
	s.start()
	other := pgtest.Start(t, pgcluster.Options{}).Leader()
	query(t, s.leader, "CREATE ROLE narrow LOGIN REPLICATION; CREATE ROLE reader LOGIN")
	grants := `GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean),
 pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean) TO reader`
	query(t, s.leader, grants)
	source := s.newRejoin().Source
	for _, c := range []struct {
		name string
		do   func(*Rejoin)
		want string
	}{
		{"itself", func(r *Rejoin) {
			must(t, s.run("pg_ctl", "promote", "-w", "-D", r.Data))
			r.Source = s.node.URL("postgres")
		}, "itself"},
		{"another cluster", func(r *Rejoin) { r.Source = other.URL("postgres") }, "belongs to another cluster"},
		{"nobody there", func(r *Rejoin) { r.Source = "host=127.0.0.1 port=1 user=postgres" }, "connect"},
		{"no privilege to read files", func(r *Rejoin) { r.Source = strings.Replace(source, "postgres@", "narrow@", 1) }, "GRANT EXECUTE ON FUNCTION pg_ls_dir"},
		{"no replication privilege", func(r *Rejoin) { r.Source = strings.Replace(source, "postgres@", "reader@", 1) }, "could not open a replication connection"},
		{"no such configuration", func(r *Rejoin) { r.Config = "/nowhere/postgresql.conf" }, "/nowhere/postgresql.conf"},
		{"another's configuration", func(r *Rejoin) { r.Config = other.DataDir() + "/postgresql.conf" }, "not of " + s.node.DataDir()},
		{"programs of another version", func(r *Rejoin) {
			r.Command = func(program string, args ...string) *exec.Cmd {
				if slices.Contains(args, "--version") {
					return exec.Command("echo", "postgres (PostgreSQL) 99.1")
				}
				return s.node.Command(program, args...)
			}
		}, "is from PostgreSQL 99"},
		{"no data directory", func(r *Rejoin) { r.Data = t.TempDir() }, "is not a PostgreSQL data directory"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := s.newRejoin()
			r.Slot = "fresh"
			c.do(r)
			if err := r.Follow(soon(t), ""); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("want %q, got: %v", c.want, err)
			}
			query(t, s.node, "SELECT 1")
			if got := query(t, s.leader, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'fresh' OR temporary"); got != "0" {
				t.Error("a slot is left on the leader")
			}
			if _, err := os.Stat(s.node.DataDir() + ".rejoin"); !errors.Is(err, os.ErrNotExist) {
				t.Error("the work directory was not removed:", err)
			}
		})
	}

	// The documented privileges suffice, even for a server without a slot, although the role cannot
	// see the details of pg_stat_replication. The connection string need not name a database.
	query(t, s.leader, "ALTER ROLE reader REPLICATION")
	must(t, s.node.WriteFile("conf.d/more.conf", []byte("archive_timeout = 4242\n")))
	r := s.newRejoin()
	r.Source = "host=127.0.0.1 user=reader port=" + s.leader.ServerAddr()[len("127.0.0.1:"):]
	must(t, r.Follow(soon(t), ""))
	s.checkFollows()
	if got := query(t, s.leader, "SELECT count(*) FROM pg_replication_slots WHERE active"); got != "0" {
		t.Errorf("it has a slot")
	}
}

func TestSupersededSourceIsRefused(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, pgcluster.Options{})
	r := s.newRejoin()
	must(t, r.Follow(soon(t), ""))
	query(t, s.leader, "ALTER SYSTEM SET default_transaction_read_only = on")
	must(t, r.Follow(soon(t), "")) // a leader may be read-only on purpose
	if !strings.Contains(s.log.String(), "the source server is read-only") {
		t.Error("there is no warning")
	}

	query(t, s.node, "SELECT pg_promote()")
	for _, err := range []error{r.Follow(soon(t), ""), r.Clone(soon(t), CloneOptions{Replace: true})} {
		if err == nil || !strings.Contains(err.Error(), "seems to be a former leader") {
			t.Fatalf("got %v", err)
		}
	}
	if query(t, s.node, "SELECT pg_is_in_recovery()") != "f" {
		t.Fatal("the server no longer leads")
	}
	query(t, s.leader, "ALTER SYSTEM RESET default_transaction_read_only")
	must(t, r.Follow(soon(t), "")) // as after a promotion by hand
	s.checkFollows()
}

// The next run detects an interrupted rewind, replaces the data directory, and keeps the server's
// local files.
func TestRejoinAfterInterruptedRewind(t *testing.T) {
	s := newTestServer(t, pgcluster.Options{})
	s.start()
	s.diverge()
	r := s.newRejoin()
	ctx, cancel := context.WithCancel(soon(t))
	r.Command = func(program string, args ...string) *exec.Cmd {
		if filepath.Base(program) == "pg_rewind" {
			// Cancel when the real pg_rewind has written, but has not been seen to finish.
			done := s.path("../rewound")
			go func() {
				for _, err := os.Stat(done); err != nil && ctx.Err() == nil; _, err = os.Stat(done) {
					time.Sleep(5 * time.Millisecond)
				}
				cancel()
			}()
			return s.node.Command("/bin/sh", append([]string{"-c", `"$@" && touch "$0" && sleep 1000`, done, program}, args...)...)
		}
		return s.node.Command(program, args...)
	}
	if err := r.Follow(ctx, ""); !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "must not be started") {
		t.Fatal(err)
	}
	if err := s.newRejoin().Start(soon(t), ""); !errors.Is(err, ErrInterrupted) {
		t.Errorf("Start: %v", err)
	}
	checkCannotStart(t, r.Bin, s.node, "rejoin-was-interrupted")
	must(t, s.newRejoin().Follow(soon(t), ""))
	s.checkFollows()
	if !strings.Contains(s.log.String(), "rewind was interrupted") {
		t.Errorf("the interrupted rewind was not detected:\n%s", &s.log)
	}
}

func TestFilesSavedFromAnEarlierServerAreIgnored(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, pgcluster.Options{})
	r := s.newRejoin()
	h, err := r.findServer(soon(t))
	must(t, err)
	version, err := os.ReadFile(s.path("PG_VERSION"))
	must(t, errors.Join(err, h.mkdir(h.workDir()), h.writeFile(s.path(finishedFile), []byte("[1]")), (&job{localServer: h}).beginRewind()))
	if interrupted, _ := r.Interrupted(soon(t)); !interrupted || ReadOwnFile(r.Data, finishedFile) == nil {
		t.Fatal("the rewind has not begun")
	}

	must(t, errors.Join(h.writeFile(s.path("PG_VERSION"), version), r.ForgetInterruptedRewind()))
	if interrupted, _ := r.Interrupted(soon(t)); !interrupted {
		t.Error("editing PG_VERSION counts as a rebuild")
	}
	must(t, h.writeFile(s.path("new.conf"), nil))
	if err := r.Run(soon(t)); err == nil || !strings.Contains(err.Error(), "has been rebuilt") {
		t.Errorf("a rejoin of a directory that may have been rebuilt: %v", err)
	}
	must(t, os.Remove(s.path("new.conf")))

	// The directory is rebuilt by hand, and started.
	must(t, errors.Join(h.restoreServerSpecificFiles(), os.Remove(s.path(finishedFile))))
	s.start()
	must(t, errors.Join(r.ForgetInterruptedRewind(), s.stop("fast")))
	must(t, h.writeFile(s.path("new.conf"), nil))
	if interrupted, _ := r.Interrupted(soon(t)); interrupted || ReadOwnFile(r.Data, finishedFile) != nil {
		t.Error("the saved files still count")
	}
	_, err = r.findServer(soon(t))
	must(t, err)
	if _, err := os.Stat(s.path("new.conf")); err != nil {
		t.Error("the saved files have replaced the new configuration:", err)
	}
	if kept, _ := filepath.Glob(h.data + ".config-*/" + autoConf); len(kept) != 1 {
		t.Errorf("the saved files are kept in %v", kept)
	}
}

func TestRejoinLeavesServerThatSomeoneStarts(t *testing.T) {
	pgtest.Long(t)
	// The server starts when the rejoin has stopped it, and runs this program.
	for _, program := range []string{"pg_controldata", "pg_basebackup"} {
		t.Run(program, func(t *testing.T) {
			t.Parallel()
			s := newTestServer(t, pgcluster.Options{})
			s.start()
			s.diverge()
			r, started := s.newRejoin(), false
			r.Command = func(path string, args ...string) *exec.Cmd {
				if _, err := os.Stat(s.path("postmaster.pid")); err != nil && !started && filepath.Base(path) == program {
					started = true
					must(t, os.RemoveAll(s.path(otherWALGuard)))
					s.start()
				}
				return s.node.Command(path, args...)
			}
			var err error
			if program == "pg_basebackup" {
				err = r.Clone(soon(t), CloneOptions{Replace: true})
			} else {
				err = r.Follow(soon(t), "")
			}
			if !errors.Is(err, errStarted) {
				t.Fatal(err)
			}
			if got := tryQuery(s.node, "SELECT count(*) FROM alone"); got != "1000" {
				t.Errorf("the server that was started has %s rows", got)
			}
			must(t, s.newRejoin().Follow(soon(t), ""))
			s.checkFollows()
		})
	}
}

func TestRejoinEndsWhereItMayNotGoOn(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	s := newTestServer(t, pgcluster.Options{})
	s.start()
	s.diverge()
	refusal := errors.New("an operator is at work")
	r := s.newRejoin()
	r.MayGoOn = func() error { return refusal }
	changed := errors.New("the files have changed")

	for _, change := range []error{changed, nil} {
		r.CheckUnchanged = func(time.Time) error { return change }
		if err := r.Clone(soon(t), CloneOptions{Replace: true}); !errors.Is(err, cmp.Or(change, refusal)) {
			t.Fatal("before a copy replaces the directory:", err)
		}
	}
	must(t, os.Remove(s.path(otherWALGuard)))
	s.start()
	if got := tryQuery(s.node, "SELECT count(*) FROM alone"); got != "1000" {
		t.Errorf("the directory that was to be replaced has %s rows", got)
	}

	if err := r.Follow(soon(t), ""); !errors.Is(err, refusal) {
		t.Fatal("before the start:", err)
	}
	if _, err := os.Stat(s.path("postmaster.pid")); err == nil {
		t.Error("the server was started")
	}
	must(t, s.newRejoin().Follow(soon(t), ""))
	s.checkFollows()
}

// A follower must not replay WAL that it received from the former leader and that the new leader
// never had.
func TestRejoinRemovesDivergedWAL(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{Followers: 2})
	query(t, s.leader, "SELECT pg_create_physical_replication_slot('own')")
	s.start()
	must(t, s.third.Set(soon(t), "primary_conninfo", "host=/nowhere"))
	eventually(t, "the third receives nothing", func() bool { return tryQuery(s.third, "SELECT count(*) FROM pg_stat_wal_receiver") == "0" })
	query(t, s.node, "SELECT pg_wal_replay_pause()")
	eventually(t, "it does not replay", func() bool { return tryQuery(s.node, "SELECT pg_get_wal_replay_pause_state()") == "paused" })
	query(t, s.leader, "CREATE TABLE alone AS SELECT generate_series(1, 1000) AS k")
	end := query(t, s.leader, "SELECT pg_current_wal_flush_lsn()")
	eventually(t, "it has received all", func() bool { return tryQuery(s.node, "SELECT pg_last_wal_receive_lsn() >= '"+end+"'") == "t" })
	must(t, s.leader.Kill())
	must(t, s.third.Promote(soon(t)))
	s.leader = s.third
	must(t, s.newRejoin().Follow(soon(t), ""))
	s.checkFollows()
	if !strings.Contains(s.log.String(), "no rewind required") {
		t.Errorf("the server was rewound or copied:\n%s", &s.log)
	}
	if got := keptDirs(s.node); len(got) != 1 {
		t.Errorf("kept WAL: %q", got)
	}
}
