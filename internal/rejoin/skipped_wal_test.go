package rejoin

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// promoteWithoutCheckpoint returns the second leader and its follower.
func (u *unattended) promoteWithoutCheckpoint() (n, next *pgcluster.Node) {
	t := u.t
	first, n, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
	query(t, first, "CREATE TABLE filler AS SELECT generate_series(1, 20000)") // its pages make the checkpoint slow
	u.insert(first, "early")
	u.awaitRows(n, first)
	must(t, first.Stop(pgcluster.Fast))
	u.promote(n)
	must(t, next.Set(soon(t), "primary_conninfo", n.URL("postgres")))
	u.insert(n, "also shared")
	return n, next
}

// The second leader crashes before its first checkpoint, and follows the third from the archive.
func TestFormerLeaderThatSkipsItsOwnWAL(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for name, c := range map[string]struct{ diverges, atBoundary, spans, replaced, stays bool }{
		"within a segment":                    {diverges: true},
		"at a segment's boundary":             {diverges: true, atBoundary: true},
		"in a record that spans two segments": {diverges: true, spans: true},
		"the archive replaces the segment":    {diverges: true, replaced: true},
		"it is stopped before it follows":     {diverges: true, replaced: true, stays: true},
		"nothing to skip at a boundary":       {atBoundary: true},
		"nothing to skip":                     {},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := newUnattended(t, 2, map[string]string{"checkpoint_timeout": "1h", "autovacuum": "off"})
			n, next := u.promoteWithoutCheckpoint()
			record := mustValue(json.Marshal(PromotionRecord{NoCheckpointOn: 2}))
			must(t, n.WriteFile("standby.signal", record))
			if c.atBoundary {
				end := query(t, n, "SELECT pg_switch_wal()")
				eventually(t, "the switch is replayed", func() bool {
					return query(t, next, "SELECT (pg_last_wal_replay_lsn() > '"+end+"')::text") == "true"
				})
			}
			if u.awaitRows(next, n); c.diverges {
				u.promote(next)
				if c.spans {
					query(t, n, "SELECT pg_logical_emit_message(false, '', repeat('x', setting::int)) FROM pg_settings WHERE name = 'wal_segment_size'")
				}
				u.insert(n, "lost")
				must(t, n.Kill())
			} else {
				must(t, n.Kill())
				u.promote(next)
			}

			r := u.newRejoin(n, next)
			r.MayDiscard = func(DivergedCommit) bool { return true }
			lines := strings.Split(strings.TrimSpace(query(t, next, "SELECT pg_read_file('pg_wal/00000003.history')")), "\n")
			branch := mustValue(lsn.Parse(strings.Fields(lines[len(lines)-1])[1]))
			if err := r.CheckStart(soon(t), 2, branch); errors.Is(err, errMaySkipOwnWAL) != c.diverges {
				t.Errorf("before the start: %v", err)
			}
			must(t, n.WriteFile("standby.signal", nil))
			r.LedTimeline = 2
			if err := r.CheckStart(soon(t), 2, branch); errors.Is(err, errMaySkipOwnWAL) != c.diverges {
				t.Errorf("before the start, without the record: %v", err)
			}
			r.LedTimeline = 0
			must(t, n.WriteFile("standby.signal", record))
			if mustValue(r.CheckSkippedWAL(soon(t))) != HasNotFollowed {
				t.Error("the server has skipped its WAL before its start")
			}
			if got := r.HasNoWALToSkip(soon(t), 2, branch); got == c.diverges {
				t.Errorf("HasNoWALToSkip is %t before the start", got)
			}
			if c.atBoundary && !c.diverges {
				return // only that check can clear the server
			}

			u.insert(next, "later")
			restore := "cp " + next.DataDir() + "/pg_wal/%f %p"
			if c.replaced { // the archive has no segment of the next timeline yet
				restore = "case %f in 000000030*) exit 1; esac; " + restore
			}
			settings, want := formatSetting("restore_command", restore), MayHaveSkipped
			if !c.diverges {
				want = CannotSkip
			}
			if c.stays {
				want = HasNotFollowed
			} else {
				settings += formatSetting("primary_conninfo", next.URL("postgres"))
			}
			must(t, n.WriteFile(autoConf, []byte(settings)))
			must(t, n.Start(soon(t)))
			eventually(t, "the server replays", func() bool {
				rows := tryQuery(n, listOrders)
				return strings.Contains(rows, "later") || c.stays && strings.Contains(rows, "also shared")
			})
			r = u.newRejoin(n, next) // as an operator runs it
			if got := mustValue(r.CheckSkippedWAL(soon(t))); got != want {
				t.Errorf("after the start: %v", got)
			}
			if r.HasNoWALToSkip(soon(t), 2, branch) && c.diverges {
				t.Error("the start has hidden the skipped WAL")
			}
			must(t, r.Run(soon(t)))
			if log := u.log.String(); strings.Contains(log, errSkippedOwnWAL.Error()) != c.diverges || strings.Contains(log, "keeping the old data directory") != c.diverges {
				t.Errorf("want a base backup only after skipped WAL:\n%s", log)
			}
		})
	}
}

// The agent is stopped before the server, so its record is outdated.
func TestShutdownCheckpointRulesOutSkippedWAL(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 1, nil)
	first, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	u.promote(n)
	must(t, n.WriteFile("standby.signal", mustValue(json.Marshal(PromotionRecord{NoCheckpointOn: 2}))))
	must(t, n.Stop(pgcluster.Fast))
	if got := mustValue(u.newRejoin(n, first).CheckSkippedWAL(soon(t))); got != CannotSkip {
		t.Errorf("got %v", got)
	}
}

// The rejoin ends just before its crash recovery, without a chance to undo anything.
func TestKilledRejoinLeavesNoWayToSkipWALUnnoticed(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for _, record := range []string{`{"no_checkpoint_on":2}`, ""} {
		u := newUnattended(t, 2, map[string]string{"checkpoint_timeout": "1h", "autovacuum": "off"})
		n, next := u.promoteWithoutCheckpoint()
		u.awaitRows(next, n)
		u.promote(next)
		u.insert(n, "lost")
		must(t, errors.Join(n.Kill(), n.WriteFile("standby.signal", []byte(record))))

		r := u.newRejoin(n, next)
		r.Command = func(path string, args ...string) *exec.Cmd {
			if slices.Contains(args, "--single") {
				runtime.Goexit()
			}
			return n.Command(path, args...)
		}
		var killed sync.WaitGroup
		killed.Go(func() { t.Errorf("the rejoin has ended: %v", r.Run(soon(t))) })
		killed.Wait()

		r = u.newRejoin(n, next)
		h := mustValue(r.findServer(soon(t)))
		if got := string(mustValue(os.ReadFile(h.path("standby.signal")))); got != record {
			t.Errorf("standby.signal has %q, want %q", got, record)
		}
		if _, err := os.Stat(h.path(otherWALGuard)); (err == nil) != (record == "") {
			t.Errorf("with the record %q, the guard against a start: %v", record, err)
		}
		u.rejoin(r, n, next, "rewound the server")
	}
}
