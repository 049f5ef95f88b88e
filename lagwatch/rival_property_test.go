package lagwatch

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Node 0 leads timeline 1, and node 3 follows it. Both stay healthy. Nodes 1 and 2 are on timeline 2, which lacks
// commits of node 0. They come and go, node 1 changes its role, and the proxy restarts.
func TestTwoFollowedTimelines(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var c *fakeCluster
		at := lsn.LSN(9000)
		sampleOldServers := func() {
			c.sampleLeader(0, 1, 500)
			c.sampleReceiver(3, 1, 500, true)
		}
		c = newFakeCluster(t, 4, lagLimits{})
		c.sampleReceiver(1, 1, 300, true)
		c.sampleReceiver(2, 1, 300, true)
		sampleOldServers()
		c.expectLeader(0)

		var up [3]bool // whether the latest check found the node on timeline 2
		rivalSeen := false
		events := rapid.SliceOfN(rapid.IntRange(0, 7), 1, 40).Draw(t, "events")
		if rapid.Bool().Draw(t, "promoted while unreachable") { // chance rarely begins like that
			events = append([]int{4, 2, 2}, events...)
		}
		for _, event := range events {
			before := c.board.View()
			at += 100
			switch event {
			case 0:
				c.sampleLeader(1, 2, at, 300)
				up[1], rivalSeen = true, true
			case 1:
				c.sampleReceiver(1, 2, at, false)
				up[1] = true
			case 2, 3:
				c.sampleReceiver(2, 2, at, event == 2)
				up[2] = true
			case 4, 5:
				c.failNode(event - 3)
				up[event-3] = false
			case 6:
				c.now += 1000 * ms
				sampleOldServers()
			case 7:
				c = newFakeCluster(t, 4, lagLimits{})
				c.builder.initialTimeline = Timeline{ourSystem, 1}
				c.failNode(1)
				c.sampleReceiver(2, 2, at, true)
				sampleOldServers()
				c.expectLeader(topology.NoLeader)
				up[1], up[2], rivalSeen = false, true, false
				continue
			}
			if c.builder.contest == lastingContest && !up[1] && !up[2] {
				sampleOldServers()
				c.now += topology.Instant(restartGrace)
				sampleOldServers()
			}
			switch v := c.board.View(); {
			case v.Leader > 0:
				t.Fatalf("node %d has replaced a healthy leader whose commits it lacks", v.Leader)
			case v.Leader != 0 && !up[1] && !up[2]:
				t.Fatalf("writes wait, although no server of timeline 2 runs")
			case before.Leader == 0 && v.Leader != 0 && v.Epoch == before.Epoch:
				t.Fatalf("writes wait, but sessions keep their connections")
			case before.Leader != 0 && v.Leader == 0 && rivalSeen && (up[1] || up[2]):
				t.Fatalf("writes have resumed beside a timeline that has had a leader")
			}
		}
	})
}

func (c *fakeCluster) expectLeader(want int) {
	if v := c.board.View(); v.Leader != want {
		c.t.Fatalf("the view is %q, want leader %d", summarizeView(v), want)
	}
}
