package failover

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// stallWorld is a world in which the proxies also check whether the first leader can commit.
type stallWorld struct {
	*world
	tracker     commitTracker
	walStuck    bool
	readOnly    bool
	witnesses   int // the number of proxies that report a stall
	epoch       uint64
	leaderSince topology.Instant
	changeInput func(*Input)
}

func newStallWorld(t failureReporter, servers int, rule string) *stallWorld {
	w := &stallWorld{world: newWorld(t, servers, 3), tracker: commitTracker{timeout: DefaultTimeout}, witnesses: 3}
	w.settings.Sync, w.servers[0].names = rule != "", rule
	w.runUntilStable()
	w.injectBug = func(in *Input) {
		for i := range w.witnesses {
			if s := &in.Sights[len(in.Sights)-1-i]; s.Leader == w.servers[0].address {
				s.addCommitProblem(w.tracker.currentProblem(w.now), w.now.Since(w.leaderSince))
			}
		}
		if w.changeInput != nil {
			w.changeInput(in)
		}
	}
	w.runFor(10 * time.Second)
	return w
}

// runFor runs the plan and a writing client for d. It returns the last step.
func (w *stallWorld) runFor(d time.Duration) (last Step) {
	for end := w.now + topology.Instant(d); w.now < end; {
		leader := w.servers[0]
		s := commitSample{at: w.now, inserted: leader.received, flushed: leader.received, level: "on", names: leader.names, readOnly: w.readOnly}
		for _, sender := range w.senders(leader) {
			if sender.Sync {
				s.standbyFlushed, s.standbyReplayed = append(s.standbyFlushed, sender.Flushed), append(s.standbyReplayed, sender.Replayed)
			}
		}
		if w.walStuck {
			s.walWaiters = 1
		}
		w.tracker.addSample(s)
		for range 20 {
			if last = w.step(); w.epoch != w.decree.Epoch {
				w.epoch, w.leaderSince = w.decree.Epoch, w.now
			}
			if last.Do == Wait {
				break
			}
		}
		w.mayWrite = slices.Repeat([]bool{w.decree.Leader != ""}, w.voters)
		if !w.walStuck || w.decree.Leader != leader.address {
			w.write(10)
		}
		w.advance(250 * time.Millisecond)
	}
	return last
}

func TestStalledLeaderPlan(t *testing.T) {
	const quorum = "ANY 1 (n2, n3)"
	cut := func(w *stallWorld) { w.servers[0].cutFromFollowers = true }
	hang := func(w *stallWorld) { w.walStuck = true }
	for _, c := range []struct {
		name    string
		servers int
		rule    string
		fault   func(w *stallWorld)
		stays   string // the reason why the leader is not replaced; "" if it is
	}{
		{"cut off from its standbys", 3, quorum, cut, ""},
		{"hung disk, sync", 3, quorum, hang, ""},
		{"hung disk, async", 2, "", hang, ""},
		{"a majority without the coordinator", 3, quorum, func(w *stallWorld) { cut(w); w.witnesses = 2 }, ""},
		{"a minority", 3, quorum, func(w *stallWorld) { cut(w); w.witnesses = 1 }, "1 of 3 proxies"},
		{"no standby would be left", 2, "n2", cut, "only 0 of the 1 synchronous standbys"},
		{"both standbys are required", 3, "ANY 2 (n2, n3)", hang, "only 1 of the 2 synchronous standbys"},
		{"the standbys are down", 3, quorum, func(w *stallWorld) { w.servers[1].up, w.servers[2].up = false, false }, "too few of the listed standbys"},
		{"the names are wrong", 3, quorum, func(w *stallWorld) { w.servers[0].names = "typo" }, "too few of the listed standbys"},
		{"too much would be lost", 3, quorum, func(w *stallWorld) { cut(w); w.write(2 << 20) }, "max_lost_bytes"},
		{"read-only", 3, "", func(w *stallWorld) { w.readOnly = true }, "an operator"},
		{"observe mode", 3, quorum, func(w *stallWorld) { cut(w); w.settings.Mode = Observe }, "observe"},
		{"maintenance", 3, quorum, func(w *stallWorld) { cut(w); w.changeInput = func(in *Input) { in.Maintenance = true } }, "maintenance"},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newStallWorld(t, c.servers, c.rule)
			c.fault(w)
			if s := w.runFor(8 * time.Second); s.Phase != Stalled || w.decree.Epoch != 1 {
				w.fail("after 8 s: %+v", s)
			}
			last := w.runFor(time.Minute)
			switch {
			case c.stays != "":
				if w.decree.Epoch != 1 || last.Phase != Stalled || !strings.Contains(last.Why, c.stays) {
					w.fail("want %q, got %+v", c.stays, last)
				}
			case w.decree.Timeline != 2 || len(w.records) != 1 || last.Phase != Steady || w.lastAcked.number != w.commits:
				w.fail("want one failover and acknowledged commits, got %+v, %+v", w.decree, w.records)
			}
		})
	}
}

