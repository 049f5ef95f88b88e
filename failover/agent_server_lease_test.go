package failover

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
)

func TestWhenTheLeadersLeaseIsPublishedOnFollowers(t *testing.T) {
	for name, c := range map[string]struct {
		change func(in *Input)
		want   bool
	}{
		"it is unreachable":               {func(*Input) {}, true},
		"it has just failed":              {func(in *Input) { in.Sights[0].Silent = 4 * time.Second }, false},
		"this proxy has never seen it":    {func(in *Input) { in.Nodes[0].Seen = 0 }, false},
		"a failover has begun":            {func(in *Input) { in.setChange(Failover, Fence, "") }, true},
		"someone has promoted a follower": {func(in *Input) { in.Nodes[1].Follower, in.Nodes[1].Timeline = false, 3 }, false},
		"a target is chosen":              {func(in *Input) { in.setChange(Failover, Promotion, "n2:5432") }, false},
	} {
		in := newAgentInput()
		in.Nodes[0].Failed = "timeout"
		in.Voters, in.Sights = 1, []Sight{{Leader: "n1:5432", Timeline: 2, Silent: 6 * time.Second}}
		c.change(in)
		r := New(&fixedDecider{state: election.State{Coordinates: true, ConfirmedUntil: time.Now().Add(time.Hour)}}, Options{})
		r.agents.updateInput(in, election.Decree{})
		n := in.findFollowerLeaseHolder()
		granted := n != nil && r.decideLeaseOnServer(n) > 0
		if recorded := r.agents.records["n1:5432"].serverLeaseUntil != 0; granted != c.want || recorded != c.want {
			t.Errorf("%s: granted %t, recorded %t", name, granted, recorded)
		}
	}
}
