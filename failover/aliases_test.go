package failover

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Each server counts once, under the address that the decree uses for it.
func TestDedupNodes(t *testing.T) {
	node := func(address string, run int64, failed string) Node {
		return Node{Address: address, System: 7, Seen: 1, Identity: Identity{Run: run}, Failed: failed}
	}
	onPort := func(address string, port int) Node {
		return Node{Address: address, System: 7, Seen: 1, Identity: Identity{Run: 1, Port: port}}
	}
	change := &Change{Old: "a", Target: "c"}
	for _, c := range []struct {
		decree Decree
		nodes  []Node
		want   string
	}{
		{Decree{}, []Node{node("a", 1, ""), node("b", 1, ""), node("c", 2, "")}, "a c"},
		{Decree{}, []Node{onPort("a", 5432), onPort("b", 5433), onPort("c", 5432)}, "a b"}, // started in the same microsecond
		{Decree{}, []Node{node("a", 1, "down"), node("b", 1, ""), node("c", 2, "")}, "b c"},
		{Decree{Leader: "b"}, []Node{node("a", 1, ""), node("b", 1, ""), node("c", 2, "")}, "b c"},
		{Decree{Leader: "b"}, []Node{node("a", 1, ""), node("b", 1, "down"), node("d", 1, "")}, "a b"},
		{Decree{Leader: "b"}, []Node{node("a", 1, "down"), node("b", 1, "down"), node("c", 2, "")}, "b c"},
		{Decree{Change: change}, []Node{node("a", 1, "down"), node("b", 1, "down"), node("d", 2, ""), node("c", 2, "")}, "a c"},
		{Decree{}, []Node{node("a", 0, "down"), node("b", 0, "down")}, "a b"}, // nodes that were never seen
	} {
		var got []string
		for _, n := range c.decree.dedupNodes(c.nodes) {
			got = append(got, n.Address)
		}
		if text := strings.Join(got, " "); text != c.want {
			t.Errorf("%+v: %s, want %s", c, text, c.want)
		}
	}
}

// A second leader on the decree's timeline is a conflict, unless it is the same server or may be
// the same server after a restart.
func TestAlias(t *testing.T) {
	in := Input{Settings: Settings{Timeout: 100}, Now: 120, Decree: Decree{Epoch: 1, System: 7, Leader: "a", Timeline: 3}}
	node := func(address string, run int64, seen, began topology.Instant) Node {
		return Node{Address: address, System: 7, Seen: seen, Began: began, Answered: seen, Identity: Identity{Run: run}, Timeline: 3}
	}
	refusing := func(n Node) Node { return n.Without(110, Refused, "too many connections") }
	gone := func(n Node) Node { return n.Without(110, Mute, "timeout") }
	// restarted returns node b after a restart, where its earlier run was also seen through a.
	restarted := func(change func(n *Node)) Node {
		was, n := node("b", 1, 10, 5), node("b", 2, 15, 0)
		was.Host, was.Received = "10.0.0.1", 1000
		n.Host, n.Received = "10.0.0.1", 1000
		change(&n)
		n = n.After(&was)
		next := n
		next.Seen = 111
		return next.After(&n)
	}
	for _, c := range []struct {
		why      string
		a, b     Node
		disputed bool
	}{
		{"one server", node("a", 1, 110, 5), node("b", 1, 111, 6), false},
		{"another", node("a", 1, 110, 5), node("b", 2, 111, 6), true},
		{"a restart that only one name has shown", node("a", 1, 110, 5), node("b", 2, 111, 111), false},
		{"likewise", node("a", 2, 111, 111), node("b", 1, 110, 5), false},
		{"the other name is not back in time", node("a", 1, 10, 5), node("b", 2, 111, 15), true},
		{"it refuses, and is there", refusing(node("a", 1, 10, 5)), node("b", 2, 111, 15), false},
		{"another that was restarted", node("a", 1, 112, 5), node("b", 2, 111, 111), true},
		{"the other name died in a restart", gone(node("a", 1, 10, 5)), restarted(func(*Node) {}), false},
		{"it has shown another run since", gone(node("a", 3, 16, 16)), restarted(func(*Node) {}), true},
		{"the server is elsewhere", gone(node("a", 1, 10, 5)), restarted(func(n *Node) { n.Host = "10.0.0.2" }), true},
		{"it lacks some of the log", gone(node("a", 1, 10, 5)), restarted(func(n *Node) { n.Received = 999 }), true},
	} {
		in.Nodes = []Node{c.a, c.b}
		if _, disputed := in.detectExternalPromotion(); disputed != c.disputed {
			t.Errorf("%s: disputed %v", c.why, disputed)
		}
	}
}

