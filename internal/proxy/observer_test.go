package proxy

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// TestObservedFailoverState checks that a proxy in observe mode names the follower to promote.
func TestObservedFailoverState(t *testing.T) {
	b := topology.NewBoard([]string{"n1:1", "n2:1", "n3:1"})
	v := b.Update(func(v *topology.View) {
		v.Leader, v.Nodes[0].Role, v.Nodes[0].State = 0, topology.RoleLeader, topology.Usable
		for i, received := range []lsn.LSN{1: 10, 2: 20} {
			if i > 0 {
				v.Nodes[i].Role, v.Nodes[i].State, v.Nodes[i].Received = topology.RoleFollower, topology.Usable, received
			}
		}
	})
	if f := failoverStateInObserveMode(v, false); f.Blocked || f.Forecast.Leader != "n3:1" || f.Concerns != nil {
		t.Errorf("%+v, %+v", f, f.Forecast)
	}
	v = b.Update(func(v *topology.View) { v.Nodes[1].State, v.Nodes[2].State = topology.Diverged, topology.Down })
	if f := failoverStateInObserveMode(v, false); !f.Forecast.Blocked || len(f.Concerns) != 2 || !strings.Contains(f.Concerns[0].Remedy, "lsnproxy rejoin") {
		t.Errorf("%+v, %+v", f, f.Forecast)
	}
	if f := failoverStateInObserveMode(v, true); len(f.Concerns) != 2 || strings.Contains(f.Concerns[0].Remedy+f.Concerns[1].Remedy, "lsnproxy rejoin") {
		t.Errorf("with Patroni: %+v", f.Concerns)
	}
	for timeline, takesOver := range map[uint32]bool{1: false, 3: true} {
		v = b.Update(func(v *topology.View) {
			v.History.Timeline, v.Nodes[1].State, v.Nodes[1].Position.Timeline = 2, topology.Superseded, timeline
		})
		if f := failoverStateInObserveMode(v, false); (f.Forecast.Leader == "n2:1") != takesOver {
			t.Errorf("beside a primary on timeline %d: %+v", timeline, f.Forecast)
		}
	}
	b.Update(func(v *topology.View) { v.Nodes[1].Position.Timeline = 0 })
	v = b.Update(func(v *topology.View) { v.Leader, v.Nodes[1].State = topology.NoLeader, topology.Usable })
	if f := failoverStateInObserveMode(v, false); !f.Blocked || !strings.Contains(f.Remedy, "promote n2:1") || f.Forecast != nil {
		t.Errorf("%+v, %+v", f, f.Forecast)
	}
	v = b.Update(func(v *topology.View) {
		v.History.Timeline, v.Nodes[2].State, v.Nodes[2].Position.Timeline = 1, topology.Diverged, 2
	})
	if f := failoverStateInObserveMode(v, false); !strings.HasPrefix(f.Remedy, "n3:1 has a newer timeline") {
		t.Errorf("beside a newer timeline: %q", f.Remedy)
	}
	v = b.Update(func(v *topology.View) { v.Nodes[2].State = topology.Foreign })
	if f := failoverStateInObserveMode(v, false); !strings.Contains(f.Remedy, "promote n2:1") {
		t.Errorf("beside another cluster: %q", f.Remedy)
	}
	v = b.Update(func(v *topology.View) { v.History.Timeline, v.Nodes[2].State = 0, topology.Superseded })
	if f := failoverStateInObserveMode(v, false); !strings.HasPrefix(f.Remedy, "a server runs as a primary") {
		t.Errorf("beside an unused primary: %q", f.Remedy)
	}
}

// TestLeaderChanges checks that promotions by external tools appear in the failover history.
func TestLeaderChanges(t *testing.T) {
	v := &topology.View{
		Nodes: []topology.Node{{Address: "n1:1"}, {Address: "n2:1"}}, Leader: 0, History: lsn.History{Timeline: 3},
		Reigns: []topology.Reign{
			{Node: 0, Timeline: 1, Marks: []topology.Mark{{At: 10}, {At: 20}}},
			{Node: 1, Timeline: 2, Marks: []topology.Mark{{At: 25}, {At: 70}}},
		},
	}
	got := leaderChanges(v, func(at topology.Instant) time.Time { return time.Unix(int64(at), 0) })
	want := []admin.Failover{
		{Old: "n1:1", New: "n2:1", Trigger: "observed", Timeline: 2, Began: time.Unix(20, 0), PromotedAt: time.Unix(25, 0), Unplaced: true},
		{Old: "n2:1", New: "n1:1", Trigger: "observed", Timeline: 3, Began: time.Unix(70, 0), PromotedAt: time.Unix(70, 0), Unplaced: true},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	v.Leader = topology.NoLeader
	if got := leaderChanges(v, func(topology.Instant) time.Time { return time.Time{} }); got[1].New != "" {
		t.Errorf("nobody leads: %+v", got[1])
	}
}
