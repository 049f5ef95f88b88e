package lagwatch

import (
	"fmt"
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// TestInferredHistory checks which switch points the View gets from leaders whose history file
// cannot be read.
func TestInferredHistory(t *testing.T) {
	follow := func(c *fakeCluster, id int, run int64, timeline uint32) {
		c.applySample(id, sample{run: run, position: lsn.Position{Timeline: timeline, LSN: 0x100}, timelineFromReceiver: true})
	}
	lead := func(c *fakeCluster, id int, run int64, timeline uint32, promotedAt lsn.LSN) {
		c.applySample(id, sample{
			run: run, leader: true, position: lsn.Position{Timeline: timeline, LSN: 0x900}, history: lsn.History{Timeline: timeline}, promotedAt: promotedAt,
		})
	}
	// Each case begins after node 0 was promoted to timeline 2 at LSN 0/400, and then failed.
	for _, test := range []struct {
		name, want string
		steps      func(c *fakeCluster)
	}{
		{"second promotion", "[{1 0/400} {2 0/600}]", func(c *fakeCluster) { follow(c, 1, 20, 2); lead(c, 1, 20, 3, 0x600) }},
		{"promoted before replay reached the parent", "[{1 0/300} {2 0/300}]", func(c *fakeCluster) { follow(c, 1, 20, 2); lead(c, 1, 20, 3, 0x300) }},
		{"sample without a WAL receiver", "[{1 0/400} {2 0/600}]", func(c *fakeCluster) { follow(c, 1, 20, 2); follow(c, 1, 20, 1); lead(c, 1, 20, 3, 0x600) }},
		{"missed timeline", "[{3 0/600}]", func(c *fakeCluster) { follow(c, 1, 20, 3); lead(c, 1, 20, 4, 0x600) }},
		{"never sampled as a follower", "[]", func(c *fakeCluster) { lead(c, 1, 20, 3, 0x600) }},
		{"skipped a timeline", "[]", func(c *fakeCluster) { follow(c, 1, 20, 1); lead(c, 1, 20, 3, 0x600) }},
		{"restarted before the promotion", "[]", func(c *fakeCluster) { follow(c, 1, 20, 2); lead(c, 1, 21, 3, 0x600) }},
		{"restarted after the promotion, before any sample", "[]", func(c *fakeCluster) { follow(c, 1, 20, 2); lead(c, 1, 21, 3, 0) }},
		{"the leader restarts", "[{1 0/400}]", func(c *fakeCluster) { lead(c, 0, 11, 2, 0) }},
		{"another server with the same timeline", "[{1 0/300}]", func(c *fakeCluster) { lead(c, 1, 20, 2, 0x300) }},
		{"another, restarted server with the same timeline", "[]", func(c *fakeCluster) { lead(c, 1, 20, 2, 0) }},
		{"the file becomes readable", "[{1 0/408}]", func(c *fakeCluster) { c.sampleLeader(0, 2, 0x900, 0x408) }},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := newFakeCluster(t, 2, lagLimits{})
			c.failNode(1)
			lead(c, 0, 10, 2, 0x400)
			c.failNode(0)
			test.steps(c)
			if v := c.board.View(); v.Leader < 0 || fmt.Sprint(v.History.Ancestors) != test.want {
				t.Errorf("leader %d has the ancestors %v, want %s", v.Leader, v.History.Ancestors, test.want)
			}
		})
	}
}
