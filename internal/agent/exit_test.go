package agent

import (
	"net"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestExitingAgentGuardsAStoppedLeader(t *testing.T) {
	n := pgtest.Start(t, pgcluster.Options{}).Leader()
	must(t, n.Stop(pgcluster.Fast))
	silent, err := net.Listen("tcp", n.Addr()) // like a forwarder that keeps trying to reach the server
	must(t, err)
	defer silent.Close()
	for _, c := range []struct {
		name    string
		order   agentproto.Response
		guarded bool
	}{
		{"under a lease", agentproto.Response{Lease: time.Hour}, true},
		{"in a window", agentproto.Response{Maintenance: true}, false},
		{"replaced in a window", agentproto.Response{Maintenance: true, Fence: "replaced"}, true},
	} {
		must(t, removeStandbySignal(n.DataDir()))
		a, err := newAgent(Options{Data: n.DataDir(), Node: n.Addr()})
		must(t, err)
		c.order.Coordinator, c.order.Promote, c.order.Timeout = true, true, time.Minute
		a.state.verified = true
		a.state.recordResponse(c.order, time.Now(), time.Now())
		must(t, a.newRepairer().prepareForExit(t.Context()))
		if got := readServerState(a.Data).hasStandbySignal; got != c.guarded {
			t.Errorf("%s: guarded = %v", c.name, got)
		}
	}
}
