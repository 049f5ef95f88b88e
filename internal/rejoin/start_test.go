package rejoin

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestOnlyAServerThatComesFurtherIsWaitedFor(t *testing.T) {
	for name, c := range map[string]struct {
		at      func(poll int) progress
		givesUp bool
	}{
		"receives":                 {at: func(poll int) progress { return progress{received: lsn.LSN(poll)} }},
		"replays after it failed":  {at: func(poll int) progress { return progress{lsn.LSN(1000 / poll), poll} }},
		"catches up with its slot": {at: func(poll int) progress { return progress{received: lsn.LSN((poll + 998) % 1000)} }},
		"stands still":             {func(int) progress { return progress{7, 1} }, true},
		"fails again and again":    {func(poll int) progress { return progress{lsn.LSN(poll % 2), 1} }, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			h, poll := localServer{Rejoin: &Rejoin{Timeout: time.Second}, data: t.TempDir()}, 0
			err := h.waitWhileProgressing(t.Context(), func() (bool, progress, error) {
				poll++
				return poll == 500, c.at(poll), nil
			})
			if (err != nil) != c.givesUp {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
}

func TestBaseBackupCountsAsUnstartedUntilItsRecoveryBegins(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{})
	r := s.newRejoin()
	if err := r.Clone(soon(t), CloneOptions{Replace: true, Options: "-c hba_file=/dev/null"}); err == nil || !IsUnstartedBackup(r.Data) {
		t.Errorf("after %v, the server counts as having run", err)
	}
	if must(t, r.Start(soon(t), "-c hba_file="+s.path("pg_hba.conf"))); IsUnstartedBackup(r.Data) {
		t.Error("the start does not count")
	}
}

func TestStartFailsIfTheServerEndsAlthoughPgCtlSucceeds(t *testing.T) {
	r := newTestServer(t, pgcluster.Options{}).newRejoin()
	command := r.Command
	r.Command = func(program string, args ...string) *exec.Cmd {
		if filepath.Base(program) == "pg_ctl" {
			return command("/bin/true")
		}
		return command(program, args...)
	}
	if err := r.Start(soon(t), ""); err == nil || !strings.Contains(err.Error(), "has ended during its start") {
		t.Error(err)
	}
}

func TestStartWithTheOptionsOfTheOriginalDataDirectory(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, pgcluster.Options{})
	s.chown(os.Mkdir(s.path("../original"), 0o700), "../original")
	for _, name := range []string{"PG_VERSION", "pg_hba.conf"} {
		must(t, s.node.WriteFile("../original/"+name, mustValue(os.ReadFile(s.path(name)))))
	}
	must(t, s.node.WriteFile("../original/postgresql.conf", []byte("include '"+s.path("postgresql.conf")+"'\ndata_directory = '"+s.path("")+"'")))
	must(t, s.node.WriteFile("postmaster.opts", []byte(`postgres "-D" "`+s.path("../original")+`"`)))
	for range 2 { // the second start has the options of the first
		r := s.newRejoin()
		r.Timeout = time.Hour // a start that makes no progress counts as done if the server streams
		must(t, r.Start(soon(t), ""))
		if got := query(t, s.node, "SHOW hba_file"); got != s.path("../original/pg_hba.conf") {
			t.Errorf("hba_file is %s", got)
		}
		must(t, s.stop("fast"))
	}
}

func TestStartAfterARebootHasRemovedTheStatisticsDirectory(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, pgcluster.Options{})
	if mustValue(readMajorVersion(s.node.DataDir())) > 14 {
		t.Skip("only PostgreSQL 14 has stats_temp_directory")
	}
	s.start()
	must(t, s.stop("immediate"))
	s.appendLines("postgresql.conf", "stats_temp_directory = '"+s.path("../stats")+"'")
	must(t, s.newRejoin().Start(soon(t), ""))
}

func TestRejoinAfterACrashDuringAnExclusiveBackup(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 1, nil)
	old, leader := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	if mustValue(readMajorVersion(old.DataDir())) > 14 {
		t.Skip("only PostgreSQL 14 has exclusive backups")
	}
	query(t, old, "SELECT pg_start_backup('nightly', true)")
	must(t, errors.Join(old.Kill(), old.Start(soon(t))))
	u.insert(old, "after the crash")
	u.awaitRows(leader, old)
	must(t, old.Stop(pgcluster.Fast))
	u.promote(leader)
	u.rejoin(u.newRejoin(old, leader), old, leader, "has not reached the end of its base backup")
}
