package failover

import (
	"testing"
	"time"
)

// n3 streams from an address that is not among the nodes, has the most WAL, and has just had a message.
func TestFollowerWithAnUnlistedUpstream(t *testing.T) {
	for name, c := range map[string]struct {
		prepare           func(leader, n2, n3 *Node)
		inContact, usable bool
	}{
		"it is the leader's":      {func(leader, _, _ *Node) { leader.Senders = append(leader.Senders, Sender{Name: "n3"}) }, true, true},
		"it may be a relay":       {func(leader, _, _ *Node) { leader.Senders = append(leader.Senders, Sender{Name: "relay"}) }, true, true},
		"it is a follower's":      {func(_, n2, _ *Node) { n2.Senders = []Sender{{Name: "n3"}} }, false, true},
		"it is outside":           {func(_, _, _ *Node) {}, false, false},
		"one name on two hosts":   {func(_, _, n3 *Node) { n3.Name = "n2" }, false, false},
		"one name on one host":    {func(_, n2, n3 *Node) { n3.Name, n3.Host = n2.Name, n2.Host }, true, true},
		"the leader was not seen": {func(leader, _, _ *Node) { *leader = Node{Address: leader.Address, Failed: "refused"} }, true, true},
	} {
		in := newAgentInput()
		leader, n2, n3 := &in.Nodes[0], &in.Nodes[1], &in.Nodes[2]
		leader.Failed, leader.Led, leader.Senders = "refused", secondsAfterStart(90), []Sender{{Name: "n2", Host: "10.0.0.2"}}
		n2.Name, n2.Host, n2.Sender, n2.Heard, n2.Received = "n2", "10.0.0.2", leader.Address, time.Minute, 500
		n3.Name, n3.Host, n3.Sender, n3.Upstream, n3.Received = "n3", "10.0.0.3", "other:5432", "other:5432", 900
		c.prepare(leader, n2, n3)
		if got := in.followerInContactWithLeader() != nil; got != c.inContact {
			t.Errorf("%s: in contact with the leader = %v", name, got)
		}
		in.Decree.Change = in.newLeaderChange(Failover, "")
		if got := in.findCatchUpSource() == n3; got != c.usable || (in.oldLeaderEndLSN() == 900) != c.usable {
			t.Errorf("%s: its WAL is used = %v, and the leader's ends at %v", name, got, in.oldLeaderEndLSN())
		}
	}
}
