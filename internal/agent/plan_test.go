package agent

import (
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
	"github.com/lsnproxy/lsnproxy/lsn"
)

func TestPlanRepair(t *testing.T) {
	now := time.Now()
	stopped := func(s *situation) { s.server = serverState{system: 1, timeline: 1, hasStandbySignal: true} }
	running := func(s *situation) { s.server.writable = false }
	replaced := func(s *situation) { s.order.OtherLeader, s.order.Timeline, s.order.Fence = "n2:1", 2, "replaced" }
	unguarded := func(s *situation) { s.hasGuard, s.server.hasStandbySignal = false, false }
	follower := func(s *situation) { s.hasGuard = false }
	refused := func(s *situation) { s.refused = true }
	recovering := func(s *situation) { s.server.becomesLeader = true }
	suspended := func(s *situation) { s.suspendedAt = now.Add(-time.Second) }
	isolated := func(s *situation) { s.orderedAt = now.Add(-time.Minute) }
	bystander := func(s *situation) { s.order.Bystander, s.order.Timeline = true, 1 }
	maintenance := func(s *situation) { s.order.Maintenance = true }
	foreignWAL := func(s *situation) { s.foreignWALOn = 1 }
	dormant := func(s *situation) { s.guard.Dormant, s.server.hasStandbySignal = true, false }
	observe := func(s *situation) { s.active, s.order.Promote = false, false }
	backlog := func(s *situation) { s.backlog.marked = true }
	stoppedForBacklog := func(s *situation) { s.backlog.stoppedPID, s.lastPID = 7, 7 }
	stuck := func(s *situation) {
		s.server.stopping, s.stoppedByUs, s.shutDownAt = true, true, now.Add(-7*time.Second)
		s.shutDownPID, s.order.Timeline = s.server.pid, 1
	}
	tampered := func(s *situation) { s.tampered = true }
	skipped := func(s *situation) { s.skippedWAL = true }
	owed := func(s *situation) { s.owesGuard = true }
	singleUser := func(s *situation) { s.server = serverState{pid: 7, singleUser: true, system: 1, timeline: 1} }
	guardedInWindow := func(s *situation) { s.guardedInWindow, s.order.Maintenance, s.order.Timeline = true, true, 1 }
	lostSignal := func(s *situation) {
		s.server, s.order.Timeline = serverState{pid: 7, ready: true, system: 1, lostSignalOn: 1}, 1
	}
	type changes []func(*situation)
	for _, c := range []struct {
		name    string
		changes changes
		want    action
	}{
		{"a healthy leader", nil, doNothing},
		{"a follower without standby.signal", changes{follower, lostSignal}, restoreSignal},
		{"its promotion has removed the file", changes{follower, lostSignal, func(s *situation) { s.server.lostSignalOn = 2 }}, doNothing},
		{"removed in a maintenance window", changes{follower, lostSignal, maintenance}, doNothing},
		{"removed while no coordinator answers", changes{follower, lostSignal, isolated}, doNothing},
		{"a shutdown that the switchover has given up", changes{stuck}, stopLeader},
		{"a shutdown that it waits for", changes{stuck, func(s *situation) { s.order.ShutDown = true }}, doNothing},
		{"an operator's shutdown", changes{stuck, func(s *situation) { s.shutDownPID = 0 }}, doNothing},
		{"given up after the shutdown checkpoint", changes{stuck, running}, stopLeader},
		{"archiving during the promotion", changes{stuck, running, func(s *situation) { s.order.Fence = "chosen" }}, doNothing},
		{"the target is lost", changes{stuck, running, func(s *situation) { s.order.Fence, s.order.TargetLost = "chosen", true }}, stopLeader},
		{"archiving during the next failover", changes{stuck, running, func(s *situation) { s.order.Timeline = 2 }}, stopLeader},
		{"that change has just begun", changes{stuck, running, func(s *situation) { s.order.Timeline, s.repairedAt = 2, now }}, doNothing},
		{"archiving after the promotion", changes{stuck, running, replaced}, rejoin},
		{"changed after the agent removed the guard", changes{stopped, unguarded, tampered, owed, replaced}, writeGuard},
		{"shut down in its recovery from a backend's crash", changes{stopped, unguarded, owed, func(s *situation) { s.server.wasFollower = true }}, writeGuard},
		{"filled with a copy of a leader", changes{stopped, unguarded, tampered, replaced}, needPerson},
		{"changed in a maintenance window", changes{stopped, unguarded, tampered, owed, maintenance}, doNothing},
		{"single-user mode after the agent removed the guard", changes{singleUser, unguarded, owed, replaced}, writeGuard},
		{"single-user mode after an operator removed it", changes{singleUser, unguarded, replaced}, doNothing},
		{"single-user mode with the guard", changes{singleUser, replaced}, doNothing},
		{"single-user mode and leave to resume", changes{singleUser, func(s *situation) { s.order.Resume, s.leaseUntil = 1, now.Add(time.Hour) }}, doNothing},
		{"another cluster's directory", changes{stopped, unguarded, isolated, func(s *situation) { s.lastSystem = 2 }}, needPerson},
		{"no coordinator since the window opened", changes{stopped, guardedInWindow, isolated}, doNothing},
		{"no coordinator since before the stop", changes{stopped, maintenance, isolated}, doNothing},
		{"a wrong token since before the stop", changes{stopped, maintenance, isolated, func(s *situation) { s.recordServerLease(now, time.Second) }}, doNothing},
		{"shut down in a window that the agent may not know of", changes{stopped, isolated, func(s *situation) { s.server.clean = true }}, doNothing},
		{"the coordinator is back in the window", changes{stopped, guardedInWindow}, removeGuard},
		{"the same after its restart", changes{stopped, guardedInWindow, func(s *situation) { s.order.Timeline = 0 }}, removeGuard},
		{"the same with a later timeline", changes{stopped, guardedInWindow, func(s *situation) { s.order.Timeline = 2 }}, doNothing},
		{"the same in single-user mode", changes{singleUser, guardedInWindow, func(s *situation) { s.server.hasStandbySignal = true }}, removeGuard},
		{"stopped in a window just before a switchover", changes{stopped, unguarded, maintenance, func(s *situation) { s.order.ShutDown = true }}, writeGuard},
		{"it has replaced the leader meanwhile", changes{stopped, guardedInWindow, replaced}, doNothing},
		{"a guard from before the window", changes{stopped, guardedInWindow, func(s *situation) { s.guardedInWindow = false }}, doNothing},
		{"replaced before the coordinator's restart", changes{stopped, guardedInWindow, replaced, (*situation).trackGuard, func(s *situation) {
			s.order = agentproto.Response{Coordinator: true, Promote: true, Maintenance: true}
		}}, doNothing},
		{"stopped and replaced in a window", changes{stopped, unguarded, owed, maintenance, replaced}, writeGuard},
		{"stopped by the fence in a window", changes{stopped, guardedInWindow, isolated, func(s *situation) { s.stoppedByUs = true }}, startServer},
		{"a new leader", changes{unguarded}, writeGuard},
		{"the end of its promotion", changes{unguarded, recovering}, doNothing},
		{"fenced during its recovery", changes{unguarded, recovering, suspended, func(s *situation) { s.order.Fence = "chosen" }}, stopLeader},
		{"a fence hook stops it", changes{suspended, func(s *situation) { s.order.Fence, s.toldToStop = "chosen", true }}, stopLeader},
		{"without a lease during its recovery", changes{unguarded, recovering, suspended, isolated}, doNothing},
		{"a node was added", changes{func(s *situation) { s.others = []string{"n4:1"} }}, writeGuard},
		{"not verified", changes{replaced, func(s *situation) { s.verified = false }}, verify},
		{"observe mode", changes{observe, replaced, stopped, unguarded}, doNothing},
		{"observe mode after promote mode", changes{observe}, removeGuard},
		{"a leader in a maintenance window", changes{maintenance}, removeGuard},
		{"a maintenance window without a coordinator", changes{maintenance, unguarded, isolated}, writeGuard},
		{"stopped in a maintenance window", changes{maintenance, stopped, unguarded}, doNothing},
		{"foreign WAL in the archive", changes{foreignWAL}, writeGuard},
		{"foreign WAL without a coordinator", changes{foreignWAL, dormant, isolated}, doNothing},
		{"foreign WAL and a stopped leader", changes{foreignWAL, stopped, dormant}, doNothing},
		{"foreign WAL and a replaced leader", changes{foreignWAL, stopped, dormant, replaced}, writeGuard},
		{"foreign WAL is gone", changes{dormant}, writeGuard},
		{"catches up with a backlog", changes{running, replaced, backlog}, stopForBacklog},
		{"stopped for its backlog", changes{stopped, replaced, stoppedForBacklog}, rejoin},
		{"stopped for a rejoin that cannot begin", changes{stopped, replaced, stoppedForBacklog, func(s *situation) { s.cannotRejoin = true }}, startServer},
		{"the same, but it has run since", changes{stopped, replaced, stoppedForBacklog, func(s *situation) { s.cannotRejoin, s.lastPID = true, 8 }}, rejoin},
		{"the same on a full disk", changes{stopped, replaced, stoppedForBacklog, func(s *situation) { s.cannotRejoin, s.lacksRoom = true, true }}, rejoin},
		{"streams with a backlog", changes{running, replaced, backlog, func(s *situation) { s.order.Following, s.hasLeftovers = true, true }}, rejoin},
		{"started again with a backlog", changes{running, replaced, backlog, stoppedForBacklog}, rejoin},
		{"a backlog in a maintenance window", changes{running, replaced, backlog, maintenance}, doNothing},
		{"suspended briefly", changes{suspended, isolated}, doNothing},
		{"suspended for long", changes{isolated, func(s *situation) { s.suspendedAt = now.Add(-10 * time.Second) }}, stopLeader},
		{"suspended and replaced", changes{suspended, replaced}, stopLeader},
		{"a crashed leader without its guard", changes{stopped, unguarded}, writeGuard},
		{"accepts writes during a failover", changes{bystander}, writeGuard},
		{"the same in a maintenance window", changes{bystander, maintenance}, writeGuard},
		{"a leftover recovery.signal in a window", changes{maintenance, func(s *situation) { s.server.hasRecoverySignal = true }}, removeSignal},
		{"stopped after it accepted writes during a failover", changes{bystander, stopped, func(s *situation) { s.guard.Rival = true }}, needPerson},
		{"a crashed leader", changes{stopped}, startServer},
		{"stopped until a window has just ended", changes{stopped, maintenance, func(s *situation) {
			s.recordResponse(agentproto.Response{Coordinator: true, Promote: true, Timeline: 1}, now, now)
		}}, doNothing},
		{"just crashed", changes{stopped, func(s *situation) { s.serverChanged = now }}, doNothing},
		{"a replaced leader", changes{stopped, replaced}, rejoin},
		{"a replaced leader without a coordinator", changes{stopped, replaced, isolated}, doNothing},
		{"a leader without a coordinator", changes{stopped, isolated}, startServer},
		{"a replaced leader that runs as a follower", changes{running, replaced}, rejoin},
		{"the same, with a backlog on a full disk", changes{running, replaced, func(s *situation) { s.lacksRoom = true }}, stopFollower},
		{"the same, once it is stopped", changes{stopped, replaced, func(s *situation) { s.lacksRoom, s.cannotRejoin = true, true }}, rejoin},
		{"a replaced leader that already follows", changes{running, replaced, func(s *situation) { s.order.Following = true }}, emptyGuard},
		{"replaced by an older timeline", changes{stopped, replaced, func(s *situation) { s.guard.Timeline = 3 }}, needPerson},
		{"promoted by hand before a leader change", changes{stopped, replaced, func(s *situation) { s.guard.Promoted = true }}, needPerson},
		{"the same, started as a follower", changes{running, replaced, func(s *situation) { s.guard.Promoted, s.guard.Rival, s.order.Following = true, true, true }}, stopFollower},
		{"a follower whose files are being deleted", changes{stopped, unguarded, replaced, func(s *situation) { s.server.wasFollower = true }}, needPerson},
		{"declared dead", changes{stopped, replaced, func(s *situation) { s.order.Dead = true }}, doNothing},
		{"a follower that was shut down before a leader change", changes{stopped, follower, replaced, func(s *situation) { s.server.clean = true }}, startServer},
		{"a follower that crashed before a leader change", changes{stopped, follower, replaced}, rejoin},
		{"the same, after a failed rejoin", changes{stopped, follower, replaced, func(s *situation) { s.startFailed = true }}, rejoin},
		{"the same, if no rejoin can begin", changes{stopped, follower, replaced, func(s *situation) { s.startFailed, s.cannotRejoin = true, true }}, startServer},
		{"a replaced leader, if no rejoin can begin", changes{stopped, replaced, func(s *situation) { s.startFailed, s.cannotRejoin = true, true }}, rejoin},
		{"a refused follower, if no rejoin can begin", changes{stopped, follower, replaced, refused, func(s *situation) { s.startFailed, s.cannotRejoin = true, true }}, rejoin},
		{"a refused follower without a leader", changes{stopped, follower, refused}, needPerson},
		{"a refused former leader without a coordinator", changes{stopped, refused, isolated}, needPerson},
		{"a follower that crashed after it", changes{stopped, follower, replaced, func(s *situation) { s.server.timeline = 2 }}, startServer},
		{"a crashed follower without a leader", changes{stopped, follower, func(s *situation) { s.order.Timeline = 2 }}, startServer},
		{"a stopped follower that was ahead", changes{stopped, follower, replaced, func(s *situation) { s.order.WasAhead = true }}, needPerson},
		{"a follower that was ahead", changes{running, follower, replaced, func(s *situation) { s.order.WasAhead, s.order.Rejoin = true, "stuck" }}, needPerson},
		{"a follower that does not start", changes{stopped, follower, replaced, func(s *situation) { s.startFailed, s.server.timeline = true, 2 }}, rejoin},
		{"the same, just after a base backup", changes{stopped, follower, replaced, func(s *situation) { s.startFailed, s.justCopied, s.server.timeline = true, true, 2 }}, startServer},
		{"the same, on an older timeline", changes{stopped, follower, replaced, func(s *situation) { s.startFailed, s.justCopied = true, true }}, rejoin},
		{"a follower that neither starts nor rejoins", changes{stopped, follower, replaced, func(s *situation) { s.startFailed, s.cannotRejoin, s.server.timeline = true, true, 2 }}, startServer},
		{"a diverged follower", changes{running, follower, replaced, func(s *situation) { s.order.Rejoin = "diverged" }}, rejoin},
		{"advice from before the last rejoin", changes{running, follower, replaced, func(s *situation) { s.order.Rejoin, s.repairedAt = "diverged", now }}, doNothing},
		{"an interrupted rejoin without a leader", changes{stopped, func(s *situation) { s.interrupted = true }}, doNothing},
		{"an interrupted rejoin", changes{stopped, replaced, func(s *situation) { s.interrupted = true }}, rejoin},
		{"a restore from a backup", changes{stopped, unguarded, replaced, func(s *situation) { s.server.isRestoring = true }}, needPerson},
		{"skipped WAL in a window", changes{running, replaced, maintenance, skipped}, stopFollower},
		{"skipped WAL, stopped in a window", changes{stopped, replaced, maintenance, skipped}, needPerson},
		{"skipped WAL without a leader", changes{stopped, skipped}, needPerson},
		{"skipped WAL with a leader", changes{stopped, replaced, skipped}, rejoin},
		{"skipped WAL under an earlier address", changes{stopped, replaced, skipped, func(s *situation) { s.guard, s.hasGuard = guard{}, false }}, rejoin},
		{"no skipped WAL in a window", changes{running, replaced, maintenance, func(s *situation) { s.cannotSkipWAL = true }}, clearRecord},
		{"an empty data directory", changes{replaced, unguarded, func(s *situation) { s.server = serverState{} }}, needPerson},
	} {
		s := &situation{now: now, hasGuard: true, guard: guard{Timeline: 1, Led: 1, Timeout: 3 * time.Second}, state: state{
			active: true, verified: true, timeout: 3 * time.Second, orderedAt: now, serverChanged: now.Add(-time.Hour),
			server: serverState{pid: 9, system: 1, timeline: 1, writable: true, ready: true, hasStandbySignal: true},
			order:  agentproto.Response{Coordinator: true, Promote: true, Timeline: 1},
		}}
		for _, change := range c.changes {
			change(s)
		}
		s.server.checkpointTimeline = s.server.timeline
		s.trackGuard()
		if got, why := planRepair(s); got != c.want {
			t.Errorf("%s: %q (%s), want %q", c.name, got, why, c.want)
		}
	}
}

