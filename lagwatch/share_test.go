package lagwatch

import (
	"testing"
	"time"
)

// TestSlowStart checks that a recovered follower's share ramps up to its weight, and that a
// follower starts with its full share.
func TestSlowStart(t *testing.T) {
	c := newFakeCluster(t, 3, lagLimits{bytes: 100})
	c.builder.shares = readShares{weights: []uint{1, 2, 1}, slowStart: 100 * time.Millisecond}
	share := func(id int) uint { return c.board.View().Nodes[id].Share }
	c.sampleLeader(0, 1, 500)
	c.sampleFollower(1, 1, 500)
	c.sampleFollower(2, 1, 500)
	c.sampleLeader(0, 1, 500) // sample again, now that every node has responded once
	c.sampleFollower(1, 1, 500)
	c.sampleFollower(2, 1, 500)
	if share(1) != 2*shareUnit || share(2) != shareUnit {
		t.Fatalf("at the beginning: %d and %d", share(1), share(2))
	}
	c.failNode(1)
	c.sampleFollower(1, 1, 500) // each sample advances the clock by 10 ms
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
