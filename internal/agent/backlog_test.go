package agent

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestNeedsBacklogCopy(t *testing.T) {
	now := time.Now()
	for name, c := range map[string]struct {
		change func(*situation)
		next   action
		want   bool
	}{
		"runs as a follower":        {func(*situation) {}, doNothing, true},
		"is about to start":         {func(s *situation) { s.server.pid = 0 }, startServer, true},
		"no coordinator answers":    {func(s *situation) { s.order = agentproto.Response{} }, doNothing, true},
		"is about to rejoin":        {func(*situation) {}, rejoin, false},
		"stays stopped":             {func(s *situation) { s.server.pid = 0 }, doNothing, false},
		"has not been replaced":     {func(s *situation) { s.order.Timeline = 1 }, doNothing, false},
		"archives as it shuts down": {func(s *situation) { s.server.stopping = true }, doNothing, false},
		"leads":                     {func(s *situation) { s.server.writable = true }, doNothing, false},
		"was stopped in a window":   {func(s *situation) { s.guard.Led = 0 }, doNothing, true},
		"was a rival":               {func(s *situation) { s.guard.Rival = true }, doNothing, false},
		"may be another directory":  {func(s *situation) { s.verified = false }, doNothing, false},
		"a copy has been attempted": {func(s *situation) { s.backlog.copied = true }, startServer, false},
	} {
		s := situation{now: now, hasGuard: true, guard: guard{Timeline: 1, Led: 1}, state: state{
			active: true, verified: true, timeout: time.Second, orderedAt: now,
			server: serverState{pid: 9, hasStandbySignal: true}, order: agentproto.Response{Coordinator: true, Timeline: 2},
		}}
		if c.change(&s); s.needsBacklogCopy(c.next) != c.want {
			t.Errorf("%s: want %v", name, c.want)
		}
	}
}

func TestBacklogIsCopiedUntilTheServerLeadsAgain(t *testing.T) {
	pgtest.Long(t)
	s := startSiteWithTimeout(t, failover.Promote, 3*time.Second)
	leader := s.nodes[0]
	must(t, s.nodes[1].Kill()) // so that no failover can replace the leader
	eventually(t, "archive_mode is set", func() bool { return s.succeeds(0, "ALTER SYSTEM SET archive_mode = on") })
	must(t, leader.Restart(t.Context()))
	a := s.startAgent(0, 0)
	eventually(t, "the guard shows a leader", func() bool { g, _ := readGuard(leader.DataDir(), leader.Addr()); return g.Led == 1 })
	eventually(t, "a segment is complete", func() bool { return s.succeeds(0, write+"; SELECT pg_switch_wal()") })

	a.cut.Store(true)
	must(t, leader.Kill())
	eventually(t, "the backlog is copied", func() bool {
		copies, _ := filepath.Glob(leader.DataDir() + ".backlog/*")
		return len(copies) > 0
	})
	a.cut.Store(false)
	eventually(t, "the copies are removed", func() bool { _, err := os.Stat(leader.DataDir() + ".backlog"); return err != nil })
	eventually(t, "the server leads", func() bool { return s.succeeds(0, write) })
}