// TestPlanKeepsInvariants checks the invariants of docs/agent.md in arbitrary situations.
func TestPlanKeepsInvariants(t *testing.T) {
	seen := map[action]bool{}
	random := rand.New(rand.NewPCG(1, 2))
	likely, unlikely, either := func() bool { return random.IntN(6) > 0 }, func() bool { return random.IntN(6) == 0 }, func() bool { return random.IntN(2) == 0 }
	now := time.Now()
	ago := func() time.Time { return now.Add(-[]time.Duration{0, time.Second, time.Hour}[random.IntN(3)]) }
	for range 200_000 {
		s := &situation{
			now: now, hasGuard: either(), guard: guard{Timeline: 1, Rival: unlikely(), Promoted: unlikely(), Restored: unlikely()}, busy: unlikely(), tampered: unlikely(), interrupted: unlikely(),
			startFailed: unlikely(), resumeFailed: unlikely(), stoppedByUs: unlikely(), hasLeftovers: either(), refused: unlikely(), justCopied: unlikely(), cannotRejoin: unlikely(),
			backlog: backlogState{marked: either(), stoppedPID: random.IntN(2)}, owesGuard: either(), guardedInWindow: either(),
			state: state{
				active: likely(), verified: likely(), timeout: 3 * time.Second, orderedAt: ago(), serverChanged: ago(), leaseUntil: ago().Add(time.Second), leaderPID: 1, lastPID: 1,
				server: serverState{
					pid: random.IntN(2), system: 1, writable: unlikely(), ready: either(), stopping: unlikely(), clean: either(), hasStandbySignal: likely(), isRestoring: unlikely(),
					wasFollower: either(),
				},
				order: agentproto.Response{Coordinator: likely(), Maintenance: unlikely(), Dead: unlikely(), Restored: unlikely(), ShutDown: unlikely(), Following: either(), Resume: lsn.LSN(random.IntN(2))},
			},
		}
		if either() {
			s.order.OtherLeader, s.order.Fence, s.order.Rejoin = "n2:1", "replaced", "diverged"
		}
		s.order.Timeline = 1 + random.Uint32N(2)
		s.lacksRoom, s.order.WasAhead, s.order.Bystander = unlikely(), unlikely(), unlikely()
		s.server.singleUser = s.server.pid != 0 && !s.server.writable && unlikely()
		s.hasGuard = s.hasGuard && (s.server.hasStandbySignal || unlikely())
		if s.hasGuard && unlikely() {
			s.guard.NoCheckpointOn, s.skippedWAL = 1, !s.server.writable && !s.busy && either()
		}
		s.trackGuard()
		next, why := planRepair(s)
		seen[next] = true
		mayLead := s.hasCurrentOrder(now) && s.order.Fence == "" && (s.order.Maintenance || s.hasLease(now))
		exposed := s.active && s.verified && s.owesGuard && !s.busy && !s.interrupted && !s.server.writable &&
			(s.server.pid == 0 || s.server.stopping || s.server.singleUser)
		usesData := next == startServer || next == resumeLeader || next == rejoin
		for invariant, broken := range map[string]bool{
			"a rejoin needs a recorded leader":       next == rejoin && (s.order.OtherLeader == "" || !s.hasCurrentOrder(now)),
			"only the node's directory is changed":   s.active && !s.verified && next != verify && next != doNothing,
			"someone else's directory is left alone": usesData && (s.busy || s.server.isRestoring && !s.interrupted || s.tampered && s.server.pid == 0),
			"only a leader with a lease resumes":     next == resumeLeader && (!s.hasLease(now) || s.order.Resume == 0 || !s.hasGuard || s.guard.Rival),
			"wrong rows are not served": s.skippedWAL && (next == startServer || next == emptyGuard ||
				next == doNothing && s.active && s.verified && s.server.runsAsFollower() && !s.server.singleUser),
			"a refused server stays stopped":         next == startServer && s.refused,
			"a replaced leader waits for an order":   next == startServer && !s.hasCurrentOrder(now) && s.order.Timeline > s.guard.Timeline,
			"a restored leader stays stopped":        next == startServer && (s.order.Restored || s.guard.Restored && !s.hasCurrentOrder(now)),
			"only a suspect follower is stopped":     next == stopFollower && (!s.order.Restored && !s.guard.Promoted && !s.skippedWAL && !s.lacksRoom || s.server.writable || !s.server.hasStandbySignal),
			"a stop for a backlog precedes a rejoin": next == stopForBacklog && (s.order.OtherLeader == "" || s.order.Maintenance || s.order.Following || s.server.writable),
			"only a leader loses its guard":          next == removeGuard && s.active && !mayLead,
			"a leader gets its guard back":           exposed && !mayLead && next != writeGuard && next != resumeLeader,
			"single-user mode is not interrupted":    s.server.singleUser && (usesData || next == stopFollower || next == stopForBacklog),
			"a follower never starts writable":       next == startServer && !s.server.hasStandbySignal,
		} {
			if broken {
				t.Fatalf("%s, but the plan is %q (%s) in %+v", invariant, next, why, s)
			}
		}
	}
	if !seen[startServer] || !seen[resumeLeader] || !seen[rejoin] || !seen[stopFollower] || !seen[stopForBacklog] || !seen[removeGuard] {
		t.Errorf("some repairs were never planned: %v", seen)
	}
}

