package failover

import (
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/agentproto"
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
		} else if advice := in.adviseOnBlockedStep(s); s.Blocked && !strings.HasPrefix(advice, "wait") {
			t.Errorf("the advice is %q, although the former leader is about to be restored", advice)
		}
		in.Nodes[1].hook.promoteSucceededIn = in.Decree.Epoch
		if s := in.planPromotion(); !s.Blocked || in.explainAgentFence(&in.Nodes[0], 1, in.Now) == "" {
			t.Errorf("another run has succeeded, but the former leader may write: %+v", s)
		} else if advice := in.adviseOnBlockedStep(s); !strings.Contains(advice, "pg_promote()") {
			t.Errorf("the advice for a running target is %q", advice)
		}
	}
}

func TestShutDownLeaderIsRestoredAfterAFailedPromoteHook(t *testing.T) {
	for name, prepare := range map[string]func(in *Input, old, target *Node){
		"restored":             func(*Input, *Node, *Node) {},
		"the hook just failed": func(in *Input, _, n *Node) { n.hook.promoteFailedAt = in.Now },
		"the target is down":   func(_ *Input, _, n *Node) { n.Failed = "timeout" },
		"it is down":           func(_ *Input, old, _ *Node) { old.Failed = "timeout" },
		"it lacks WAL":         func(_ *Input, old, _ *Node) { old.Replayed-- },
		"a later timeline":     func(_ *Input, old, _ *Node) { old.Timeline++ },
		"its agent declines":   func(_ *Input, old, _ *Node) { old.wouldResume = 0 },
		"a failover":           func(in *Input, _, _ *Node) { in.Decree.Change.Trigger = Failover },
	} {
		in := newAgentInput()
		in.setChange(Switchover, Promotion, "n2:5432")
		old, target := &in.Nodes[0], &in.Nodes[1]
		in.Fenced, in.Decree.Change.Position = true, 2000
		old.Follower, old.Replayed, old.wouldResume = true, 2000, 2
		target.Refused, target.hook.promoteFailedAt = map[Do]string{PromoteNode: "the hook failed"}, in.Now-topology.Instant(failedHookGrace)
		prepare(in, old, target)
		if s := in.planPromotion(); (s.Decree.Leader == old.Address) != (name == "restored") {
			t.Errorf("%s: %+v", name, s)
		}
		if in.buildAgentResponse(old, agentproto.Request{Resume: 2}, 0).Resume != 0 {
			t.Errorf("%s: it may resume before it is the leader", name)
		}
	}
}

func TestRestoredLeaderGetsTimeToResume(t *testing.T) {
	for silent, want := range map[time.Duration]Do{0: Wait, time.Minute: Decide} {
		in := newAgentInput()
		in.Nodes[0].Follower, in.Nodes[0].wouldResume = true, 2
		outdated := Sight{Leader: in.Decree.Leader, Timeline: 2, Silent: time.Minute}
		in.Voters, in.Sights = 3, []Sight{outdated, outdated, outdated}
		in.Sights[0].Silent = silent
		if s, _ := in.detectLeaderLoss(); s.Do != want {
			t.Errorf("after %v: %+v", silent, s)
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
