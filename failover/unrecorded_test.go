package failover

import "testing"

// No leader is recorded. n1 has led timeline 2, with n3 as its follower, and n2 leads timeline 3.
func TestChoiceWithoutARecordOutlastsRestarts(t *testing.T) {
	stop := func(in *Input, n *Node) { *n = n.Without(in.Now, Closed, "connection refused") }
	sample := func(n *Node, change func(*Node)) {
		next := Node{Address: n.Address, System: n.System, Timeline: n.Timeline, Seen: n.Seen + 1, Received: n.Received, Replayed: n.Replayed + 1}
		change(&next)
		*n = next.After(n)
	}
	asFollower := func(n *Node) { n.Follower = true }
	for name, c := range map[string]struct {
		event   func(in *Input, older *Node)
		blocked bool
	}{
		"both run":         {func(*Input, *Node) {}, true},
		"the older stops":  {stop, true},
		"it is a follower": {func(_ *Input, o *Node) { sample(o, asFollower); sample(o, asFollower) }, true},
		"it leads again":   {func(_ *Input, o *Node) { sample(o, asFollower); sample(o, func(*Node) {}) }, true},
		"the newer has a follower": {func(in *Input, _ *Node) {
			in.Nodes[2].Failed, in.Nodes[2].Streaming, in.Nodes[2].Timeline = "", true, 3
		}, true},
		"it never had a follower":        {event: func(_ *Input, o *Node) { o.Followed = false }},
		"it failed before the promotion": {event: func(in *Input, o *Node) { o.Led = in.Nodes[1].LedSince - 1; stop(in, o) }},
		"it is rejoined": {event: func(_ *Input, o *Node) {
			sample(o, func(n *Node) { n.Follower, n.Streaming, n.Timeline = true, true, 3 })
		}},
		"it is declared dead": {event: func(_ *Input, o *Node) { o.Dead = true }},
	} {
		in := newAgentInput()
		older, newer := &in.Nodes[0], &in.Nodes[1]
		in.Decree, older.Followed, older.Led = Decree{}, true, older.Seen
		newer.Follower, newer.Streaming, newer.Timeline, newer.LedSince = false, false, 3, older.Seen-1
		stop(in, &in.Nodes[2])
		c.event(in, older)
		if s := in.adoptExistingLeader(); s.Blocked != c.blocked || !c.blocked && s.Decree.Leader != newer.Address {
			t.Errorf("%s: %+v", name, s)
		}
		if _, _, err := in.planAdoptCommand(newer.Address, true); c.blocked && err != nil {
			t.Errorf("%s: an operator cannot choose the newer timeline: %v", name, err)
		}
	}
}