func TestGuardRemembersARestoreUntilACoordinatorAnswers(t *testing.T) {
	var s state
	g := guard{}
	for _, step := range []struct{ coordinator, restored, want bool }{{true, true, true}, {false, false, true}, {true, false, false}} {
		s.order = agentproto.Response{Coordinator: step.coordinator, Restored: step.restored}
		if g = s.buildGuard(g); g.Restored != step.want {
			t.Errorf("%+v: %+v", step, g)
		}
	}
}

func TestMayDiscard(t *testing.T) {
	now := time.Now()
	s := state{timeout: 3 * time.Second, orderedAt: now}
	s.order.Losses = []agentproto.Loss{{Timeline: 2, Branch: 1000, Expected: 1050, Bytes: 500, Age: time.Minute}}
	before := now.Add(-61 * time.Second)
	for c, want := range map[rejoiner.DivergedCommit]bool{
		{Timeline: 2, Branch: 1000, End: 1500, Time: before}: true,
		{Timeline: 2, Branch: 1000, End: 1501, Time: before}: false,
		{Timeline: 2, Branch: 1000, End: 1051, Time: before}: true,
		{Timeline: 2, Branch: 1000, End: 1050, Time: before}: false,
		{Timeline: 2, Branch: 999, End: 1100, Time: before}:  false,
		{Timeline: 3, Branch: 1000, End: 1100, Time: before}: false,
		{Timeline: 2, Branch: 1000, End: 1100, Time: now}:    false,
	} {
		if s.mayDiscard(c) != want {
			t.Errorf("%+v: want %v", c, want)
		}
	}
}