// startLeaderWithAlias starts a leader that is decreed under an alias address, and a follower. two
// reports whether the status shows exactly two nodes, both reachable.
func startLeaderWithAlias(t *testing.T) (w *testCluster, alias *pgcluster.Link, two func() bool) {
	o := fastOptions()
	o.Mode = Observe
	w = &testCluster{t: t, cluster: pgtest.Start(t, pgcluster.Options{Followers: 1}), options: o}
	w.nodes = w.cluster.Nodes()
	alias, err := pgcluster.NewLink(w.nodes[0].Addr())
	must(t, err)
	t.Cleanup(alias.Close)
	w.aliases = []string{alias.Addr()}
	w.startProxy()
	eventually(t, "it leads by its first name", func() bool { return w.decider.Node.State().Decree.Leader == alias.Addr() })
	two = func() bool {
		nodes := w.Status().Nodes
		return len(nodes) == 2 && nodes[0].isReachable() && nodes[1].isReachable()
	}
	eventually(t, "the servers are two", two)
	return w, alias, two
}

// The leader restarts, and its decreed address stays unreachable. The decree switches to the other
// address without an operator.
func TestNameLostInRestart(t *testing.T) {
	t.Parallel()
	w, alias, _ := startLeaderWithAlias(t)
	must(t, alias.Refuse())
	alias.Reset()
	must(t, w.nodes[0].Restart(soon(t)))
	w.awaitLeader(0, 1)
	if f := w.decider.Node.State().Failovers; len(f) > 0 {
		t.Errorf("failover history: %+v", f)
	}
}

// A leader with two addresses is no conflict, even across a restart. When the decreed address
// becomes unreachable, the decree switches to the other one and no failover is recorded. A
// different server that leads the same timeline is a conflict.
func TestLeaderOfTwoNames(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	w, alias, two := startLeaderWithAlias(t)
	decree := func() election.Decree { return w.decider.Node.State().Decree }

	epoch, before := decree().Epoch, topology.Now()
	must(t, w.nodes[0].Restart(soon(t)))
	eventually(t, "both names have shown the restart", func() bool {
		return w.probeFor(alias.Addr()).snapshot().Began > before && w.probeFor(w.nodes[0].Addr()).snapshot().Began > before && two()
	})
	if d := decree(); d.Epoch != epoch {
		t.Errorf("a restart is taken for a dispute: %+v", d)
	}

	must(t, alias.Refuse())
	alias.Reset()
	w.awaitLeader(0, 1)
	if f := w.decider.Node.State().Failovers; len(f) > 0 {
		t.Errorf("failover history: %+v", f)
	}

	must(t, w.nodes[1].Stop(pgcluster.Fast))
	must(t, os.Remove(filepath.Join(w.nodes[1].DataDir(), "standby.signal")))
	must(t, w.nodes[1].Start(soon(t)))
	w.awaitBlocked("both claim to be the leader on timeline 1")
}

func TestIdentityIncludesThePort(t *testing.T) {
	t.Parallel()
	w := startCluster(t, fastOptions(), pgcluster.Options{Followers: 1})
	leader, follower := w.Status().Nodes[0].Identity, w.Status().Nodes[1].Identity
	if follower.Run = leader.Run; follower.isSameServer(leader) {
		t.Errorf("%+v counts as %+v", follower, leader)
	}
	if stored := (Identity{Run: leader.Run}); !stored.isSameServer(leader) {
		t.Errorf("an older release's record does not match %+v", leader)
	}
}
