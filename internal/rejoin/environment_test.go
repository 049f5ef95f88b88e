package rejoin

import (
	"os"
	"os/exec"
	"slices"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// newRejoinInShell returns a rejoin whose programs inherit this process's variables, as they do outside the tests.
func (s *testServer) newRejoinInShell() *Rejoin {
	r := s.newRejoin()
	r.Command = func(program string, args ...string) *exec.Cmd {
		cmd := s.node.Command(program, args...)
		cmd.Env = append(os.Environ(), cmd.Env...)
		return cmd
	}
	return r
}

func TestRunningServerKeepsItsEnvironment(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{})
	first := s.newRejoin()
	first.Env = []string{"ONLY_THE_SERVER=1", "BOTH=server", "PGPASSWORD=old"}
	must(t, first.Run(soon(t)))
	must(t, first.Start(soon(t), ""))
	t.Setenv("BOTH", "shell")
	t.Setenv("ONLY_THE_SHELL", "1")
	t.Setenv("PGSSLCOMPRESSION", "0") // the login works without it
	t.Setenv("PGPORT", "1")
	t.Setenv("PGAPPNAME", "shell")
	second := s.newRejoinInShell()
	must(t, second.Follow(soon(t), ""))
	env := pgproc.ReadEnvironment(mustValue(second.findDataDir()).postmasterPID())
	for variable, want := range map[string]bool{
		"ONLY_THE_SERVER=1": true, "BOTH=server": true, "PGPASSWORD=old": true,
		"PGSSLCOMPRESSION=0": false, "PGPORT=1": false, "PGAPPNAME=shell": false, "ONLY_THE_SHELL=1": false,
	} {
		if slices.Contains(env, variable) != want {
			t.Errorf("%s: want %v; the server runs with %q", variable, want, env)
		}
	}
}

func TestServerGetsTheVariablesThatItsLoginNeeds(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{})
	must(t, s.leader.WriteFile("services", []byte("[rewind]\nuser=postgres\n")))
	r := s.newRejoinInShell()
	must(t, r.Run(soon(t)))
	s.appendLines("postgresql.auto.conf", "primary_conninfo = ''")
	t.Setenv("PGSERVICEFILE", s.leader.DataDir()+"/services")
	t.Setenv("ONLY_THE_SHELL", "1")
	r.Source += "&service=rewind"
	r.Env = []string{"PGPASSWORD=old"}
	must(t, r.Follow(soon(t), ""))
	env := pgproc.ReadEnvironment(mustValue(r.findDataDir()).postmasterPID())
	if !hasVariable(env, "PGSERVICEFILE") || hasVariable(env, "PGPASSWORD") || hasVariable(env, "ONLY_THE_SHELL") {
		t.Errorf("the server runs with %q", env)
	}
}

func TestCheckKeepsPort(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{})
	r := s.newRejoin()
	r.Env = []string{"PGPORT=1"}
	must(t, r.Follow(soon(t), ""))
	must(t, r.CheckKeepsNameAndPort(soon(t))) // the configuration sets the port
	s.appendLines("postgresql.auto.conf", "port = 5432")
	if err := r.CheckKeepsNameAndPort(soon(t)); err == nil {
		t.Error("a start would move the server, and the check passes")
	}
}

func TestStartGivesTheServerNoNewPassword(t *testing.T) {
	pgtest.Long(t)
	for _, own := range []string{"OTHER=1", "PGPASSWORD=server"} {
		s := newTestServer(t, pgcluster.Options{})
		r := s.newRejoinInShell()
		r.Env = []string{own}
		must(t, r.Run(soon(t)))
		t.Setenv("PGPASSWORD", "agent")
		must(t, r.Start(soon(t), ""))
		if env := pgproc.ReadEnvironment(mustValue(r.findDataDir()).postmasterPID()); !slices.Contains(env, own) || slices.Contains(env, "PGPASSWORD=agent") {
			t.Errorf("the server runs with %q", env)
		}
	}
}

func TestCheckSharesVariables(t *testing.T) {
	t.Setenv("BOTH", "1")
	t.Setenv("MOVED", "old")
	t.Setenv("ONLY_OURS", "1")
	for command, fails := range map[string]bool{
		`sh -c 'cp %p $SERVER/%f'`:        true,
		`cp %p $MOVED/%f`:                 true,
		`cp %p ${ONLY_OURS:-/tmp}/%f`:     true,
		`PATH=$PATH:/opt push %p`:         false,
		`cp %p ${SERVER:-/tmp}/%f`:        true,
		`sh -c 'cp $PGDATA/%p $BOTH/$NO'`: false,
	} {
		if err := checkSharesVariables(command, []string{"SERVER=1", "BOTH=1", "PGDATA=1", "MOVED=new", "PATH=/"}); (err != nil) != fails {
			t.Errorf("%s: %v", command, err)
		}
	}
}

func TestCheckKeepsName(t *testing.T) {
	t.Setenv("PGPORT", "")
	for _, c := range []struct {
		own, server string
		fails       bool
	}{{"", "OTHER=1", false}, {"", "PGAPPNAME=db1", true}, {"db1", "OTHER=1", true}, {"db1", "PGAPPNAME=db2", true}, {"db1", "PGAPPNAME=db1", false}} {
		t.Setenv("PGAPPNAME", c.own)
		if err := (&Rejoin{Env: []string{c.server}}).CheckKeepsNameAndPort(soon(t)); (err != nil) != c.fails {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestArchiveCommandRunsOnlyAsForTheServer(t *testing.T) {
	pgtest.Long(t)
	t.Setenv("ONLY_OURS", "1")
	s := newTestServer(t, pgcluster.Options{})
	for _, c := range []struct {
		command string
		env     []string
		runs    bool
	}{
		{"true $NOT_SET", nil, false},
		{"true $NOT_SET | true", []string{"OTHER=1"}, false}, // the server may have been started without it
		{"true $NOT_SET", []string{"NOT_SET="}, true},
		{"true ${NOT_SET:-default}", nil, true},
		{"test ${ONLY_OURS:-default} = default", []string{"OTHER=1"}, true},
		{"true $ONLY_OURS", []string{"OTHER=1"}, false},
		{"true $ONLY_OURS", nil, true},
		{"printenv ONLY_OURS", []string{"OTHER=1"}, false}, // as a script or a backup tool reads it
		{"printenv ONLY_OURS", nil, true},
		{"true %p /archive/%p", nil, false},
		{"true $PGDATA/%p", nil, true},
		{"true %p $PGDATA/%p /archive/%f", nil, true},
		{"(while test -e PG_VERSION; do sleep 0.1; done &)", nil, true}, // the job ends with the test
	} {
		s.appendLines("postgresql.auto.conf", "archive_mode = on", "archive_command = '"+c.command+"'")
		r := s.newRejoinInShell()
		r.Env = c.env
		if err := mustValue(r.locateServer(soon(t))).runArchiveCommand(soon(t), "archive_command", s.path("file"), "file"); (err == nil) != c.runs {
			t.Errorf("%s with %q: %v", c.command, c.env, err)
		}
	}
}

func TestServerGetsTheMissingOOMVariables(t *testing.T) {
	own := []string{"PG_OOM_ADJUST_FILE=/proc/self/oom_score_adj", "PG_OOM_ADJUST_VALUE=0", "OTHER=1"}
	if got := listOOMVariables(own, []string{"PG_OOM_ADJUST_VALUE=100"}); len(got) != 1 || got[0] != own[0] {
		t.Error(got)
	}
}