func TestAgentThatCanGetNoLeaseDoesNotFence(t *testing.T) {
	now := time.Now()
	for _, c := range []struct{ wrongToken, loginRefused, fences bool }{{false, false, true}, {true, false, true}, {false, true, true}, {true, true, false}} {
		s := state{active: true, verified: true, trusted: true, timeout: 3 * time.Second, server: serverState{pid: 9, writable: true}, serverChanged: now.Add(-time.Hour)}
		if c.wrongToken {
			s.unprovenAt = now
		}
		if c.loginRefused {
			s.unreadableAt = now
		}
		if why, _ := s.explainFence(now); (why != "") != c.fences {
			t.Errorf("%+v: %q", c, why)
		}
	}
}

func TestNewAgentWaitsLongerForItsFirstLease(t *testing.T) {
	now := time.Now()
	for _, promoted := range []bool{false, true} {
		s := state{active: true, verified: true, timeout: 3 * time.Second}
		s.recordServerState(serverState{pid: 9, writable: !promoted}, now, now)
		s.recordServerState(serverState{pid: 9, writable: true}, now, now)
		early, _ := s.explainFence(now.Add(1200 * time.Millisecond))
		if late, _ := s.explainFence(now.Add(1500 * time.Millisecond)); (early != "") != promoted || late == "" {
			t.Errorf("promoted = %t: %q, then %q", promoted, early, late)
		}
	}
}

