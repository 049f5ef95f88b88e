package pgcluster_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// A node controls a server that pg_ctl has started.
func TestExternalStart(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{})
	n := c.Leader()
	pgtest.Must(t, n.Stop(pgcluster.Fast))
	out, err := n.HostCommand(c.Program("pg_ctl"), "restart", "-D", n.DataDir(), "-l", filepath.Join(n.DataDir(), "log")).CombinedOutput()
	if err != nil || !n.Running() {
		t.Fatalf("running: %v, %v: %s", n.Running(), err, out)
	}
	if err := n.Start(t.Context()); err == nil || !strings.Contains(err.Error(), "already running") {
		t.Errorf("a second start: %v", err)
	}
	pgtest.Must(t, n.Stop(pgcluster.Immediate))
	if n.Running() {
		t.Error("the server runs after Stop")
	}
}
