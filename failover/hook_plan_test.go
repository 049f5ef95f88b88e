package failover

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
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

func TestRepointHookHoldsUpALeaderChangeOnlyBriefly(t *testing.T) {
	for _, c := range []struct {
		waited time.Duration
		hook   string
		want   Do
	}{{0, "repoint", Wait}, {time.Minute, "", RepointNode}, {time.Minute, "repoint", RecordChange}} {
		in := newAgentInput()
		in.Decree.Change = &Change{Phase: Repoint, Promoted: in.Wall - c.waited.Milliseconds()}
		in.Nodes[2].Upstream, in.Nodes[2].Streaming, in.Nodes[2].hook.running = "old:5432", false, c.hook
		if s := in.finishLeaderChange(); s.Do != c.want {
			t.Errorf("%+v: %+v", c, s)
		}
	}
}

func TestHooksThatALeaderChangeWaitsFor(t *testing.T) {
	for _, c := range []struct {
		node  int
		hook  string
		waits bool
	}{{0, "fence", true}, {1, "promote", true}, {1, "repoint", true}, {2, "repoint", false}} {
		w := newWorld(t, 3, 3)
		w.runUntilStable()
		in := w.buildInput()
		in.Nodes[c.node].hook.running, in.Wish = c.hook, &Wish{To: "n2:5432"}
		if s := Next(in); (s.Do == Wait) != c.waits {
			t.Errorf("a switchover with %+v: %+v", c, s)
		}
		in.setChange(Switchover, Promotion, "n2:5432")
		in.Decree.Change.Timeline = in.Decree.Timeline
		if s := Next(in); (s.Do == Wait) != c.waits {
			t.Errorf("a promotion with %+v: %+v", c, s)
		}
	}
}

func TestFailedPromoteHookGetsTimeToTakeEffect(t *testing.T) {
	for waited, restores := range map[time.Duration]bool{time.Second: false, failedActionRetryDelay(PromoteNode, "") - time.Second: true} {
		w := newWorld(t, 3, 3)
		w.runUntilStable()
		in := w.buildInput()
		in.setChange(Switchover, Promotion, "n2:5432")
		in.Decree.Change.Timeline = in.Decree.Timeline
		in.Nodes[1].Refused = map[Do]string{PromoteNode: "the hook failed"}
		in.Requests, in.Nodes[1].hook.promoteFailedAt = PromotionRequests{}, in.Now-topology.Instant(waited)
		if s := in.planPromotion(); s.Blocked == restores || (s.Decree.Leader == "n1:5432") != restores {
			t.Errorf("after %v: %+v", waited, s)
		}
		in.Nodes[1].hook.promoteSucceededIn = in.Decree.Epoch
		if s := in.planPromotion(); !s.Blocked || in.explainAgentFence(&in.Nodes[0], 1, in.Now) == "" {
			t.Errorf("another run has succeeded, but the former leader may write: %+v", s)
		}
	}
}

func TestLateRepointHookIsCorrected(t *testing.T) {
	for _, byHook := range []bool{true, false} {
		w := newWorld(t, 3, 3)
		w.runUntilStable()
		in := w.buildInput()
		in.History = []election.Failover{{Old: "n2:5432", From: 2, Timeline: 3}}
		n := &in.Nodes[2]
		n.Upstream, n.Sender, n.upstreamSince = "n2:5432", "n2:5432", 3
		if byHook {
			n.hook = fallbackHookState{repointedTo: "n2:5432", repointedOn: 2}
		}
		if s, ok := in.planRepoint(0); ok != byHook {
			t.Errorf("by the hook: %t, step: %+v", byHook, s)
		}
	}
}
