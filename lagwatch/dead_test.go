package lagwatch

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/topology"
)

// A server that was promoted to its own timeline 2 looks like a follower of the leader's timeline 2.
func TestDeadServerIsNotUsed(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{})
	c.board.Update(func(v *topology.View) {
		c.builder.applyLeaderDecision(v, Ruling{Epoch: 1, Leader: "n0:5432", Timeline: 2})
	})
	expect := func(want string, dead ...string) {
		t.Helper()
		c.board.Update(func(v *topology.View) { c.builder.setDeadAddresses(v, dead) })
		for range 2 {
			c.sampleLeader(0, 2, 100, 50)
			c.sampleFollower(1, 2, 100)
		}
		c.expectView(want)
	}
	expect("leader 0: usable usable") // control
	expect("leader 0: usable diverged", "n1:5432")
	expect("no leader: diverged usable", "n0:5432")
	expect("leader 0: usable usable")
}

func TestUncheckedFollowerIsNotUsed(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{})
	expect := func(want string, unchecked ...string) {
		t.Helper()
		c.board.Update(func(v *topology.View) { c.builder.setUncheckedAddresses(v, unchecked) })
		for range 2 {
			c.sampleLeader(0, 2, 100, 50)
			c.sampleFollower(1, 2, 100)
		}
		c.expectView(want)
	}
	expect("leader 0: usable diverged", "n0:5432", "n1:5432")
	expect("leader 0: usable usable")
}
