package failover

import "testing"

// The record names n1 on timeline 2, and n2 is a primary on timeline 3.
func TestOutdatedRecord(t *testing.T) {
	leaderDown := func(in *Input) { in.Nodes[0].Failed = "down" }
	followed := func(in *Input) { in.Nodes[2].Timeline = 3 }
	for name, c := range map[string]struct {
		prepare func(in *Input)
		refused bool
	}{
		"the leader has the follower":  {func(*Input) {}, false},
		"n2 has the follower":          {followed, true},
		"only that follower responds":  {func(in *Input) { followed(in); in.Nodes[1].Failed = "down" }, true},
		"the leader is down":           {leaderDown, true},
		"the leader is a follower":     {func(in *Input) { in.Nodes[0].Follower = true }, true},
		"n2 was stopped":               {func(in *Input) { leaderDown(in); in.Nodes[1].Failed = "down" }, false},
		"n2 was declared dead":         {func(in *Input) { leaderDown(in); in.Nodes[1].Dead = true }, false},
		"n2 has not been checked":      {func(in *Input) { in.Nodes[1] = Node{} }, true},
		"the record has the promotion": {func(in *Input) { in.setChange(Failover, Promotion, "n2:5432") }, false},
		"it has only the fence":        {func(in *Input) { in.setChange(Failover, Fence, "") }, true},
		"there is no record":           {func(in *Input) { in.Decree = Decree{} }, false},
		"mode observe":                 {func(in *Input) { followed(in); in.Mode = Observe }, false},
	} {
		in := newAgentInput()
		in.Nodes[1].Follower, in.Nodes[1].Streaming, in.Nodes[1].Timeline = false, false, 3
		c.prepare(in)
		if why := in.explainOutdatedRecord(); (why != "") != c.refused {
			t.Errorf("%s: %q", name, why)
		}
	}
}
