package rejoin

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

func TestCheckHostNoticesWhatALeaderIgnores(t *testing.T) {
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
	if mustValue(r.locateServer(soon(t))).major < 16 {
		expect("promote_trigger_file = 'trigger'", "")
		must(t, os.WriteFile(filepath.Join(s.node.DataDir(), "trigger"), nil, 0o600))
		expect("promote_trigger_file = 'trigger'", "would promote itself")
	}
}
