package failover

import (
	"slices"
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
)

func TestFollowerWaitsInsideRecord(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(leader, n *Node)
		want    bool
	}{
		"it waits":                    {func(_, _ *Node) {}, true},
		"the leader has got there":    {func(leader, n *Node) { leader.Received = n.Received }, false},
		"the leader's LSN is older":   {func(leader, n *Node) { n.Still = leader.Seen + 1 }, false},
		"the leader has failed since": {func(leader, n *Node) { n.Still, leader.Failed = leader.Seen+1, "refused" }, true},
		"after another leader change": {func(leader, _ *Node) {
			leader.History.Ancestors = append(leader.History.Ancestors, lsn.Switch{Timeline: 2, End: 1500})
		}, true},
		"it is past the branch":     {func(_, n *Node) { n.Replayed += 8 }, false},
		"its replay is paused":      {func(_, n *Node) { n.Held = true }, false},
		"it has received other WAL": {func(_, n *Node) { n.Received += 8 }, false},
	} {
		in := newAgentInput()
		leader, n := &in.Nodes[0], &in.Nodes[1]
		leader.History.Ancestors = []lsn.Switch{{Timeline: 1, End: 1000}}
		leader.Received, n.Replayed, n.Received, n.Still = 2000, 1000, 16<<20, leader.Seen-1
		c.prepare(leader, n)
		steady, failing := *in, *in
		steady.Nodes, failing.Nodes = slices.Clone(in.Nodes), slices.Clone(in.Nodes)
		failing.Decree.Leader, failing.Decree.Change = "", &Change{Old: leader.Address}
		for _, in := range []Input{steady, failing} {
			in.markSplitRecords()
			if got := in.Nodes[1]; got.insideRecord != c.want || (got.Received == got.Replayed) != c.want {
				t.Errorf("%s, with the leader %q: %v, received %v", name, in.Decree.Leader, got.insideRecord, got.Received)
			}
		}
		if why := steady.explainAgentRejoin(&steady.Nodes[1]); (why != "") != c.want {
			t.Errorf("%s: the reason for a rejoin is %q", name, why)
		}
		if grade, why := failing.assessCandidate(&failing.Nodes[1]); c.want && grade <= doubtful {
			t.Errorf("%s: health %v (%s)", name, grade, why)
		}
	}
}
