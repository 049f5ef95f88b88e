package failover

import (
	"strings"
	"testing"
)

func TestFollowerThatALimitHasPaused(t *testing.T) {
	for _, c := range []struct {
		held  bool
		limit int32
		want  bool
	}{{true, 10, true}, {true, 20, false}, {false, 10, false}} {
		in := newAgentInput()
		n := &in.Nodes[1]
		n.Streaming, n.Alone, n.Held = false, secondsAfterStart(60), c.held
		in.Nodes[0].limits[2], n.limits[2] = 20, c.limit
		if why := in.explainAgentRejoin(n); (why == "") != c.held { // an operator may have paused it
			t.Errorf("%+v: the reason for a rejoin is %q", c, why)
		}
		in.Decree.Change = in.newLeaderChange(Failover, "")
		in.Decree.Leader = ""
		grade, why := in.assessCandidate(n)
		if (grade == wouldCrash) != c.want || strings.Contains(why, "max_wal_senders is 10") != c.want {
			t.Errorf("%+v: health %v (%s)", c, grade, why)
		}
	}
}
