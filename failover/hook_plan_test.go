package failover

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

func TestFailingRepointsDoNotHoldUpALeaderChange(t *testing.T) {
	for _, c := range []struct {
		waited  time.Duration
		refusal string
		want    Do
	}{{0, "failed", RepointNode}, {time.Minute, "", RepointNode}, {time.Minute, "failed", RecordChange}} {
		in := newAgentInput()
		in.Decree.Change = &Change{Phase: Repoint, Promoted: in.Wall - c.waited.Milliseconds()}
		in.Nodes[1].Refused = map[Do]string{RepointNode: c.refusal}
		in.Nodes[2].Upstream, in.Nodes[2].Streaming = "old:5432", false
		if s := in.finishLeaderChange(); s.Do != c.want {
			t.Errorf("%+v: %+v", c, s)
		}
	}
}

func TestFailedPromoteHookGetsTimeToTakeEffect(t *testing.T) {
	for timeouts, restores := range map[time.Duration]bool{1: false, 4: true} {
		w := newWorld(t, 3, 3)
		w.runUntilStable()
		in := w.buildInput()
		in.setChange(Switchover, Promotion, "n2:5432")
		in.Decree.Change.Timeline = in.Decree.Timeline
		in.Nodes[1].Refused = map[Do]string{PromoteNode: "the hook failed"}
		in.Requests = PromotionRequests{hookEnded: in.Now - topology.Instant(timeouts*in.Timeout)}
		if s := in.planPromotion(); s.Blocked == restores || (s.Decree.Leader == "n1:5432") != restores {
			t.Errorf("after %d timeouts: %+v", timeouts, s)
		}
	}
}
