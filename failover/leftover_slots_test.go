package failover

import "testing"

func TestFormerLeadersSlotOfANodeThatIsDown(t *testing.T) {
	for name, c := range map[string]struct {
		prepare      func(leader, former, n *Node)
		drops, warns bool
	}{
		"it is rebuilt":             {func(_, _, _ *Node) {}, true, true},
		"the former leader is full": {func(_, former, n *Node) { former.Streaming, n.Failed, n.Upstream = false, "", "n1:5432" }, true, false},
		"that has not rejoined":     {func(_, former, _ *Node) { former.Streaming, former.Timeline = false, 1 }, false, true},
		"the leader has no slot":    {func(leader, _, _ *Node) { leader.Unused = nil }, false, true},
		"it has run since":          {func(_, _, n *Node) { n.Seen = secondsAfterStart(90) }, false, true},
		"that has never led":        {func(_, former, n *Node) { former.Led, n.Upstream = 0, "n1:5432" }, false, false},
		"it is back":                {func(_, _, n *Node) { n.Failed = "" }, false, false},
	} {
		in := newAgentInput()
		leader, former, n := &in.Nodes[0], &in.Nodes[1], &in.Nodes[2]
		leader.Unused, former.Unused, former.Led = []string{"n3"}, []string{"n3"}, in.Since
		n.Slot, n.Failed, n.Streaming, n.Upstream, n.Seen = "n3", "connection refused", false, former.Address, secondsAfterStart(10)
		c.prepare(leader, former, n)
		s, drops := in.planSlotDrop()
		if warnings := in.warnOfLeftoverSlots(); drops != c.drops || drops && s.Node != former.Address || (len(warnings) > 0) != c.warns {
			t.Errorf("%s: %+v, warnings %v", name, s, warnings)
		}
	}
}
