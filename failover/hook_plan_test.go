package failover

import (
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/lsn"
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

func TestRunningRepointHookDoesNotHoldUpItsLeaderChange(t *testing.T) {
	for hook, want := range map[string]Do{"": RepointNode, "repoint": RecordChange} {
		in := newAgentInput()
		in.Decree.Change = &Change{Phase: Repoint, Promoted: in.Wall}
		in.Nodes[2].Upstream, in.Nodes[2].Streaming, in.Nodes[2].hook.running = "old:5432", false, hook
		if s := in.finishLeaderChange(); s.Do != want {
			t.Errorf("hook %q: %+v", hook, s)
		}
	}
}

func TestHooksThatALeaderChangeWaitsFor(t *testing.T) {
	for _, c := range []struct {
		node  int
		hook  string
		waits bool
	}{{0, "fence", true}, {1, "promote", true}, {2, "repoint", true}, {2, "", false}} {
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
		} else if advice := in.adviseOnBlockedStep(s); !strings.Contains(advice, "pg_promote()") {
			t.Errorf("the advice for a running target is %q", advice)
		}
	}
}

func TestFormerLeaderResumesAfterAFailedPromoteHook(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(in *Input, target *Node)
		want    lsn.LSN
	}{
		"failed":                  {func(*Input, *Node) {}, 2000},
		"just failed":             {prepare: func(in *Input, n *Node) { n.hook.promoteFailedAt = in.Now }},
		"in an earlier change":    {prepare: func(in *Input, _ *Node) { in.Since = in.Now }},
		"runs again":              {prepare: func(_ *Input, n *Node) { n.hook.running = "promote" }},
		"succeeded too":           {prepare: func(in *Input, n *Node) { n.hook.promoteSucceededIn = in.Decree.Epoch }},
		"pg_promote may have run": {prepare: func(in *Input, _ *Node) { in.Requests.Run = 1 }},
		"promoted":                {prepare: func(_ *Input, n *Node) { n.Follower = false }},
		"unreachable":             {prepare: func(_ *Input, n *Node) { n.Failed = "timeout" }},
		"a failover":              {prepare: func(in *Input, _ *Node) { in.Decree.Change.Trigger = Failover }},
	} {
		in := newAgentInput()
		in.setChange(Switchover, Promotion, "n2:5432")
		in.Decree.Change.End, in.Decree.Change.Position = 1000, 2000
		target := &in.Nodes[1]
		target.Refused, target.hook.promoteFailedAt = map[Do]string{PromoteNode: "the hook failed"}, in.Now+1
		in.Now += topology.Instant(failedHookGrace)
		c.prepare(in, target)
		if got := in.buildAgentResponse(&in.Nodes[0], agentproto.Request{Resume: 2}, 0).Resume; got != c.want {
			t.Errorf("%s: it may resume with the WAL up to %v, want %v", name, got, c.want)
		}
	}
}

func TestPromotionWaitsForAFollowerThatIsResuming(t *testing.T) {
	in := newAgentInput()
	in.setChange(Switchover, Promotion, "n2:5432")
	in.Nodes[0].Follower = true
	lease := in.Now + topology.Instant(in.Timeout)
	for resumedAt, want := range map[topology.Instant]topology.Instant{0: 0, in.Since + 1: lease} {
		agent := agentRecord{heardAt: in.Now, leaseUntil: lease, resumedAt: resumedAt}
		if got := in.oldLeaderLeaseExpiry(agent, 0, func(string) topology.Instant { return 0 }); got != want {
			t.Errorf("resumed at %v: the lease ends at %v, want %v", resumedAt, got, want)
		}
	}
}

func TestSwitchoverRequestWaitsForHooks(t *testing.T) {
	routine, own := fallbackHookState{running: "repoint"}, fallbackHookState{running: "repoint", trigger: Switchover}
	aborted := fallbackHookState{running: "repoint", trigger: Returned}
	for _, c := range []struct {
		begun bool
		hook  fallbackHookState
		waits bool
	}{{false, routine, true}, {false, fallbackHookState{}, false}, {true, own, true}, {true, aborted, true}, {true, routine, false}} {
		in := newAgentInput()
		r := &Runner{switchover: &switchoverRequest{epoch: in.Decree.Epoch, reply: make(chan error, 1)}}
		in.Nodes[2].hook = c.hook
		if c.begun {
			in.Decree.Epoch++
		}
		if r.checkSwitchoverOutcome(&election.State{Coordinates: true}, in); (r.switchover != nil) != c.waits {
			t.Errorf("%+v: the request is %+v", c, r.switchover)
		} else if wish := r.withSwitchoverRequest(*in).Wish; (wish != nil) != (c.waits && !c.begun) {
			t.Errorf("%+v: the planner gets the request %+v", c, wish)
		} else if c.waits {
			r.switchover.canceled.Store(true)
			if r.checkSwitchoverOutcome(&election.State{Coordinates: true}, in); r.switchover != nil {
				t.Errorf("%+v: the canceled request still waits", c)
			}
		}
	}
}
