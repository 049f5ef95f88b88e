package lagwatch

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

func TestLeaderIsSuspendedBeforeARivalReplacesIt(t *testing.T) {
	const suspended, kept, moved = "no leader: unknown usable superseded", "leader 0: usable usable superseded", "leader 2: superseded usable usable"
	sampleAt := func(at lsn.LSN) func(*fakeCluster) { return func(c *fakeCluster) { c.sampleLeader(0, 1, at) } }
	for name, test := range map[string]struct {
		then     func(*fakeCluster)
		want     string
		newEpoch bool
	}{
		"no commit":        {sampleAt(500), moved, true},
		"a commit":         {sampleAt(600), kept, false},
		"the leader fails": {func(c *fakeCluster) { c.failNode(0) }, "leader 2: down usable usable", true},
		"the rival fails":  {func(c *fakeCluster) { c.failNode(2) }, "leader 0: usable usable down", false},
		"no more samples": {func(c *fakeCluster) {
			c.now += topology.Instant(restartGrace)
			c.sampleLeader(2, 2, 9000, 500)
		}, moved, true},
	} {
		t.Run(name, func(t *testing.T) {
			c := newHealthyFakeCluster(t)
			epoch := c.board.View().Epoch
			c.sampleLeader(2, 2, 9000, 500)
			for range 2 { // the second sample may have begun before the suspension
				c.sampleLeader(0, 1, 500)
				c.sampleLeader(2, 2, 9000, 500)
				c.expectView(suspended)
				if v := c.board.View(); !v.LeaderSuspended || v.Epoch != epoch || v.Nodes[2].HadEveryCommit {
					t.Fatalf("during the suspension: %+v", v)
				}
			}
			test.then(c)
			c.expectView(test.want)
			if v := c.board.View(); v.LeaderSuspended || (v.Epoch != epoch) != test.newEpoch {
				t.Errorf("after the suspension, which began in epoch %d: %+v", epoch, v)
			}
		})
	}
}
