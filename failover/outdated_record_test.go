package failover

import "testing"

// The record names n1 on timeline 2, and n2 is a primary on timeline 3.
func TestOutdatedRecord(t *testing.T) {
	stopped := func(in *Input) { in.Nodes[1].Failed, in.Nodes[1].Down = "refused", in.Now }
	chosen := func(in *Input) { in.setChange(Failover, Promotion, "n2:5432") }
	followed := func(in *Input) { in.Nodes[2].Timeline = 3 }
	for name, c := range map[string]struct {
		prepare func(in *Input)
		refused bool
	}{
		"the leader has the follower":       {func(*Input) {}, true},
		"only a follower of n2 responds":    {func(in *Input) { followed(in); stopped(in) }, true},
		"n2 was stopped":                    {stopped, false},
		"its agent would start it":          {func(in *Input) { stopped(in); in.Nodes[1].wouldResume = 3 }, true},
		"only its agent knows the timeline": {func(in *Input) { in.Nodes[1].Timeline, in.Nodes[1].noCheckpointOn = 2, new(uint32(3)) }, true},
		"n2 is suspended":                   {func(in *Input) { in.Nodes[1].Failed = "timeout" }, true},
		"n2 was declared dead":              {func(in *Input) { in.Nodes[1].Dead = true }, true},
		"n2 is of another cluster":          {func(in *Input) { in.Nodes[1].System = 2 }, false},
		"n2 has not been checked":           {func(in *Input) { in.Nodes[1] = Node{} }, true},
		"the record has the promotion":      {chosen, false},
		"another server has that timeline":  {func(in *Input) { chosen(in); followed(in) }, true},
		"the former leader has continued":   {func(in *Input) { chosen(in); in.Nodes[0].Received = 1 }, true},
		"the record has another target":     {func(in *Input) { in.setChange(Failover, Promotion, "n3:5432") }, true},
		"it has only the fence":             {func(in *Input) { in.setChange(Failover, Fence, "") }, true},
		"there is no record":                {func(in *Input) { in.Decree = Decree{} }, false},
		"mode observe":                      {func(in *Input) { followed(in); in.Mode = Observe }, false},
	} {
		in := newAgentInput()
		in.Nodes[1].Follower, in.Nodes[1].Streaming, in.Nodes[1].Timeline = false, false, 3
		c.prepare(in)
		if why := in.explainOutdatedRecord(); (why != "") != c.refused {
			t.Errorf("%s: %q", name, why)
		}
	}
}
