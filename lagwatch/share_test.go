package lagwatch

import (
	"testing"
	"time"
)

// TestSlowStart: the share of a follower that comes back grows to its weight, and
// one that was never away has it from the beginning.
func TestSlowStart(t *testing.T) {
	c := newFakeCluster(t, 3, lagLimits{bytes: 100})
	c.builder.shares = readShares{weights: []uint{1, 2, 1}, slowStart: 100 * time.Millisecond}
	share := func(id int) uint { return c.board.View().Nodes[id].Share }
	c.sampleLeader(0, 1, 500)
	c.sampleFollower(1, 1, 500)
	c.sampleFollower(2, 1, 500)
	c.sampleLeader(0, 1, 500) // now that every node was heard
	c.sampleFollower(1, 1, 500)
	c.sampleFollower(2, 1, 500)
	if share(1) != 2*shareUnit || share(2) != shareUnit {
		t.Fatalf("at the beginning: %d and %d", share(1), share(2))
	}
	c.failNode(1)
	c.sampleFollower(1, 1, 500) // 10 ms later each, from here on
	if share(1) != 1 {
		t.Errorf("just back: %d", share(1))
	}
	for range 5 {
		c.sampleFollower(1, 1, 500)
	}
	if share(1) != shareUnit+1 {
		t.Errorf("halfway: %d", share(1))
	}
	for range 5 {
		c.sampleFollower(1, 1, 500)
	}
	if share(1) != 2*shareUnit {
		t.Errorf("at the end: %d", share(1))
	}
	c.sampleLeader(0, 1, 5000)
	c.sampleFollower(2, 1, 500)
	c.expectView("leader 0: usable usable lagging")
	c.sampleFollower(2, 1, 5000)
	c.expectView("leader 0: usable usable usable")
	if share(2) != 1 {
		t.Errorf("back from lagging: %d", share(2))
	}
}
