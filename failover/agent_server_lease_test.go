package failover

import (
	"testing"
	"time"
)

func TestWhenTheLeadersLeaseIsPublishedOnFollowers(t *testing.T) {
	for name, c := range map[string]struct {
		change func(in *Input)
		want   bool
	}{
		"only the followers hear from it": {func(*Input) {}, true},
		"it has just failed":              {func(in *Input) { in.Sights[0].Silent = 4 * time.Second }, false},
		"a minority has lost it":          {func(in *Input) { in.Voters = 3 }, false},
		"it sends nothing":                {func(in *Input) { in.Nodes[1].Heard, in.Nodes[2].Heard = time.Minute, time.Minute }, false},
		"this proxy has never seen it":    {func(in *Input) { in.Nodes[0].Seen = 0 }, false},
		"a failover has begun":            {func(in *Input) { in.setChange(Failover, Fence, "") }, false},
	} {
		in := newAgentInput()
		in.Nodes[0].Failed, in.Nodes[1].Sender, in.Nodes[2].Sender = "timeout", "n1:5432", "n1:5432"
		in.Voters, in.Sights = 1, []Sight{{Leader: "n1:5432", Timeline: 2, Silent: 6 * time.Second}}
		if c.change(in); in.isLeaderKeptByItsMessages() != c.want {
			t.Errorf("%s: want %t", name, c.want)
		}
	}
}
