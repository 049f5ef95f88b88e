package agent

import (
	"log/slog"
	"testing"
	"time"
)

func TestGuardIsOwedUntilItReturnsOrTheDirectoryIsReplaced(t *testing.T) {
	for server, want := range map[serverState]bool{
		{system: 1}:                         true,
		{system: 1, hasStandbySignal: true}: false,
		{system: 1, isRestoring: true}:      false,
		{system: 2}:                         false,
		{}:                                  false,
	} {
		for _, before := range []serverState{{system: 1, pid: 7, writable: true}, {system: 1}} {
			s := situation{state: state{server: before, lastSystem: 1}}
			s.trackGuard()
			s.server, s.tampered = server, true
			if s.trackGuard(); s.owesGuard != want {
				t.Errorf("from %+v to %+v: the guard is owed: %v", before, server, !want)
			}
		}
	}
}

func TestServerWithoutAnOrderDoesNotDefineTheCluster(t *testing.T) {
	for _, ordered := range []bool{false, true} {
		now, other := time.Now(), serverState{pid: 7, ready: true, system: 2}
		s := state{lastSystem: 1}
		s.recordServerState(other, now, now)
		if ordered {
			s.orderedAt = now.Add(time.Second)
		}
		if s.recordServerState(other, now.Add(2*time.Second), now.Add(2*time.Second)); s.holdsOtherCluster() == ordered {
			t.Errorf("with an order: %v; the cluster is %d", ordered, s.lastSystem)
		}
	}
}

func TestRemovedGuardIsOwedEvenIfTheFilesHaveChanged(t *testing.T) {
	r := repairer{agent: &agent{Options: Options{Data: t.TempDir(), Log: slog.New(slog.DiscardHandler)}}}
	s := &r.situation
	s.server.pid = 7 // skips the search for another server
	must(t, r.carryOut(t.Context(), removeGuard, "a window"))
	s.server, s.tampered = serverState{system: 1}, true
	if s.trackGuard(); !s.owesGuard {
		t.Error("the guard would not return")
	}
}