// Standbys that return after a long outage get time to connect before the leader is blamed.
func TestStalledLeaderWaitsForReturningStandbys(t *testing.T) {
	w := newStallWorld(t, 3, "ANY 1 (n2, n3)")
	w.servers[0].cutFromFollowers, w.servers[1].frozen, w.servers[2].frozen = true, true, true
	w.runFor(time.Minute)
	w.servers[1].frozen, w.servers[2].frozen = false, false
	w.runFor(6 * time.Second)
	w.servers[0].cutFromFollowers = false
	if s := w.runFor(time.Minute); s.Phase != Steady || w.decree.Epoch != 1 {
		w.fail("%+v, %+v", s, w.decree)
	}
}

func TestStalledLeaderWaitsForRestoreCommandForALimitedTime(t *testing.T) {
	w := newStallWorld(t, 3, "ANY 1 (n2, n3)")
	w.servers[0].cutFromFollowers = true
	w.changeInput = func(in *Input) { in.Nodes[1].Restoring = true }
	if s := w.runFor(80 * time.Second); !strings.Contains(s.Why, "waits for its restore_command") {
		w.fail("after 80 s: %+v", s)
	}
	if s := w.runFor(20 * time.Second); w.decree.Timeline != 2 {
		w.fail("after 100 s: %+v", s)
	}
}

// A failover that cannot proceed restores the stalled leader, which commits again once it can.
func TestStalledLeaderIsRestored(t *testing.T) {
	for name, obstruct := range map[string]func(w *stallWorld){
		"a standby fails": func(w *stallWorld) { w.servers[2].up = false },
		"a WAL receiver hangs": func(w *stallWorld) {
			w.changeInput = func(in *Input) { in.Nodes[2].Receiving = true }
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newStallWorld(t, 3, "ANY 1 (n2, n3)")
			w.servers[0].cutFromFollowers, w.settings.RequireAll = true, true
			for range 100 {
				if w.decree.Leader != "" {
					w.runFor(time.Millisecond)
				}
			}
			obstruct(w)
			w.runFor(12 * time.Second)
			w.servers[0].cutFromFollowers = false
			w.runFor(time.Minute)
			if w.decree.Leader != "n1:5432" || len(w.records) != 1 || w.records[0].Trigger != Returned || w.lastAcked.number != w.commits {
				w.fail("%+v, %+v", w.decree, w.records)
			}
		})
	}
}

// Only the coordinator reaches the leader. The failover completes, once.
func TestMajorityDecidesLeaderLoss(t *testing.T) {
	for name, peers := range map[string]func(in *Input){
		"two proxies are cut off": func(*Input) {},
		"one of them restarts": func(in *Input) {
			if in.Decree.Leader == "" {
				in.Sights[2].Silent = 0
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newStallWorld(t, 3, "ANY 1 (n2, n3)")
			w.witnesses = 0
			cutAt := w.now
			w.changeInput = func(in *Input) {
				for i := 1; i < 3 && in.Sights[i].Leader == "n1:5432"; i++ {
					in.Sights[i].Silent, in.Sights[i].Unanswered = w.now.Since(cutAt), true
				}
				peers(in)
			}
			if s := w.runFor(10 * time.Second); s.Phase != Agree {
				w.fail("while the followers hear from the leader: %+v", s)
			}
			w.servers[0].cutFromFollowers = true
			w.runFor(time.Minute)
			if w.decree.Timeline != 2 || len(w.records) != 1 || !w.servers[0].fenced || w.lastAcked.number != w.commits {
				w.fail("%+v, %+v", w.decree, w.records)
			}
		})
	}
}

func TestMaxMessageGap(t *testing.T) {
	in := Input{Settings: Settings{Timeout: 3 * time.Second}}
	for seconds, want := range map[time.Duration]time.Duration{0: 3, 2: 3, 4: 3, 6: 4, 7: 3, 60: 3} {
		if got := in.maxMessageGap(&Node{ReceiverTimeout: seconds * time.Second}); got != want*time.Second {
			t.Errorf("wal_receiver_timeout %d s: %v", seconds, got)
		}
	}
}

