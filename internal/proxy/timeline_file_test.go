package proxy

import (
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestOldLeaderAfterRestart checks that with monitor.memory a restarted proxy does not accept a
// former leader as the leader, even if no other server is reachable.
func TestOldLeaderAfterRestart(t *testing.T) {
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 1})
	old, next := cluster.Nodes()[0], cluster.Nodes()[1]
	file := filepath.Join(t.TempDir(), "timeline")
	starts := func(memory string, status int, text string) {
		t.Helper()
		c := mustLoad(t, config.Source{
			Nodes:     []string{old.Addr(), next.Addr()},
			Overrides: []string{"listen=127.0.0.1:0", "http=127.0.0.1:0", "monitor.interval=20ms", "monitor.memory=" + memory},
		})
		p, err := startProxy(c, config.NewLogger(c.Log, c.Log.Level, io.Discard))
		pgtest.Must(t, err)
		defer p.Close(0)
		proxytest.WaitReady(t, p.http.Addr().String(), status, text)
	}
	starts(file, 200, "leader "+old.Addr())
	pgtest.Must(t, old.Stop(pgcluster.Fast))
	pgtest.Must(t, next.Promote(pgtest.Soon(t)))
	starts(file, 200, "leader "+next.Addr())
	pgtest.Must(t, next.Kill())
	pgtest.Must(t, old.Start(pgtest.Soon(t)))
	starts(file, 503, "timeline 2 exists")
	starts("", 200, "leader "+old.Addr()) // control: without the file the proxy cannot know

	pgtest.Must(t, os.WriteFile(file, []byte("something else"), 0o600))
	c := mustLoad(t, config.Source{Nodes: []string{old.Addr()}, Overrides: []string{"listen=127.0.0.1:0", "monitor.memory=" + file}})
	if p, err := startProxy(c, config.NewLogger(c.Log, c.Log.Level, io.Discard)); err == nil {
		p.Close(time.Second)
		t.Error("an invalid timeline file was accepted")
	}
}

func TestFailedWriteOfTheTimelineFileIsReportedAndRepeated(t *testing.T) {
	t.Parallel()
	obstacle := filepath.Join(t.TempDir(), "state")
	pgtest.Must(t, os.WriteFile(obstacle, nil, 0o600))
	m := timelineFile{path: filepath.Join(obstacle, "timeline"), changed: make(chan struct{}, 1)}
	m.startWriter(nil, nil)
	defer m.close()
	want := lagwatch.Timeline{System: 7, Number: 2}
	if err := m.writeTimeline(want); err == nil || len(m.concerns()) != 1 {
		t.Fatalf("error %v, concerns %v", err, m.concerns())
	}
	pgtest.Must(t, os.Remove(obstacle))
	pgtest.Eventually(t, "the warning ends", func() bool { return m.concerns() == nil })
	if got, err := m.read(); got != want {
		t.Errorf("the file has %v (%v), want %v", got, err, want)
	}
}
