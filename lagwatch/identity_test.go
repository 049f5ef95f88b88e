package lagwatch

import (
	"errors"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

func identityOf(n topology.Node) servers.Identity { return servers.Identity{Run: n.Run, Port: n.Port} }

// TestRestartIsNoMove checks that both a server restart and an address change invalidate the old
// identity, and that they are logged differently.
func TestRestartIsNoMove(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2, Settings: quietSettings})
	address, err := pgcluster.NewLink(c.Nodes()[1].Addr())
	must(t, err)
	t.Cleanup(address.Close)
	w := startWatcherAt(t, fastOptions, c.Nodes()[0].Addr(), address.Addr())
	server := identityOf(w.awaitStates("leader 0: usable usable").Nodes[1])
	must(t, w.Verifier(1)(server))
	awaitChange := func() {
		t.Helper()
		v := w.awaitView("another identity", Need{Node: -1}, func(v *topology.View) bool {
			return v.Nodes[1].State == topology.Usable && v.Nodes[1].Run != server.Run && v.Nodes[1].Run != 0
		})
		if w.Watches(1, server) {
			t.Error("the old identity is still accepted")
		}
		server = identityOf(v.Nodes[1])
	}

	verify := w.Verifier(1)
	old := server
	must(t, c.Nodes()[1].Restart(soon(t)))
	awaitChange()
	if err := verify(old); !errors.Is(err, servers.ErrWrongServer) { // a late report from a connection opened before the restart
		t.Errorf("got %v", err)
	}
	w.expectLogLines(1, "server restarted")
	w.expectLogLines(0, "moved")

	address.Lead(c.Nodes()[2].Addr())
	w.Doubt(1)
	awaitChange()
	w.expectLogLines(1, "level=WARN", "node address moved to another server")
	w.expectLogLines(0, "ambiguous")
}

// TestBalancerInFrontOfTwoLeaders checks that an address that leads to two leaders from the start
// is Ambiguous, so that neither determines the system identifier.
func TestBalancerInFrontOfTwoLeaders(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	a, b := pgtest.Start(t, pgcluster.Options{}).Leader(), pgtest.Start(t, pgcluster.Options{}).Leader()
	address, err := pgcluster.NewLink(a.Addr())
	must(t, err)
	t.Cleanup(address.Close)
	address.Balance(a.Addr(), b.Addr())
	w := startWatcherAt(t, fastOptions, address.Addr())
	w.awaitView("ambiguous", Need{Node: -1}, func(v *topology.View) bool { return v.Nodes[0].State == topology.Ambiguous })
	w.expectLogLines(1, "level=WARN", "state=ambiguous", "several servers")
	w.expectLogLines(0, "leader found")

	address.Lead(b.Addr())
	if v := w.awaitStates("leader 0: usable"); v.Nodes[0].Port != queryValue[int](t, dialNode(t, b), "SELECT current_setting('port')::int") {
		t.Errorf("watches the server on port %d", v.Nodes[0].Port)
	}
	w.expectLogLines(1, "leads to one server again")
}
