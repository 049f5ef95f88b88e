package agent

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/agentproto"
)

func TestRecoveryInPlaceEndsWithItsLease(t *testing.T) {
	s := startSite(t, failover.Observe)
	a, err := newAgent(Options{Data: s.nodes[1].DataDir()})
	must(t, err)
	r := repairer{agent: a}
	r.situation.timeout = time.Minute
	must(t, removeStandbySignal(a.Data))
	for _, lease := range []time.Duration{0, time.Hour} {
		a.state.leaseUntil = time.Now().Add(lease)
		if leads, err := r.recoverInPlace(t.Context()); leads != (lease > 0) || (err == nil) != leads {
			t.Fatalf("with a lease of %v: leads is %v, the error is %v", lease, leads, err)
		}
	}
}

func TestRepeatedOrderWakesTheFenceOnceTheServerIsWritable(t *testing.T) {
	now := time.Now()
	s := state{order: agentproto.Response{Coordinator: true, Promote: true, Fence: "chosen"}, orderedAt: now}
	s.recordServerState(serverState{pid: 1, writable: true}, now, now)
	for _, want := range []bool{true, false} {
		if now = now.Add(time.Millisecond); s.recordResponse(s.order, now, now) != want {
			t.Errorf("the order wakes the fence: %v, want %v", !want, want)
		}
	}
}

func TestRecentCrashesDoNotHoldUpAnAbandonedSwitchover(t *testing.T) {
	now := time.Now()
	s := situation{now: now, hasGuard: true, resumedAt: [2]time.Time{now, now}, state: state{active: true, verified: true, timeout: time.Second}}
	for pid, want := range map[int]bool{0: false, 7: true} {
		if s.guard.ShutDownPID = pid; s.wantsToResume() != want {
			t.Errorf("after the shutdown of postmaster %d: %v", pid, !want)
		}
	}
}