func TestOnlyPromotedServerWaitsForItsFirstLease(t *testing.T) {
	now := time.Now()
	s := state{active: true, verified: true, timeout: 3 * time.Second, server: serverState{pid: 9, writable: true}, serverChanged: now}
	if why, _ := s.explainFence(now); why != "" {
		t.Errorf("a promoted server is fenced: %s", why)
	}
	s.order.Resume, s.leaseUntil = 1000, now
	if why, _ := s.explainFence(now); why == "" {
		t.Error("a resumed leader outlasts its lease")
	}
}

// With several proxies, a lease can be as short as two thirds of cluster.lease, whatever failover.timeout is.
func TestShortLeaseIsRenewedInTime(t *testing.T) {
	for _, timeout := range []time.Duration{time.Second, 3 * time.Second, 15 * time.Second, time.Minute} {
		now := time.Now()
		s := state{verified: true, server: serverState{pid: 9, writable: true, ready: true}, serverChanged: now.Add(-time.Hour)}
		s.recordResponse(agentproto.Response{Coordinator: true, Promote: true, Timeout: timeout, Lease: min(timeout, 2*time.Second)}, now, now)
		for !s.needsProof(now) || !s.needsServerLease(now) {
			now = now.Add(s.pollInterval())
		}
		if why, _ := s.explainFence(now.Add(s.pollInterval())); why != "" {
			t.Errorf("failover.timeout %v: fenced before a renewal by other means: %s", timeout, why)
		}
	}
}

