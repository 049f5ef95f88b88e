package session_test

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestCounts checks that reads are counted by node, level and reason, and summed over all loops.
func TestCounts(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, func(s *settings) { s.loops = 2 })
	p.awaitFollowers(t, 1)
	first, second := p.connectWithVars(t, "consistency=eventual"), p.connectWithVars(t, "consistency=eventual") // one session on each loop
	mustExec(t, first, "create table counted(i int)")
	leader := c.Leader().Addr()
	p.awaitRelationMap(t, "postgres")
	eventually(t, "reads on the follower", func() bool {
		mustExec(t, first, "select i from counted")
		mustExec(t, second, "select i from counted")
		return servingNodeAddr(t, first) != leader && servingNodeAddr(t, second) != leader
	})
	counted := func() (follower, stale, failed uint64) {
		st := p.server.Stat()
		for _, r := range st.ReadsBy {
			if r.Node == 1 && r.Level == "eventual" && r.Why == "follower covers the token" {
				follower += r.Count
			}
		}
		for _, f := range st.Fallbacks {
			switch f.To {
			case "stale":
				stale += f.Count
			case "error":
				failed += f.Count
			}
		}
		sum := uint64(0)
		for _, n := range st.WaitTimes {
			sum += n
		}
		if sum != st.Waits || stale != st.StaleAllowed {
			t.Errorf("%d waits, of which %d by time; %d stale reads, of which %d by reason", st.Waits, sum, st.StaleAllowed, stale)
		}
		return follower, stale, failed
	}
	before, _, _ := counted()
	for range 10 {
		mustExec(t, first, "select i from counted")
		mustExec(t, second, "select i from counted")
	}
	if after, _, _ := counted(); after != before+20 {
		t.Errorf("%d reads were counted of 20", after-before)
	}
	if err := c.Followers()[0].SetApplyDelay(t.Context(), time.Hour); err != nil {
		t.Fatal(err)
	}
	for fallback, want := range map[string]string{"stale": "", "error": "LS002"} {
		writer := p.connectWithVars(t, "fallback="+fallback)
		mustExec(t, writer, "insert into counted values (1)")
		if got := errorCode(t, writer, "select i from counted"); got != want {
			t.Errorf("fallback=%s: %q", fallback, got)
		}
	}
	if _, stale, failed := counted(); stale != 1 || failed != 1 {
		t.Errorf("%d stale, %d failed", stale, failed)
	}
	if err := c.Followers()[0].SetApplyDelay(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
}
