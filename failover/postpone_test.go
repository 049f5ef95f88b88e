package failover

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
)

func TestLimitPlan(t *testing.T) {
	begin := func(triggers ...Trigger) *world {
		w := newWorld(t, 3, 3)
		w.settings.Limit = Limit{Count: 3, Window: 5 * time.Minute, Delay: 30 * time.Second}
		for _, trigger := range triggers {
			w.history = append(w.history, election.Failover{Trigger: string(trigger), PromotedAt: time.UnixMilli(w.buildInput().Wall)})
		}
		return w
	}
	for name, c := range map[string]struct {
		w       *world
		prepare func(w *world)
		delayed bool
	}{
		"three failovers":         {begin(Failover, Failover, Failover), func(*world) {}, true},
		"other changes":           {begin(Failover, Failover, Switchover, Returned, Observed), func(*world) {}, false},
		"the window has passed":   {begin(Failover, Failover, Failover), func(w *world) { w.advance(5 * time.Minute) }, false},
		"the limit is turned off": {begin(Failover, Failover, Failover), func(w *world) { w.settings.Limit.Count = 0 }, false},
	} {
		w := c.w
		c.prepare(w)
		in := w.buildInput()
		warned := slices.ContainsFunc(in.findWarnings(), func(c Concern) bool { return strings.Contains(c.Why, "failover.limit") })
		w.servers[0].up = false
		s := w.runFor(29 * time.Second)
		if delayed := s.Phase == Postponed && !s.Blocked && w.decree.Leader == "n1:5432"; delayed != c.delayed || warned != c.delayed {
			t.Errorf("%s: delayed %v, warned %v: %+v", name, delayed, warned, s)
		}
		w.runFor(2 * time.Second)
		w.expectLeader("n2:5432")
	}

	w := begin(Failover, Failover, Failover)
	w.wish = &Wish{To: "n3:5432"}
	w.runFor(time.Second)
	w.expectLeader("n3:5432")
	w.restartLeaderAsFollower()
	if w.runFor(5 * time.Second); w.decree.Timeline != 3 {
		w.fail("a leader that responds as a follower was waited for")
	}
}
