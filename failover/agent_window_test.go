package failover

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
)

func TestEndOfWindowWaitsForAgents(t *testing.T) {
	for _, c := range []struct {
		name, leader string
		last         agentproto.Request
		waits        bool
	}{
		{"a failover has begun", "", agentproto.Request{InWindow: true}, true},
		{"the stopped leader's agent has noticed", "", agentproto.Request{}, false},
		{"a leader without its guard", "n1:5432", agentproto.Request{Timeline: 1}, true},
		{"a leader with it", "n1:5432", agentproto.Request{Timeline: 1, Guarded: true}, false},
		{"a leader that gets none", "n1:5432", agentproto.Request{Timeline: 1, ForeignWAL: true}, false},
	} {
		in := &Input{Nodes: []Node{{Address: "n1:5432", Agent: true}}}
		in.Decree.Leader = c.leader
		a := agentRegistry{input: in, records: map[string]agentRecord{"n1:5432": {latest: c.last}}}
		if got := a.holdsForAny(isStillInWindow); got != c.waits {
			t.Errorf("%s: waits = %v", c.name, got)
		}
	}
}
