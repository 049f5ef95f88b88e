package failover

import (
	"fmt"
	"strings"
	"testing"
)

func TestFollowerThatTheArchiveFeedsIsRejoinedIfItLacksItsSlot(t *testing.T) {
	for _, c := range []struct {
		name          string
		prepare       func(leader, n *Node)
		rejoin, warns bool
	}{
		{"the slot is missing", func(_, _ *Node) {}, true, true},
		{"the slot exists", func(leader, _ *Node) { leader.usableSlots = []string{"db2"} }, false, false},
		{"it uses no slot", func(_, n *Node) { n.Slot = "" }, false, false},
		{"it is on an earlier timeline", func(_, n *Node) { n.Timeline-- }, true, true},
		{"it has another upstream", func(_, n *Node) { n.Upstream = "n3:5432" }, false, false},
		{"it is far behind", func(leader, _ *Node) { leader.Received = 1 << 30 }, false, true},
		{"it has just restarted", func(_, n *Node) { n.Began = secondsAfterStart(95) }, false, true},
		{"it is delayed", func(_, n *Node) { n.Delayed = true }, false, false},
	} {
		in := newAgentInput()
		n := &in.Nodes[1]
		n.Slot, n.Streaming, n.Alone, n.Calm = "db2", false, secondsAfterStart(60), secondsAfterStart(99)
		c.prepare(&in.Nodes[0], n)
		if why := in.explainAgentRejoin(n); (why != "") != c.rejoin {
			t.Errorf("%s: %q, want a rejoin = %v", c.name, why, c.rejoin)
		}
		if warnings := fmt.Sprint(in.findWarnings()); strings.Contains(warnings, "slot db2") != c.warns {
			t.Errorf("%s: warnings %s", c.name, warnings)
		}
	}
}
