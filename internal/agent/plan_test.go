package agent

import (
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
)

func TestPlanRepair(t *testing.T) {
	now := time.Now()
	stopped := func(s *situation) { s.server = serverState{system: 1, timeline: 1, hasStandbySignal: true} }
	running := func(s *situation) { s.server.writable = false }
	replaced := func(s *situation) { s.order.OtherLeader, s.order.Timeline, s.order.Fence = "n2:1", 2, "replaced" }
	unguarded := func(s *situation) { s.hasGuard, s.server.hasStandbySignal = false, false }
	follower := func(s *situation) { s.hasGuard = false }
	suspended := func(s *situation) { s.suspendedAt = now.Add(-time.Second) }
	isolated := func(s *situation) { s.orderedAt = now.Add(-time.Minute) }
	maintenance := func(s *situation) { s.order.Maintenance = true }
	observe := func(s *situation) { s.active, s.order.Promote = false, false }
	type changes []func(*situation)
	for _, c := range []struct {
		name    string
		changes changes
		want    action
	}{
		{"a healthy leader", nil, doNothing},
		{"a new leader", changes{unguarded}, writeGuard},
		{"a node was added", changes{func(s *situation) { s.others = []string{"n4:1"} }}, writeGuard},
		{"not verified", changes{replaced, func(s *situation) { s.verified = false }}, verify},
		{"observe mode", changes{observe, replaced, stopped, unguarded}, doNothing},
		{"observe mode after promote mode", changes{observe}, removeGuard},
		{"a leader in a maintenance window", changes{maintenance}, removeGuard},
		{"a maintenance window without a coordinator", changes{maintenance, unguarded, isolated}, writeGuard},
		{"stopped in a maintenance window", changes{maintenance, stopped, unguarded}, doNothing},
		{"suspended briefly", changes{suspended, isolated}, doNothing},
		{"suspended for long", changes{isolated, func(s *situation) { s.suspendedAt = now.Add(-10 * time.Second) }}, stopLeader},
		{"suspended and replaced", changes{suspended, replaced}, stopLeader},
		{"a crashed leader without its guard", changes{stopped, unguarded}, writeGuard},
		{"a crashed leader", changes{stopped}, startServer},
		{"just crashed", changes{stopped, func(s *situation) { s.serverChanged = now }}, doNothing},
		{"a replaced leader", changes{stopped, replaced}, rejoin},
		{"a replaced leader that runs as a follower", changes{running, replaced}, rejoin},
		{"a replaced leader that already follows", changes{running, replaced, func(s *situation) { s.order.Following = true }}, emptyGuard},
		{"replaced by an older timeline", changes{stopped, replaced, func(s *situation) { s.guard.Timeline = 3 }}, needPerson},
		{"declared dead", changes{stopped, replaced, func(s *situation) { s.order.Dead = true }}, doNothing},
		{"a stopped follower", changes{stopped, follower, replaced}, startServer},
		{"a follower that does not start", changes{stopped, follower, replaced, func(s *situation) { s.startFailed = true }}, rejoin},
		{"a diverged follower", changes{running, follower, replaced, func(s *situation) { s.order.Rejoin = "diverged" }}, rejoin},
		{"advice from before the last rejoin", changes{running, follower, replaced, func(s *situation) { s.order.Rejoin, s.repairedAt = "diverged", now }}, doNothing},
		{"an interrupted rejoin without a leader", changes{stopped, func(s *situation) { s.interrupted = true }}, doNothing},
		{"an interrupted rejoin", changes{stopped, replaced, func(s *situation) { s.interrupted = true }}, rejoin},
		{"a restore from a backup", changes{stopped, unguarded, replaced, func(s *situation) { s.server.isRestoring = true }}, doNothing},
		{"an empty data directory", changes{replaced, unguarded, func(s *situation) { s.server = serverState{} }}, needPerson},
	} {
		s := &situation{now: now, hasGuard: true, guard: guard{Timeline: 1, Timeout: 3 * time.Second}, state: state{
			active: true, verified: true, timeout: 3 * time.Second, orderedAt: now, serverChanged: now.Add(-time.Hour),
			server: serverState{pid: 9, system: 1, timeline: 1, writable: true, ready: true, hasStandbySignal: true},
			order:  agentproto.Response{Coordinator: true, Promote: true, Timeline: 1},
		}}
		for _, change := range c.changes {
			change(s)
		}
		if got, why := planRepair(s); got != c.want {
			t.Errorf("%s: %q (%s), want %q", c.name, got, why, c.want)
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
