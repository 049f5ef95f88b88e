package lagwatch

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// TestServerWithTwoAddresses checks that a server configured twice is used through one node, and
// through the other when the first fails, without a new epoch.
func TestServerWithTwoAddresses(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1, Settings: quietSettings})
	leader, follower := c.Nodes()[0].Addr(), c.Nodes()[1].Addr()
	second, err := pgcluster.NewLink(leader)
	must(t, err)
	t.Cleanup(second.Close)
	w := startWatcherAt(t, fastOptions, second.Addr(), leader, follower)
	v := w.awaitStates("leader 0: usable duplicate usable")
	if want := "the same server as " + second.Addr(); v.Nodes[1].Detail != want || v.Servers() != 2 {
		t.Errorf("%q, %d servers", v.Nodes[1].Detail, v.Servers())
	}
	w.expectLogLines(1, "node changed", "state=duplicate", "the same server as")
	epoch := v.Epoch
	must(t, second.Refuse())
	second.Reset()
	if v = w.awaitStates("leader 1: down usable usable"); v.Epoch != epoch {
		t.Errorf("epoch %d, and %d by the other name", epoch, v.Epoch)
	}
	w.expectLogLines(1, "node changed", "state=down")
	w.expectLogLines(0, "state=down", "position=")
	must(t, second.Heal())
	w.awaitStates("leader 1: duplicate usable usable")
	before := topology.Now()
	must(t, c.Nodes()[0].Restart(soon(t)))
	w.awaitView("the leader is there again", Need{Node: -1}, func(v *topology.View) bool {
		return v.Leader >= 0 && v.Leader < 2 && v.Servers() == 2 && v.Nodes[0].Sampled > before && v.Nodes[1].Sampled > before
	})
	w.expectLogLines(0, "more than one node")
}

func TestServersWithOneStartTimeDifferInTheirPorts(t *testing.T) {
	for port, servers := range map[int]int{5432: 2, 5433: 3} {
		c := newFakeCluster(t, 3, lagLimits{})
		at := lsn.Position{Timeline: 1, LSN: 1000}
		c.sampleLeader(0, at.Timeline, at.LSN)
		c.applySample(1, sample{run: 7, port: 5432, position: at})
		c.applySample(2, sample{run: 7, port: port, position: at})
		if got := c.board.View().Servers(); got != servers {
			t.Errorf("with the ports 5432 and %d: %d servers, want %d", port, got, servers)
		}
	}
}