func TestCoordinatorTransfer(t *testing.T) {
	for _, c := range []struct{ own, p2, p3, want string }{
		{"a b c", "a b c", "a b", ""},
		{"b c", "a b c", "a b c", "p2"},
		{"a", "a b", "a b c", "p3"},
		{"a", "b c", "b c", ""}, // neither side is better in every respect
		{"a b", "", "", ""},     // older proxies do not list the nodes
	} {
		in := Input{Settings: Settings{Timeout: time.Second}}
		for i, nodes := range []string{c.own, c.p2, c.p3} {
			in.Sights = append(in.Sights, Sight{member: fmt.Sprint("p", i+1), Reaches: strings.Fields(nodes)})
		}
		var timer transferTimer
		for second, want := range []string{"", "", c.want, "", "", "", "", c.want} {
			in.Now = topology.Instant(time.Duration(second+1) * time.Second)
			if got := timer.chooseSuccessor(&in); got != want {
				t.Errorf("%+v after %d s: %q", c, second, got)
			}
		}
	}
}

func TestRejoinAdvice(t *testing.T) {
	for _, c := range []struct {
		mode           Mode
		patroni, agent bool
		want           string
	}{
		{Promote, false, false, "lsnproxy rejoin"},
		{Promote, false, true, "its agent will"},
		{Observe, false, true, "lsnproxy rejoin"}, // an agent does nothing in this mode
		{Observe, true, false, "patronictl"},
	} {
		w := newWorld(t, 3, 3)
		w.killLeader(0)
		w.runUntilStable()
		w.servers[2].up = false
		w.checkServers()
		in := w.buildInput()
		in.Mode = c.mode
		for i := range in.Nodes {
			in.Nodes[i].Patroni, in.Nodes[i].Agent = c.patroni, c.agent
		}
		warnings := in.findWarnings()
		if len(warnings) != 2 {
			t.Errorf("%+v: %+v", c, warnings)
		}
		for _, warning := range warnings {
			if !strings.Contains(warning.Remedy, c.want) || c.want != "lsnproxy rejoin" && strings.Contains(warning.Remedy, "lsnproxy rejoin") {
				t.Errorf("%+v: %+v", c, warning)
			}
		}
	}
}

// A backend is suspended while it holds the lock for writing WAL. The server still answers queries
// and sends messages to its followers.
func TestStuckWALFlush(t *testing.T) {
	pgtest.Long(t)
	w := startSyncCluster(t, 2, "ANY 1 (node2, node3)")
	must(t, w.nodes[0].Set(soon(t), "fsync", "on")) // commit_delay applies only then
	w.insertRows(0, 50)
	// commitUntilClosed commits in a loop until the test ends, and returns the backend's process ID.
	commitUntilClosed := func(settings string) int {
		conn, err := pgx.Connect(soon(t), w.nodes[0].URL("postgres"))
		must(t, err)
		done := make(chan struct{})
		go func() { // ends with the test's context
			defer close(done)
			defer conn.Close(context.Background())
			for err := error(nil); err == nil; {
				_, err = conn.Exec(t.Context(), settings+"SELECT pg_current_xact_id(), pg_logical_emit_message(true, '', '')")
			}
		}()
		t.Cleanup(func() { <-done })
		return int(conn.PgConn().PID())
	}
	// With commit_delay, this backend sleeps while it holds the lock.
	holder := commitUntilClosed("SET commit_siblings = 0; SET commit_delay = 100000; SET synchronous_commit = local; ")
	commitUntilClosed("")
	defer syscall.Kill(holder, syscall.SIGCONT)
	eventually(t, "the WAL flush is stuck", func() bool {
		must(t, syscall.Kill(holder, syscall.SIGCONT))
		time.Sleep(30 * time.Millisecond)
		must(t, syscall.Kill(holder, syscall.SIGSTOP))
		for flushed := w.mustQuery(0, "pg_current_wal_flush_lsn()"); flushed == w.mustQuery(0, "pg_current_wal_flush_lsn()"); time.Sleep(50 * time.Millisecond) {
			if w.CommitProblem(w.nodes[0].Addr()).Cause == CauseWALFlush {
				return true
			}
		}
		return false
	})
	leader := w.awaitAnyLeader(2)
	w.insertRows(leader, 1)
	w.awaitValue(leader, "SELECT count(*) FROM kept", "52")
}
