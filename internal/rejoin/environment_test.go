package rejoin

import (
	"slices"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

func TestRunningServerKeepsItsEnvironment(t *testing.T) {
	s := newTestServer(t, pgcluster.Options{})
	first := s.newRejoin()
	first.Env = []string{"ONLY_THE_SERVER=1", "BOTH=server"}
	must(t, first.Follow(soon(t), ""))
	t.Setenv("BOTH", "shell")
	second := s.newRejoin()
	must(t, second.Follow(soon(t), ""))
	env := pgproc.ReadEnvironment(mustValue(second.findDataDir()).postmasterPID())
	if !slices.Contains(env, "ONLY_THE_SERVER=1") || slices.Contains(env, "BOTH=server") {
		t.Errorf("the server runs with %q", env)
	}
}

func TestArchiveCommandRunsOnlyAsForTheServer(t *testing.T) {
	s := newTestServer(t, pgcluster.Options{})
	for _, c := range []struct {
		command string
		env     []string
		runs    bool
	}{
		{"true $NOT_SET", nil, false},
		{"true $NOT_SET", []string{"OTHER=1"}, true}, // the server lacks it too
		{"true ${NOT_SET:-default}", nil, true},
		{"true %p /archive/%p", nil, false},
		{"true $PGDATA/%p", nil, true},
		{"true %p $PGDATA/%p /archive/%f", nil, true},
		{"(while test -e PG_VERSION; do sleep 0.1; done &)", nil, true}, // the job ends with the test
	} {
		s.appendLines("postgresql.auto.conf", "archive_mode = on", "archive_command = '"+c.command+"'")
		r := s.newRejoin()
		r.Env = c.env
		if err := mustValue(r.locateServer(soon(t))).runArchiveCommand(soon(t), "archive_command", s.path("file"), "file"); (err == nil) != c.runs {
			t.Errorf("%s with %q: %v", c.command, c.env, err)
		}
	}
}

func TestFindUnsetVariable(t *testing.T) {
	for command, want := range map[string]string{
		"cp %p /archive/$NOT_SET/%f":        "NOT_SET",
		"$PATH $PGDATA ${NOT_SET}":          "NOT_SET",
		"cp %p ${NOT_SET:-/archive}/%f":     "",
		"NOT_SET=/archive; cp %p $NOT_SET/": "",
		"cp %p /archive/%f.$$ $(hostname)":  "",
	} {
		if got := findUnsetVariable(command); got != want {
			t.Errorf("%s: %q", command, got)
		}
	}
}
