package failover

import "testing"

func TestFollowerWaitsInsideRecord(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(leader, n *Node)
		want    bool
	}{
		"it waits":                  {func(_, _ *Node) {}, true},
		"the leader has got there":  {func(leader, n *Node) { leader.Received = n.Received }, false},
		"the leader's LSN is older": {func(leader, n *Node) { n.Still = leader.Seen + 1 }, false},
		"it is past the branch":     {func(_, n *Node) { n.Replayed += 8 }, false},
		"its replay is paused":      {func(_, n *Node) { n.Held = true }, false},
		"it has received other WAL": {func(_, n *Node) { n.Received += 8 }, false},
	} {
		in := newAgentInput()
		leader, n := &in.Nodes[0], &in.Nodes[1]
		leader.Switched, leader.Received, n.Replayed, n.Received, n.Still = 1000, 2000, 1000, 16<<20, leader.Seen-1
		c.prepare(leader, n)
		if got := in.waitsInsideRecord(n, leader); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}
