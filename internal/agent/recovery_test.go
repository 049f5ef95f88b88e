package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// holdInRecovery restarts a follower, and keeps it starting until release is called. Without its
// standby.signal, it looks like a leader in crash recovery, which no setting can hold up.
func holdInRecovery(t *testing.T, n *pgcluster.Node) (release func()) {
	t.Helper()
	must(t, n.Set(t.Context(), "restore_command", "touch begun; while test -e hold; do sleep 0.05; done; false"))
	must(t, n.Stop(pgcluster.Fast))
	begun := filepath.Join(n.DataDir(), "begun")
	must(t, errors.Join(os.RemoveAll(begun), n.WriteFile("hold", nil)))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := n.Start(ctx); !errors.Is(err, context.Canceled) {
		t.Fatalf("the start was not left to continue: %v", err)
	}
	eventually(t, "the recovery has begun", func() bool { _, err := os.Stat(begun); return err == nil })
	must(t, removeStandbySignal(n.DataDir()))
	if server := readServerState(n.DataDir()); !server.becomesLeader {
		t.Fatalf("the server is not taken for a recovering leader: %+v", server)
	}
	return func() { must(t, os.Remove(filepath.Join(n.DataDir(), "hold"))) }
}

func TestExitingAgentStopsARecoveryThatOutlastsTheLease(t *testing.T) {
	pgtest.Long(t)
	n := startSite(t, failover.Observe).nodes[1]
	for _, lease := range []time.Duration{time.Hour, 0} {
		release := holdInRecovery(t, n)
		a, err := newAgent(Options{Data: n.DataDir(), Node: n.Addr()})
		must(t, err)
		a.state.active, a.state.verified, a.state.leaseUntil = true, true, time.Now().Add(lease)
		done := make(chan error, 1)
		go func() { done <- a.newRepairer().prepareForExit(t.Context()) }()
		if lease > 0 {
			eventually(t, "the agent has seen the recovery", func() bool { s, _ := a.snapshot(); return s.server.becomesLeader })
			release()
		}
		must(t, <-done)
		if server := readServerState(a.Data); (server.pid != 0) != (lease > 0) || !server.hasStandbySignal {
			t.Fatalf("with a lease of %v: %+v", lease, server)
		}
	}
}

func TestNewAgentFencesARecoveryBeforeItsFirstLogin(t *testing.T) {
	s := startSite(t, failover.Promote)
	n := s.nodes[1]
	first := s.startAgent(1, 1)
	next, err := newAgent(Options{Data: n.DataDir(), Node: n.Addr()})
	must(t, err)
	eventually(t, "the directory is known to be the node's", next.wasVerifiedBefore)
	first.stop()
	defer holdInRecovery(t, n)()
	recovering := readServerState(next.Data).pid
	s.startAgent(1, 1)
	eventually(t, "the server is stopped and guarded", func() bool {
		server := readServerState(next.Data)
		return server.pid != recovering && server.hasStandbySignal
	})
}

func TestPostmasterWithoutAStatusIsStarting(t *testing.T) {
	t.Parallel()
	n := pgtest.Start(t, pgcluster.Options{}).Leader()
	lock := readLockFile(n.DataDir())
	pid, _ := parseLockFile(string(lock))
	must(t, n.Freeze()) // it would exit if it saw another process ID in its lock file
	defer func() { must(t, errors.Join(n.WriteFile("postmaster.pid", lock), n.Thaw())) }()
	for firstLine, singleUser := range map[int]bool{pid: false, -pid: true} {
		must(t, n.WriteFile("postmaster.pid", fmt.Appendln(nil, firstLine)))
		if s := readServerState(n.DataDir()); s.singleUser != singleUser || s.becomesLeader == singleUser || s.timeline != 1 {
			t.Errorf("with %d in the lock file: %+v", firstLine, s)
		}
	}
}
