package lagwatch

import (
	"fmt"
	"slices"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// TestSetNodes adds and removes nodes, including the leader, while the watcher runs, and checks
// that each keeps its ID.
func TestSetNodes(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2, Settings: quietSettings})
	a := []string{c.Nodes()[0].Addr(), c.Nodes()[1].Addr(), c.Nodes()[2].Addr()}
	w := startWatcherAt(t, fastOptions, a[0], a[1])
	epoch := w.awaitStates("leader 0: usable usable").Epoch

	must(t, w.SetNodes([]string{a[2], a[0], a[1]}))
	w.awaitStates("leader 0: usable usable usable")
	must(t, w.SetNodes([]string{a[0], a[2]}))
	w.awaitStates("leader 0: usable removed usable")
	w.expectLogLines(1, "node removed", a[1])
	must(t, w.SetNodes(a))
	if v := w.awaitStates("leader 0: usable usable usable"); v.Epoch != epoch {
		t.Errorf("the leader has stayed, and the epoch went from %d to %d", epoch, v.Epoch)
	}

	must(t, w.SetNodes(a[1:]))
	w.awaitStates("no leader: removed usable usable")
	must(t, c.Nodes()[1].Promote(soon(t)))
	w.awaitStates("leader 1: removed usable usable")
	must(t, w.SetNodes(a)) // the former leader is added again and must be Superseded
	w.awaitStates("leader 1: superseded usable usable")

	var many []string
	for i := range topology.MaxNodes {
		many = append(many, fmt.Sprintf("127.0.0.1:%d", i+1))
	}
	if err := w.SetNodes(many); err == nil || !slices.ContainsFunc(w.board.View().Nodes, func(n topology.Node) bool { return n.State == topology.Usable }) {
		t.Errorf("more nodes than there is room for: %v", err)
	}
	w.Close()
	if w.SetNodes(a[:1]) == nil {
		t.Error("a closed watcher takes other nodes")
	}
}
