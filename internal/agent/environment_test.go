package agent

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestFormerLeaderGetsBackTheVariablesThatItsStartLacked(t *testing.T) {
	t.Setenv("BUCKET", "a")
	t.Setenv("PGPASSWORD", "of another role")
	shell := []string{"OTHER=1"}
	const both = "BUCKET\nPGPASSWORD"
	for name, c := range map[string]struct {
		env             serverEnvironment
		ledWith, leader string
		start, archive  bool
	}{
		"led with it":         {serverEnvironment{shell, true}, both, "n2", true, true},
		"led without it":      {serverEnvironment{shell, true}, "OTHER", "n2", false, false},
		"no record":           {serverEnvironment{shell, true}, "", "n2", false, false},
		"has another now":     {serverEnvironment{[]string{"BUCKET=b"}, true}, both, "n2", false, false},
		"was only restarted":  {serverEnvironment{shell, true}, both, "", false, true},
		"is a follower again": {serverEnvironment{shell, false}, both, "n2", false, true},
		"was never seen":      {serverEnvironment{}, both, "n2", false, false},
	} {
		a, s := &agent{Options: Options{Data: t.TempDir()}}, &state{env: c.env}
		must(t, os.WriteFile(filepath.Join(a.Data, variablesFile), []byte(c.ledWith), 0o600))
		s.order.OtherLeader = c.leader
		start, archive := a.serverVariables(s), a.formerLeaderVariables(s)
		if slices.Contains(start, "BUCKET=a") != c.start || slices.Contains(archive, "BUCKET=a") != c.archive ||
			slices.Contains(archive, "PGPASSWORD=of another role") {
			t.Errorf("%s: wrong variables", name)
		}
	}
}

func TestNamesOfVariablesAreRecordedOnlyForAVerifiedLeader(t *testing.T) {
	for _, c := range []struct{ writable, verified bool }{{true, true}, {true, false}, {false, true}} {
		a := &agent{Options: Options{Node: "n1", Data: t.TempDir()}}
		if c.verified {
			a.claimDirectory()
		}
		a.recordServerEnv(serverState{pid: os.Getpid(), writable: c.writable})
		names := a.readLeaderVariableNames()
		if slices.Contains(names, "PATH") != (c.writable && c.verified) || strings.Contains(strings.Join(names, ""), "=") {
			t.Errorf("%+v: %d names", c, len(names))
		}
	}
}
