package failover

import (
	"slices"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// n3 streams from an address that is not among the nodes, and has just had a message.
func TestFollowerWithAnUnlistedUpstream(t *testing.T) {
	for name, c := range map[string]struct {
		prepare          func(leader, n2, n3 *Node)
		inContact, warns bool
	}{
		"it is the leader's":    {func(leader, _, _ *Node) { leader.Senders = append(leader.Senders, Sender{Name: "n3"}) }, true, false},
		"it may be a relay":     {func(leader, _, _ *Node) { leader.Senders = append(leader.Senders, Sender{Name: "relay"}) }, true, false},
		"it is a follower's":    {func(_, n2, _ *Node) { n2.Senders = []Sender{{Name: "n3"}} }, false, false},
		"it is outside":         {func(_, _, _ *Node) {}, true, true},
		"it has just connected": {func(_, _, n3 *Node) { *n3 = n3.After(&Node{}) }, true, false},
		"one name on two hosts": {func(_, _, n3 *Node) { n3.Name = "n2" }, true, true},
		"one name on one host":  {func(_, n2, n3 *Node) { n3.Name, n3.Host = n2.Name, n2.Host }, true, false},
		"one name behind a relay": {func(leader, _, n3 *Node) {
			leader.Name, leader.Host, leader.Senders[0].Host, n3.Name = "n2", "10.0.0.1", "10.0.0.1", "n2"
		}, true, false},
	} {
		in := newAgentInput()
		leader, n2, n3 := &in.Nodes[0], &in.Nodes[1], &in.Nodes[2]
		leader.Senders = []Sender{{Name: "n2", Host: "10.0.0.2"}}
		n2.Name, n2.Host, n2.Sender, n2.Heard = "n2", "10.0.0.2", leader.Address, time.Minute
		n3.Name, n3.Host, n3.Sender, n3.Upstream = "n3", "10.0.0.3", "other:5432", "other:5432"
		c.prepare(leader, n2, n3)
		if got := in.followerInContactWith(in.Decree.Leader) != nil; got != c.inContact {
			t.Errorf("%s: in contact with the leader = %v", name, got)
		}
		if got := in.findWarnings(); slices.ContainsFunc(got, func(w Concern) bool { return w.Node == n3.Address }) != c.warns {
			t.Errorf("%s: warnings %v", name, got)
		}
	}
}

func TestOnlyWALProvesThatAStoppingLeaderIsAlive(t *testing.T) {
	const stopping = "FATAL: the database system is shutting down (SQLSTATE 57P03)"
	for _, c := range []struct {
		failed              string
		sendsWAL, inContact bool
	}{{"timeout", false, true}, {stopping, true, true}, {stopping, false, false}} {
		in := newAgentInput()
		if in.Nodes[0].Failed = c.failed; c.sendsWAL {
			in.Nodes[1].Still = secondsAfterStart(1)
			check := in.Nodes[1]
			check.streamed++ // padding, which does not change Received
			in.Nodes[1] = check.After(&in.Nodes[1])
		}
		if got := in.followerInContactWith(in.Decree.Leader) != nil; got != c.inContact {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestHealthCheckReadsHowMuchWasStreamed(t *testing.T) {
	t.Parallel()
	w := startCluster(t, fastOptions(), twoFollowers)
	w.insertRows(0, 1)
	before := w.mustQuery(0, "SELECT pg_current_wal_flush_lsn()")
	w.awaitReceived(1)
	p := w.probeFor(w.nodes[1].Addr())
	must(t, p.awaitHealthCheck(soon(t), topology.Now()))
	got := p.snapshot().streamed.String()
	if w.mustQuery(0, "SELECT '"+got+"' BETWEEN '"+before+"'::pg_lsn AND pg_current_wal_flush_lsn()") != "true" {
		t.Errorf("streamed %s, after the leader had flushed %s", got, before)
	}
}
