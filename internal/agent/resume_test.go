package agent

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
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

// The coordinator withdraws its consent while the agent checks the WAL, and may give it again.
func TestWithdrawnResumeIsNoFailure(t *testing.T) {
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{})
	n := cluster.Leader()
	must(t, n.Stop(pgcluster.Fast))
	a, err := newAgent(Options{Node: n.Addr(), Data: n.DataDir(), Bin: filepath.Dir(cluster.Program("postgres")), Command: n.Command})
	must(t, err)
	for resume, fails := range map[lsn.LSN]bool{0: false, 1: true} { // the second has no lease
		a.state.order.Resume = resume
		r := repairer{agent: a, quietSince: time.Now()}
		r.situation.timeout, r.situation.guard.Timeline = time.Minute, 1
		if err := r.carryOut(t.Context(), resumeLeader, ""); errors.Is(err, errServerChanged) == fails || r.situation.resumeFailed != fails {
			t.Errorf("with the order %v: %v; it counts as failed: %v", resume, err, r.situation.resumeFailed)
		}
	}
}
