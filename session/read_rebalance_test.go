package session_test

import (
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestRebalanceToRecoveredFollower checks that a session that had to leave its follower returns when the follower has
// caught up, even though it could stay on the other one.
func TestRebalanceToRecoveredFollower(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2})
	p := startProxy(t, c, func(s *settings) {
		s.watch.MaxLagBytes, s.watch.SlowStart = 64<<10, 0
		s.session.Return = 10 * time.Millisecond
	})
	p.awaitFollowers(t, 2)
	writer, conn := p.connectWithVars(t, ""), p.connectWithVars(t, "")
	mustExec(t, writer, "create table returned(t text)")
	read := func() string {
		mustExec(t, conn, "select 1 from returned limit 1")
		return servingNodeAddr(t, conn)
	}
	own := ""
	eventually(t, "a read on a follower", func() bool { own = read(); return own != c.Leader().Addr() })
	for _, f := range c.Followers() {
		if f.Addr() != own {
			continue
		}
		if err := f.PauseReplay(t.Context()); err != nil {
			t.Fatal(err)
		}
		mustExec(t, writer, "insert into returned select repeat('x', 1000) from generate_series(1, 200)")
		p.awaitFollowers(t, 1)
		if now := read(); now == own || now == c.Leader().Addr() {
			t.Errorf("read on %s while %s lags", now, own)
		}
		if err := f.ResumeReplay(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	p.awaitFollowers(t, 2)
	eventually(t, "a read on its own follower again", func() bool { return read() == own })
	returned := uint64(0)
	for _, r := range p.server.Stat().ReadsBy {
		if strings.HasPrefix(r.Why, "returns") {
			returned += r.Count
		}
	}
	if returned == 0 {
		t.Error("it was for another reason")
	}
}
