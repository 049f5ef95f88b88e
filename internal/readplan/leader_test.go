package readplan

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/topology"
)

func TestLeaderDoesNotWaitForCommitsOfOtherWAL(t *testing.T) {
	for state, want := range map[topology.State]bool{topology.Usable: false, topology.Lagging: false, topology.Diverged: true, topology.Unknown: true} {
		v := &topology.View{Nodes: []topology.Node{{Role: topology.RoleLeader}, {ID: 1, Role: topology.RoleFollower, State: state}}}
		if got := IsVisibleOnLeader(v, &lagwatch.Need{Followers: true, Node: noNode, Shown: 1}); got != want {
			t.Errorf("beside a follower that is %v: %v, want %v", state, got, want)
		}
	}
}
