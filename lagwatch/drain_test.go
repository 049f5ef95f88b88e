package lagwatch

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/topology"
)

func TestDrainedFollowerNeedsEveryCauseRemoved(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{})
	c.sampleLeader(0, 1, 100)
	c.sampleFollower(1, 1, 100)
	c.sampleLeader(0, 1, 100)
	c.sampleFollower(1, 1, 100)
	both := []string{"n0:5432", "n1:5432"}
	drain := func(cause topology.DrainCause, addresses []string) {
		c.board.Update(func(v *topology.View) { c.builder.setDrainedAddresses(v, cause, addresses) })
	}
	expect := func(state, detail string) {
		t.Helper()
		v := c.board.View()
		if n := &v.Nodes[1]; n.StateName() != state || n.Detail != detail || v.Nodes[0].Drained != 0 {
			t.Fatalf("want a follower that is %s (%q) and a leader that is not drained, got:\n%s", state, detail, v.Text())
		}
	}
	expect("usable", "")
	drain(topology.DrainedByOperator, both)
	expect("drained", "drained by an operator")
	drain(topology.DrainedByPatroni, both)
	c.failNode(1)
	c.sampleFollower(1, 1, 100)
	expect("drained", "drained by an operator and tagged noloadbalance in Patroni")
	drain(topology.DrainedByOperator, nil)
	expect("drained", "tagged noloadbalance in Patroni")
	drain(topology.DrainedByPatroni, nil)
	expect("usable", "")
}
