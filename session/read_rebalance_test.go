package session_test

import (
	"strings"
	"testing"
	"time"
)

// TestRebalanceToRecoveredFollower checks that a session that had to leave its follower returns when the follower has
// caught up, even though it could stay on the other one.
func TestRebalanceToRecoveredFollower(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 2, "create table returned(t text)", func(s *settings) {
		useLongWait(s)
		s.watch.SlowStart, s.session.Return = 0, 10*time.Millisecond
	})
	writer, conn := p.connectWithVars(t, ""), p.connectWithVars(t, "")
	eventually(t, "both followers are current, so that the weights alone choose one", func() bool {
		nodes := p.board.View().Nodes
		return nodes[0].Position == nodes[1].Position && nodes[1].Position == nodes[2].Position
	})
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
		mustExec(t, writer, "insert into returned values ('x')")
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
