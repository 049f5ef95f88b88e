package failover

import (
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
)

// A blocked promotion may become possible again after an operator has promoted another follower.
func TestTargetIsNotPromotedBesideARival(t *testing.T) {
	for name, c := range map[string]struct {
		newCoordinator, suspended, stopped, unverified, hooked bool
		leader                                                 string
	}{
		"the target was never asked":    {leader: "n3:5432"},
		"it may have been asked":        {newCoordinator: true},
		"the rival is suspended":        {newCoordinator: true, suspended: true},
		"a hook has had no effect":      {newCoordinator: true, hooked: true},
		"the agent may see a copy":      {newCoordinator: true, suspended: true, unverified: true, leader: "n2:5432"},
		"control: the rival is stopped": {newCoordinator: true, stopped: true, leader: "n2:5432"},
	} {
		w := newWorld(t, 3, 3)
		w.checkServers()
		w.servers[0].up = false
		w.injectBug = func(in *Input) { in.TargetUninformed = true }
		w.advance(time.Minute)
		w.runUntilStable()
		if c.newCoordinator {
			w.replaceCoordinator()
		}
		w.promoteByHand(w.servers[2])
		w.servers[2].up = !c.suspended && !c.stopped
		w.checkServers()
		w.injectBug = func(in *Input) {
			if c.suspended {
				in.Nodes[2].Agent, in.Nodes[2].agentLeads = !c.unverified, 2
			}
			if c.hooked {
				in.Nodes[1].hook.promoteSucceededIn = in.Decree.Epoch
			}
		}
		in := w.buildInput()
		w.injectBug(&in)
		fence := in.buildAgentResponse(&in.Nodes[2], agentproto.Request{Timeline: 2, CannotFence: c.unverified}, in.Now).Fence
		if (fence != "") != (c.unverified || c.hooked) {
			t.Errorf("%s: the fence is %q", name, fence)
		}
		last := w.runUntilStable()
		if w.decree.Leader != c.leader || last.Blocked != (c.leader == "") {
			t.Errorf("%s: leader %q, want %q; last %+v", name, w.decree.Leader, c.leader, last)
		}
	}
}

func TestRivalThatAwaitsAnOperatorIsNoStandby(t *testing.T) {
	in := newAgentInput()
	n := &in.Nodes[2]
	n.Agent, n.WasRival, n.Failed, n.Down = true, true, "connection refused", in.Now
	for problem, rejoins := range map[string]bool{"": true, "run lsnproxy rejoin": false} {
		n.AgentProblem = problem
		if advice := in.adviseOnRejoin(n, in.Decree.Leader); in.canBecomeStandby(n) != rejoins || strings.HasPrefix(advice, "its agent will") != rejoins {
			t.Errorf("with the problem %q: %q", problem, advice)
		}
	}
}

func TestRivalThatHasBlockedAFailoverIsRemembered(t *testing.T) {
	for _, hasBlocked := range []bool{true, false} {
		w := newWorld(t, 3, 3)
		w.checkServers()
		w.servers[0].up, w.servers[2].priority = false, NeverPromote
		w.promoteByHand(w.servers[2])
		if w.advance(time.Second); hasBlocked {
			w.runUntilStable()
		}
		w.servers[2].up = false
		w.replaceCoordinator()
		w.advance(time.Minute)
		last := w.runUntilStable()
		if last.Blocked != hasBlocked || (w.decree.Leader == "") != hasBlocked {
			t.Fatalf("has blocked: %v; leader %q; last %+v", hasBlocked, w.decree.Leader, last)
		}
		if !hasBlocked {
			continue
		}
		if advice := new(w.buildInput()).adviseOnBlockedStep(last); !strings.Contains(advice, "server dead n3:5432") {
			t.Errorf("the advice is %q", advice)
		}
		w.injectBug = func(in *Input) { in.Nodes[2].Dead = true }
		if last := w.runUntilStable(); w.decree.Leader != "n2:5432" {
			t.Errorf("after the declaration: %+v", last)
		}
	}
}

func TestReadOnlyRivalBlocksOnlyWhileItRuns(t *testing.T) {
	w := newWorldWithStaleFollower(t)
	w.servers[2].priority = NeverPromote
	w.promoteByHand(w.servers[2])
	w.advance(time.Second)
	w.runUntilStable()
	for _, stopped := range []int{0, 2} {
		w.servers[stopped].up = false
		w.advance(time.Minute)
		if last := w.runUntilStable(); last.Blocked != (stopped == 0) {
			t.Errorf("after server %d has stopped: %+v", stopped, last)
		}
	}
}

func TestAdviceToStartALeaderThatItsAgentLeavesStopped(t *testing.T) {
	for problem, recipe := range map[string]bool{"": false, "the archive has WAL that the server did not write": true} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		old := in.nodeAt(in.Decree.Change.Old)
		old.Failed, old.Agent, old.AgentProblem = "connection refused", true, problem
		if advice := in.adviseOnBlockedStep(Step{Phase: Choose, Blocked: true}); strings.Contains(advice, "Start the leader yourself") != recipe {
			t.Errorf("with the problem %q: %q", problem, advice)
		}
	}
}
