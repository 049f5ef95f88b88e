package placement_test

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

func TestPickByLoad(t *testing.T) {
	type loads = [4]placement.Load // the read is on node 3
	free := func(outstanding int) placement.Load { return placement.Load{Outstanding: outstanding, Free: 1} }
	stalled, moving := placement.Load{Stalled: time.Second}, placement.Load{Oldest: 10 * time.Millisecond}
	for _, c := range []struct {
		name  string
		ask   placement.Ask
		share uint // of node 1; node 2 has 1000
		loads loads
		want  int
	}{
		{"fewer outstanding requests", placement.Ask{}, 1000, loads{1: free(5), 2: free(2)}, 2},
		{"relative to the weight", placement.Ask{}, 3000, loads{1: free(5), 2: free(2)}, 1},
		{"the session's follower first", placement.Ask{Stay: 1}, 1000, loads{1: free(5), 2: free(2)}, 1},
		{"weight 0 last", placement.Ask{Stay: 1}, 0, loads{1: free(0), 2: free(9)}, 2},
		{"weight 0 rather than a queue", placement.Ask{}, 0, loads{1: free(0), 2: moving}, 1},
		{"never a stale follower", placement.Ask{Need: lsn.Position{Timeline: 1, LSN: 850}}, 1000, loads{1: stalled, 2: free(0)}, -1},
		{"never a tried follower", placement.Ask{Tried: 1 << 2}, 1000, loads{1: stalled, 2: free(0)}, -1},
		{"never the leader", placement.Ask{}, 1000, loads{free(0), moving, moving, moving}, -1},
		{"a moving queue rather than a stalled one", placement.Ask{}, 1000, loads{1: stalled, 2: moving, 3: stalled}, 2},
		{"equally stalled", placement.Ask{}, 1000, loads{1: stalled, 2: stalled, 3: stalled}, -1},
	} {
		v := newTestView()
		v.Nodes[3].State, v.Nodes[1].Share = topology.Usable, c.share
		got, hasRoom := placement.PickByLoad(v, c.ask, 3, func(node int) placement.Load { return c.loads[node] })
		if got != c.want || hasRoom != (got >= 0 && c.loads[got].Free > 0) {
			t.Errorf("%s: node %d (has room: %v), want %d", c.name, got, hasRoom, c.want)
		}
	}
}
