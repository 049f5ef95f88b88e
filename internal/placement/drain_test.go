package placement_test

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/topology"
)

func TestPickSkipsDrainedFollowers(t *testing.T) {
	v := newTestView()
	v.Nodes[1].Drained = topology.DrainedByOperator
	if got := placement.Pick(v, placement.Ask{Stay: 1}); got.Node != 2 {
		t.Errorf("a session of the drained follower got %+v, want node 2", got)
	}
	v.Nodes[2].Drained, v.Nodes[3].Drained = topology.DrainedByPatroni, topology.DrainedByPatroni
	if got := placement.Pick(v, placement.Ask{Stay: 1, Stale: true}); got.Why != placement.WhyNoFollower {
		t.Errorf("with all followers drained, got %+v", got)
	}
}
