package agent

import (
	"os"
	"slices"
	"testing"
)

func TestFormerLeaderGetsBackTheVariablesThatItsStartLacked(t *testing.T) {
	t.Setenv("BUCKET", "a")
	t.Setenv("PGPASSWORD", "of another role")
	shell := []string{"OTHER=1"}
	for name, c := range map[string]struct {
		env            serverEnvironment
		leader         string
		start, archive bool
	}{
		"after a reboot":      {serverEnvironment{last: shell, guarded: true}, "n2", true, true},
		"led with it":         {serverEnvironment{shell, []string{"BUCKET=a"}, true}, "n2", true, true},
		"led without it":      {serverEnvironment{shell, shell, true}, "n2", false, false},
		"led with another":    {serverEnvironment{shell, []string{"BUCKET=b"}, true}, "n2", false, false},
		"has another now":     {serverEnvironment{[]string{"BUCKET=b"}, []string{"BUCKET=a"}, true}, "n2", false, false},
		"was only restarted":  {serverEnvironment{shell, []string{"BUCKET=a"}, true}, "", false, true},
		"is a follower again": {serverEnvironment{shell, []string{"BUCKET=a"}, false}, "n2", false, true},
		"was never seen":      {serverEnvironment{}, "n2", false, false},
	} {
		s := state{env: c.env}
		s.order.OtherLeader = c.leader
		start, archive := s.serverVariables(), c.env.forFormerLeader()
		if slices.Contains(start, "BUCKET=a") != c.start || slices.Contains(archive, "BUCKET=a") != c.archive ||
			slices.Contains(archive, "PGPASSWORD=of another role") {
			t.Errorf("%s: wrong variables", name)
		}
	}
}

func TestOnlyALeadersVariablesCountAsThoseThatItLedWith(t *testing.T) {
	for _, writable := range []bool{false, true} {
		a := &agent{Options: Options{Data: t.TempDir()}}
		a.recordServerEnv(serverState{pid: os.Getpid(), writable: writable})
		if s, _ := a.snapshot(); s.env.last == nil || (s.env.led != nil) != writable {
			t.Errorf("writable = %v: %d variables, and %d as the leader", writable, len(s.env.last), len(s.env.led))
		}
	}
}