func TestLoweredTimeoutShortensTheLease(t *testing.T) {
	for timeout, fenced := range map[time.Duration]bool{time.Minute: false, 3 * time.Second: true} {
		now := time.Now()
		s := state{verified: true, server: serverState{pid: 9, writable: true}, serverChanged: now.Add(-time.Hour)}
		var wakes bool // the fence may be asleep until the longer lease ends
		for _, timeout := range []time.Duration{time.Minute, timeout} {
			wakes = s.recordResponse(agentproto.Response{Coordinator: true, Promote: true, Timeout: timeout, Lease: timeout}, now, now)
		}
		if why, _ := s.explainFence(now.Add(3 * time.Second)); (why != "") != fenced || wakes != fenced {
			t.Errorf("failover.timeout %v: %q, wakes the fence: %v", timeout, why, wakes)
		}
	}
}

// TestLeaseHolds delays, reorders and drops responses and proofs. The server may run only while a
// lease counts that was requested after the latest fence.
func TestLeaseHolds(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		const timeout = 3 * time.Second
		now := time.Unix(1000, 0)
		s := state{active: true, verified: true, timeout: timeout, server: serverState{pid: 9, writable: true}, serverChanged: now.Add(-time.Hour)}
		var allowedUntil, fencedAt time.Time
		for range 40 {
			now = now.Add(time.Duration(rapid.IntRange(1, 2000).Draw(rt, "pause")) * time.Millisecond)
			sentAt := now.Add(-time.Duration(rapid.IntRange(0, 4000).Draw(rt, "delay")) * time.Millisecond)
			response := agentproto.Response{Coordinator: true, Promote: true, Timeout: timeout}
			length := time.Duration(0)
			switch rapid.IntRange(0, 3).Draw(rt, "event") {
			case 0:
				length, response.Lease = timeout, timeout
				s.recordResponse(response, sentAt, now)
			case 1:
				length = agentproto.ProofLease(timeout)
				s.extendLease(sentAt, length)
			case 2:
				response.Fence = "replaced"
				if s.recordResponse(response, sentAt, now); s.orderedAt.Equal(sentAt) {
					allowedUntil, fencedAt = time.Time{}, now
				}
			}
			if sentAt.After(fencedAt) && sentAt.Add(length).After(allowedUntil) {
				allowedUntil = sentAt.Add(length)
			}
			why, recheck := s.explainFence(now)
			if why == "" && !now.Add(recheck).Before(allowedUntil) {
				rt.Fatalf("the server runs until %v, but may only until %v", now.Add(recheck), allowedUntil)
			}
			if why != "" && response.Lease > 0 && sentAt.Equal(s.orderedAt) && sentAt.After(fencedAt) && now.Sub(sentAt) < timeout/2 {
				rt.Fatalf("the server is suspended despite a new lease: %s", why)
			}
		}
	})
}

