package agent

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
)

func TestSignalWatch(t *testing.T) {
	var w signalWatch
	missing, first, second := time.Time{}, time.Unix(1, 0), time.Unix(2, 0)
	for _, step := range []struct {
		what      string
		pid       int
		modified  time.Time
		requested bool
	}{
		{"the first look", 1, first, false},
		{"no change", 1, first, false},
		{"touched", 1, second, true},
		{"later", 1, second, true},
		{"deleted", 1, missing, false},
		{"created", 1, first, true},
		{"restarted as a follower", 0, first, true},
		{"the leader again", 2, second, false},
		{"stopped", 0, second, false},
		{"touched while stopped", 0, first, false},
	} {
		if w.update(step.pid, step.modified); w.requested != step.requested {
			t.Errorf("%s: %+v", step.what, w)
		}
	}
}

// TestLeaderRestartsAsLeaderInMaintenanceWindow is the control.
func TestOperatorsStandbySignalStays(t *testing.T) {
	s := startSteadySite(t)
	a, data := s.startAgent(0, 0), s.nodes[0].DataDir()
	s.awaitGuard(0)
	polls := a.answered.Load()
	eventually(t, "the agent has reported the guard", func() bool { return a.answered.Load() > polls+3 && s.runner.Status().Nodes[0].Agent })
	must(t, s.election.Maintain(t.Context(), election.Maintenance{Until: time.Now().Add(time.Hour)}))
	eventually(t, "the window removes the guard", func() bool {
		return !readServerState(data).hasStandbySignal && s.runner.AwaitLeaderRestartable(t.Context()) == nil
	})
	must(t, os.WriteFile(filepath.Join(data, guardFile), nil, 0o666))
	s.awaitGuard(0)
}

func TestLeaderThatShouldFollowDoesNotResume(t *testing.T) {
	for _, requested := range []bool{false, true} {
		s := situation{now: time.Now(), hasGuard: true, signal: signalWatch{requested: requested}}
		s.active, s.verified, s.server.pid = true, true, 1
		if s.wantsToResume() == requested {
			t.Errorf("with requested = %v, it resumes: %[1]v", requested)
		}
	}
}

func TestFollowersStandbySignalIsPutBack(t *testing.T) {
	s := startSteadySite(t)
	s.startAgent(1, 1)
	data := s.nodes[1].DataDir()
	must(t, os.Remove(filepath.Join(data, guardFile)))
	eventually(t, "the file is back", func() bool { return readServerState(data).hasStandbySignal })
}

func TestFenceUndoesATouchUnlessTheOperatorStopsTheServer(t *testing.T) {
	for _, toldToStop := range []bool{false, true} {
		r := (&agent{Options: Options{Data: t.TempDir(), Log: slog.New(slog.DiscardHandler)}}).newRepairer()
		s := &r.situation
		s.server.writable, s.signal.requested, s.toldToStop = true, true, toldToStop
		must(t, r.carryOut(t.Context(), stopLeader, "its lease has not returned"))
		if s.signal.requested != toldToStop {
			t.Errorf("told to stop: %v; the touch still counts: %v", toldToStop, s.signal.requested)
		}
	}
}
