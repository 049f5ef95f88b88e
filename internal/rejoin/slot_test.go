package rejoin

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestLeaderDoesNotRetainTheWALThatACopyHasReceived(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{})
	for _, slot := range []string{"own", ""} {
		s.appendLines("postgresql.auto.conf", "primary_slot_name = '"+slot+"'")
		r, fast := s.newRejoin(), s.path("../fast")
		r.Command = func(program string, args ...string) *exec.Cmd {
			if filepath.Base(program) != "pg_basebackup" || len(args) < 2 {
				return s.node.Command(program, args...)
			}
			// The main process waits while its child streams WAL, as during a long copy.
			const script = `"$@" --max-rate=16M & until [ -n "$(cat /proc/$!/task/$!/children)" ]; do sleep 0.01; done
kill -STOP $!; until [ -e "$0" ]; do sleep 0.1; done; rm "$0"; kill -CONT $!; wait $!`
			return s.node.Command("sh", append([]string{"-c", script, fast, program}, args...)...)
		}
		done := make(chan error, 1)
		go func() { done <- r.Clone(t.Context(), CloneOptions{Replace: true}) }()
		pgtest.Eventually(t, "the copy streams WAL", func() bool {
			return query(t, s.leader, "SELECT count(*) FROM pg_stat_replication WHERE application_name = 'pg_basebackup' AND state = 'streaming'") == "1"
		})
		begun := query(t, s.leader, "SELECT pg_current_wal_lsn()")
		for range 3 {
			query(t, s.leader, "SELECT pg_logical_emit_message(false, '', 'x'), pg_switch_wal()")
		}
		pgtest.Eventually(t, "the slot advances", func() bool {
			return query(t, s.leader, "SELECT count(*) FROM pg_replication_slots WHERE slot_name ~ '^(own|lsnproxy_rejoin)' AND restart_lsn > '"+begun+"'") == "1"
		})
		if got := query(t, s.leader, "SELECT count(*) FROM pg_replication_slots JOIN pg_stat_replication ON pid = active_pid"); got != "0" {
			t.Error("pg_basebackup has a slot, so it could become a synchronous standby")
		}
		must(t, os.WriteFile(fast, nil, 0o666))
		must(t, <-done)
	}
}

func TestSlotThatIsLostBeforeTheServerStreamsIsRecreated(t *testing.T) {
	s := newTestServer(t, pgcluster.Options{Settings: map[string]string{"wal_keep_size": "0", "max_slot_wal_keep_size": "16MB", "wal_recycle": "off"}})
	must(t, s.newRejoin().withJob(soon(t), func(j *job, ctx context.Context) error {
		s.loseSlot()
		_, err := j.leader.renewLostSlot(ctx)
		if got := query(t, s.leader, "SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'own'"); got != "reserved" {
			t.Errorf("the slot is %s", got)
		}
		return err
	}))
}

func TestSlotThatIsDroppedBeforeTheServerStreamsIsRecreated(t *testing.T) {
	s := newTestServer(t, pgcluster.Options{})
	must(t, s.newRejoin().withJob(soon(t), func(j *job, ctx context.Context) error {
		must(t, j.run(ctx))
		query(t, s.leader, "SELECT pg_drop_replication_slot('own')")
		_, err := j.leader.renewLostSlot(ctx)
		return err
	}))
	if got := query(t, s.leader, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'own'"); got != "1" {
		t.Error("the slot is missing")
	}
}

func TestFollowerIsNotStoppedIfTheLeaderHasNoFreeSlot(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{})
	r := s.newRejoin()
	must(t, r.Follow(soon(t), ""))
	query(t, s.leader, `SELECT count(pg_create_physical_replication_slot('other' || i))
 FROM generate_series((SELECT count(*) + 1 FROM pg_replication_slots), current_setting('max_replication_slots')::int) AS i`)
	must(t, r.Follow(soon(t), "")) // it has its slot
	for slot, want := range map[string]string{"missing": "max_replication_slots", "db-3": "invalid", strings.Repeat("x", 64): "invalid"} {
		r.Slot = slot
		if err := r.Follow(soon(t), ""); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v", slot, err)
		}
	}
	if _, err := os.Stat(s.path("postmaster.pid")); err != nil {
		t.Errorf("the server was stopped: %v", err)
	}
}

func TestAnotherFollowersProgressInTheSlotDoesNotCount(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{Followers: 2})
	taken := query(t, s.third, "SHOW primary_slot_name")
	pgtest.Eventually(t, "the other follower uses the slot", func() bool {
		return query(t, s.leader, "SELECT active FROM pg_replication_slots WHERE slot_name = '"+taken+"'") == "t"
	})
	r := s.newRejoin()
	r.Slot, r.Timeout = taken, 2*time.Second
	if err := r.Follow(soon(t), ""); err == nil || !strings.Contains(err.Error(), "another server uses") {
		t.Errorf("got %v", err)
	}
	// The server's own slot may be active because of a dead connection.
	must(t, s.node.WriteFile(autoConf, []byte(formatSetting("primary_slot_name", taken))))
	if err := r.Follow(soon(t), ""); err == nil || !strings.Contains(err.Error(), "is not streaming") {
		t.Errorf("got %v", err)
	}
}

func TestInterruptedQueryLeavesNoUnusedSlot(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{})
	r := s.newRejoin()
	r.Slot = "unused"
	const count = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'unused'"
	must(t, r.withJob(soon(t), func(j *job, ctx context.Context) error {
		must(t, j.leader.reserveWAL(ctx))
		ctx, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		defer cancel()
		if _, err := j.leader.conn.Exec(ctx, "SELECT pg_sleep(5)"); err == nil || query(t, s.leader, count) != "1" {
			t.Errorf("the query was not interrupted beside a slot: %v", err)
		}
		return nil
	}))
	if query(t, s.leader, count) != "0" {
		t.Error("the slot remains")
	}
}

func TestLeadersOwnSlotNameGivesAWarning(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	s := newTestServer(t, pgcluster.Options{})
	leaders := query(t, s.leader, "SHOW primary_slot_name")
	for _, slot := range []string{"spare", leaders} {
		r := s.newRejoin()
		r.Slot = slot
		must(t, r.Follow(soon(t), ""))
		if warned := strings.Contains(s.log.String(), "the same primary_slot_name"); warned != (slot == leaders) {
			t.Errorf("%s: warned: %v", slot, warned)
		}
	}
}