func FuzzLockFile(f *testing.F) {
	f.Add("12\n/data\n1700000000\n5432\n/tmp\n*\n  1 2\nready   \n")
	f.Fuzz(func(t *testing.T, text string) {
		if _, status := parseLockFile(text); status != "" && strings.Count(text, "\n") < 7 {
			t.Errorf("found status %q in an incomplete file", status)
		}
	})
}

func TestPromotionIsTheCoordinatorsOnlyAfterItsOrder(t *testing.T) {
	now := time.Now()
	s := state{server: serverState{timeline: 2}}
	for i, c := range []struct {
		order agentproto.Response
		rival bool
	}{
		{agentproto.Response{Epoch: 1, OtherLeader: "n1:5432"}, true},
		{agentproto.Response{Epoch: 2, Bystander: true}, true},
		{agentproto.Response{Epoch: 2}, false},
	} {
		c.order.Coordinator, c.order.Timeline = true, 1
		reportsAtOnce := s.recordResponse(c.order, now, now)
		if g, r := s.buildGuard(guard{}), s.buildRequest(now); g.Rival != c.rival || r.Unchosen != c.rival || !reportsAtOnce {
			t.Errorf("order %d: %+v, %+v, %v", i, g, r, reportsAtOnce)
		}
	}
}

func TestOnlyTheRecordedLeaderHasLed(t *testing.T) {
	for _, c := range []struct {
		order     agentproto.Response
		was, want uint32
	}{
		{agentproto.Response{Timeline: 1}, 0, 1},
		{agentproto.Response{Timeline: 1, Bystander: true}, 0, 0},
		{agentproto.Response{Timeline: 2, OtherLeader: "n2:1", Fence: "replaced"}, 0, 0},
		{agentproto.Response{Timeline: 2, OtherLeader: "n2:1", Fence: "replaced"}, 1, 1},
	} {
		s := state{server: serverState{timeline: 1}, order: c.order}
		if g := s.buildGuard(guard{Led: c.was}); g.Led != c.want {
			t.Errorf("%+v: %+v", c, g)
		}
	}
}

