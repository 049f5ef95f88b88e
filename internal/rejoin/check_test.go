package rejoin

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestCheckHostNoticesWhatALeaderIgnores(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{})
	r, conf := s.newRejoin(), filepath.Join(s.node.DataDir(), autoConf)
	expect := func(settings, want string) {
		t.Helper()
		must(t, os.WriteFile(conf, []byte(settings), 0o600))
		if err := r.CheckHost(soon(t)); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", settings, err)
		}
	}
	expect("", "")
	expect("hot_standby = off", "set hot_standby = on")
	expect("archive_mode = on\narchive_command = 'test -e standby.signal || cp %p /archive'", "must not depend on standby.signal")
	for command, want := range map[string]string{
		"rm -f x": "", "if true; then :; fi": "", "A=1 /bin/sh x": "", "/missing %r": "cannot run", "missing": "cannot run", "./PG_VERSION": "cannot run",
		"/missing || true": "", "/missing>log": "cannot run", "/bin": "cannot run",
	} {
		expect("recovery_end_command = '"+command+"'", want)
	}
	if mustValue(r.locateServer(soon(t))).major < 16 {
		expect("promote_trigger_file = 'trigger'", "")
		must(t, os.WriteFile(filepath.Join(s.node.DataDir(), "trigger"), nil, 0o600))
		expect("promote_trigger_file = 'trigger'", "would promote itself")
	}
}

func TestConnectionStringThatOnlyPgxAcceptsIsNoticed(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, follower := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	r := u.newRejoin(follower, leader)
	source := mustValue(pgops.ParseConninfo(r.Source)).String()
	for option, valid := range map[string]bool{"keepalives_idle=5": true, "keepalive_idle=5": false, "keepalives_idle=5s": false} {
		r.Source = source + " " + option
		if err := r.CheckSource(soon(t)); valid && err != nil || !valid && (!errors.Is(err, ErrConninfo) || !strings.Contains(err.Error(), "_idle")) {
			t.Errorf("%s: %v", option, err)
		}
		j := job{localServer: &localServer{Rejoin: r}, leader: &leaderConn{Rejoin: r, info: mustValue(parseLeaderConninfo(source))}}
		if got := j.choosePrimaryConninfo(soon(t), r.Source).String(); strings.Contains(got, "_idle") != valid {
			t.Errorf("%s: primary_conninfo becomes %s", option, got)
		}
	}
}
