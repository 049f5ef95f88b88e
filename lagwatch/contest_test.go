package lagwatch

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/topology"
)

// The proxy has no monitor.memory. Node 3 follows node 0, and node 2 may follow node 1, which leads timeline 2.
func TestOnlyAStopOfOneSideEndsAContest(t *testing.T) {
	for name, c := range map[string]struct {
		rivalFollowed bool
		stopped       []int
		want          int
	}{
		"the older follower stops": {false, []int{3}, topology.NoLeader},
		"the newer leader stops":   {true, []int{1}, topology.NoLeader},
		"the newer side stops":     {true, []int{1, 2}, 0},
		"the older side stops":     {false, []int{3, 0}, 1},
		"a lone rival stops":       {false, []int{3, 1}, 0},
	} {
		f := newFakeCluster(t, 4, lagLimits{})
		running := map[int]func(){
			0: func() { f.sampleLeader(0, 1, 500) }, 1: func() { f.sampleLeader(1, 2, 9000, 300) },
			2: func() { f.sampleReceiver(2, 2, 9000, true) }, 3: func() { f.sampleReceiver(3, 1, 500, true) },
		}
		stop := func(id int) { running[id] = func() { f.failNode(id) } }
		sampleAll := func() {
			for _, id := range []int{0, 3, 1, 2, 0, 3, 1, 2} {
				running[id]()
			}
		}
		if !c.rivalFollowed {
			stop(2)
		}
		sampleAll()
		f.expectLeader(topology.NoLeader)
		for _, id := range c.stopped {
			stop(id)
			sampleAll()
			sampleAll()
			f.now += topology.Instant(restartGrace)
			sampleAll()
		}
		if got := f.board.View().Leader; got != c.want {
			t.Errorf("%s: leader %d, want %d", name, got, c.want)
		}
	}
}

// A proxy starts while node 3 follows node 0 on timeline 1, and node 2 follows node 1 on timeline 2, which lacks commits.
// The servers then restart in any role, but each side keeps one running. At last an operator stops or rejoins one side.
func TestRestartsDoNotEndAContest(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := newFakeCluster(t, 4, lagLimits{})
		if rapid.Bool().Draw(t, "has memory") {
			c.builder.initialTimeline = Timeline{ourSystem, 1}
		}
		partner := [4]int{3, 2, 1, 0}
		run := func(id int, asConfigured bool) {
			switch {
			case id == 0 && asConfigured:
				c.sampleLeader(0, 1, 500)
			case id == 1 && asConfigured:
				c.sampleLeader(1, 2, 9000, 300)
			case id == 0 || id == 3:
				c.sampleReceiver(id, 1, 500, asConfigured)
			default:
				c.sampleReceiver(id, 2, 9000, asConfigured)
			}
		}
		for _, id := range []int{1, 2, 0, 3, 1, 2, 0, 3} {
			run(id, true)
		}
		var down [4]bool
		for range rapid.IntRange(0, 30).Draw(t, "events") {
			id, event := rapid.IntRange(0, 3).Draw(t, "node"), rapid.IntRange(0, 2).Draw(t, "event")
			if down[id] = event == 0; down[id] {
				c.failNode(id)
			} else {
				run(id, event == 1)
			}
			if down[id] && down[partner[id]] { // the partner has returned, but is checked only after the other side
				run(id^1, true)
				c.expectLeader(topology.NoLeader)
				run(partner[id], true)
				down[id^1], down[partner[id]] = false, false
			}
			c.now += 1000 * ms
			c.expectLeader(topology.NoLeader)
		}

		winner, rejoins := rapid.IntRange(0, 1).Draw(t, "winner"), rapid.Bool().Draw(t, "the other side is rejoined")
		run(partner[winner], true)
		run(1-winner, true)
		if winner == 0 && rapid.Bool().Draw(t, "a further promotion") {
			c.sampleLeader(2, 3, 9100, 300, 9000)
		}
		for _, id := range []int{1 - winner, partner[1-winner]} {
			if c.failNode(id); rejoins {
				c.sampleReceiver(id, uint32(winner+1), 300, true)
			}
		}
		run(winner, true)
		run(winner, true)
		c.now += topology.Instant(restartGrace)
		run(winner, true)
		run(winner, true)
		c.expectLeader(winner)
	})
}