func TestForeignChangeOutlastsAFailedCommand(t *testing.T) {
	r := repairer{agent: &agent{Options: Options{Data: t.TempDir()}}, quietSince: time.Now().Add(-time.Minute)}
	for _, dir := range []string{"base", "global", "pg_wal"} {
		must(t, os.Mkdir(filepath.Join(r.Data, dir), 0o700))
	}
	s := &r.situation
	for _, s.busy = range []bool{false, true, false, false} {
		if s.tampered = r.detectTampering(); !s.tampered {
			t.Fatalf("forgotten with busy = %v", s.busy)
		}
	}
	s.busy = true
	r.detectTampering()
	must(t, os.WriteFile(filepath.Join(r.Data, rejoiner.OwnFilePrefix+"rejoined"), nil, 0o600))
	must(t, os.Chtimes(filepath.Join(r.Data, rejoiner.OwnFilePrefix+"rejoined"), time.Time{}, time.Now().Add(-time.Second)))
	if s.busy = false; r.detectTampering() {
		t.Error("remembered after a rejoin")
	}
}

func TestRejoinNoticesAWriteDuringItsBaseBackup(t *testing.T) {
	r := repairer{agent: &agent{Options: Options{Data: t.TempDir()}}}
	for _, dir := range []string{"base", "global", "pg_wal"} {
		must(t, os.Mkdir(filepath.Join(r.Data, dir), 0o700))
	}
	control := filepath.Join(r.Data, "global", "pg_control")
	must(t, os.WriteFile(control, nil, 0o600))
	began := time.Now()
	must(t, r.checkUnchanged(began))
	if r.detectTampering() {
		t.Fatal("nothing has changed")
	}

	for !findLastWrite(r.Data).After(began) { // file times come from a coarse clock
		must(t, os.WriteFile(control, []byte("restored"), 0o600))
	}
	if err := r.checkUnchanged(began); !errors.Is(err, errServerChanged) || !r.detectTampering() {
		t.Errorf("after a write: %v, tampered: %v", err, r.detectTampering())
	}
}

func TestRejoinEndsInAWindow(t *testing.T) {
	r := repairer{agent: &agent{state: state{timeout: time.Hour, orderedAt: time.Now(), order: agentproto.Response{Coordinator: true}}}}
	must(t, r.checkNoWindow())
	if r.state.order.Maintenance = true; r.checkNoWindow() == nil {
		t.Error("it goes on")
	}
}

func TestFenceOfARecoveringLeaderIsConfirmedOnlyWithItsGuard(t *testing.T) {
	for server, want := range map[serverState]uint64{{writable: true}: 7, {writable: true, becomesLeader: true}: 0, {hasStandbySignal: true}: 7} {
		s := state{verified: true, server: server, suspendedAt: time.Now(), order: agentproto.Response{Epoch: 7, Fence: "chosen"}}
		if got := s.buildRequest(time.Now()).FencedEpoch; got != want {
			t.Errorf("%+v: confirmed epoch %d, want %d", server, got, want)
		}
	}
}

func TestOnlyTheLeadersOwnPostmasterIsUntouched(t *testing.T) {
	leads, stopped := situation{state: state{server: serverState{pid: 7, writable: true, ready: true}}}, situation{}
	follows := func(pid int) situation { return situation{state: state{server: serverState{pid: pid, ready: true}}} }
	for name, c := range map[string]struct {
		steps []situation
		want  int
	}{
		"a backend has crashed":    {[]situation{leads, follows(7)}, 7},
		"it is stopped":            {[]situation{leads, stopped}, 7},
		"it was not seen to lead":  {[]situation{follows(7)}, 0},
		"its files have changed":   {[]situation{leads, {tampered: true}, stopped}, 0},
		"a command works on it":    {[]situation{leads, {busy: true}, stopped}, 0},
		"someone else has started": {[]situation{leads, stopped, follows(8), stopped}, 0},
	} {
		pid := 0
		for _, s := range c.steps {
			s.untouchedPID = pid
			pid = s.findUntouchedPID()
		}
		if pid != c.want {
			t.Errorf("%s: got %d, want %d", name, pid, c.want)
		}
	}
}

// A request that is built while the promoted server's state is being read still describes a follower.
func TestFenceForAFollowerDoesNotApplyAfterItsPromotion(t *testing.T) {
	start := time.Now()
	at := func(ms time.Duration) time.Time { return start.Add(ms * time.Millisecond) }
	for sent, fenced := range map[time.Duration]bool{15: false, 25: true} {
		s := state{verified: true, timeout: 3 * time.Second}
		s.recordServerState(serverState{pid: 9}, start, start)
		s.recordServerState(serverState{pid: 9, writable: true}, at(10), at(20))
		s.recordResponse(agentproto.Response{Coordinator: true, Promote: true, Fence: "another server is the leader"}, at(sent), at(30))
		if why, _ := s.explainFence(at(30)); (why != "") != fenced {
			t.Errorf("sent after %d ms: %q", sent, why)
		}
	}
}
