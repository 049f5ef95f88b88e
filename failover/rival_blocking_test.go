package failover

import (
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// A blocked promotion may become possible again after an operator has promoted another follower.
func TestTargetIsNotPromotedBesideARival(t *testing.T) {
	for name, c := range map[string]struct {
		newCoordinator, suspended, stopped, unverified, hooked bool
		leader                                                 string
	}{
		"the target was never asked": {leader: "n3:5432"},
		"it may have been asked":     {newCoordinator: true},
		"the rival is suspended":     {newCoordinator: true, suspended: true},
		"a hook has had no effect":   {newCoordinator: true, hooked: true},
		"the agent may see a copy":   {newCoordinator: true, suspended: true, unverified: true, leader: "n2:5432"},
		"the rival has crashed":      {newCoordinator: true, stopped: true},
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
		w.servers[2].up = !c.suspended
		w.promoteByHand(w.servers[2])
		w.servers[2].up = !c.suspended && !c.stopped
		w.checkServers()
		w.injectBug = func(in *Input) {
			if c.suspended {
				var agent agentRecord
				agent.recordRequest(agentproto.Request{Timeline: 2, CannotFence: c.unverified}, in.Now, in.Timeout)
				agent.describeAgent(&in.Nodes[2], in.Now, in.Timeout)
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

func TestRivalThatNoLongerAcceptsWrites(t *testing.T) {
	crash := func(w *world) { w.servers[2].up = false }
	for name, c := range map[string]struct {
		then    func(w *world)
		blocked bool
	}{
		"it crashes before the failover": {crash, true},
		"it restarts as a follower":      {func(w *world) { w.servers[2].startAsFollower() }, true},
		"it crashes after it has blocked the failover, and the proxy restarts": {func(w *world) {
			w.advance(time.Minute)
			w.runUntilStable()
			crash(w)
			w.replaceCoordinator()
			w.injectBug = func(in *Input) { in.Nodes[2].Led, in.Nodes[2].Wrote = 0, 0 }
		}, true},
		"control: the leader has answered since": {func(w *world) {
			crash(w)
			w.servers[0].up = true
			w.advance(time.Second)
			w.servers[0].up = false
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, 3, 3)
			w.checkServers()
			w.servers[0].up, w.servers[2].priority = false, NeverPromote
			w.advance(time.Millisecond)
			w.promoteByHand(w.servers[2])
			c.then(w)
			w.advance(time.Minute)
			if c.blocked {
				last := w.runAndExpectLeader("")
				if advice := new(w.buildInput()).adviseOnBlockedStep(last); !strings.Contains(advice, "server dead n3:5432") {
					t.Errorf("the advice is %q", advice)
				}
				w.injectBug = func(in *Input) { in.Nodes[2].Dead = true }
			}
			w.runAndExpectLeader("n2:5432")
		})
	}
}

// The server crashes before a health check has seen its promotion.
func TestLeaderDoesNotResumeAfterAnAgentHasReportedAPromotion(t *testing.T) {
	for name, c := range map[string]struct {
		report               agentproto.Request
		leaderLed, rivalSeen float64
		resumes              bool
		fence                string
	}{
		"promoted":                        {agentproto.Request{Timeline: 3}, 89, 89, false, ""},
		"it was fenced beside the leader": {agentproto.Request{Timeline: 3}, 89, 89, true, "n1:5432 is the leader"},
		"the leader has answered since":   {agentproto.Request{Timeline: 3}, 91, 89, true, ""},
		"it has been rebuilt since":       {agentproto.Request{Timeline: 3}, 89, 91, true, ""},
		"the agent may see a copy":        {agentproto.Request{Timeline: 3, CannotFence: true}, 89, 89, true, ""},
	} {
		in := newAgentInput()
		leader, rival := &in.Nodes[0], &in.Nodes[2]
		leader.Failed, leader.Wrote = "connection refused", 100
		leader.Led, rival.Seen = secondsAfterStart(c.leaderLed), secondsAfterStart(c.rivalSeen)
		var agent agentRecord
		agent.recordRequest(c.report, secondsAfterStart(90), in.Timeout)
		agent.recordStopOrder(c.report, agentproto.Response{Fence: c.fence, OtherLeader: leader.Address}, secondsAfterStart(89.9))
		agent.recordRequest(agentproto.Request{}, in.Now, in.Timeout)
		agent.describeAgent(rival, in.Now, in.Timeout)
		if resume := in.buildAgentResponse(leader, agentproto.Request{Resume: 2}, 0).Resume; (resume != 0) != c.resumes {
			t.Errorf("%s: resume at %v", name, resume)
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

// After a restart of the proxy, the former leader may be a follower, from which the others stream.
func TestUnreachedLeaderIsNotKeptOnAFollowersWord(t *testing.T) {
	for name, c := range map[string]struct {
		failed string
		rivals []string
		kept   bool
	}{
		"it has not been checked":          {"", nil, false},
		"a rival has blocked the failover": {"timeout", []string{"n3:5432"}, false},
		"control":                          {"timeout", nil, true},
	} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		in.Decree.Change.Rivals = c.rivals
		in.Nodes[0], in.Nodes[2] = Node{Address: "n1:5432", Failed: c.failed}, Node{Address: "n3:5432", Failed: "timeout"}
		if s := Next(*in); (s.Decree.Leader == "n1:5432") != c.kept || s.Do == StopReceiver {
			t.Errorf("%s: %+v", name, s)
		}
	}
}

func TestNoServerIsARivalBeforeALeaderIsRecorded(t *testing.T) {
	in := newAgentInput()
	in.Decree = Decree{}
	in.Nodes[0].Led, in.Nodes[0].Wrote = in.Now, 100
	if n := in.findBlockingRival(); n != nil {
		t.Errorf("%s is a rival", n.Address)
	}
}

// Someone promotes a follower while the leader restarts, and the agent's standby.signal makes that a follower.
func TestLeaderThatIsBackIsPreferredToARivalThatLacksWAL(t *testing.T) {
	for name, c := range map[string]struct{ back, lacks bool }{
		"the leader is back":                {true, true},
		"control: it is still down":         {false, true},
		"control: the rival has everything": {true, false},
	} {
		w := newWorldWithStaleFollower(t)
		w.storeSync(new(w.buildInput()))
		rival := w.servers[1]
		if c.lacks {
			rival = w.servers[2]
		}
		w.servers[0].up = false
		w.advance(time.Millisecond)
		w.promoteByHand(rival)
		if c.back {
			w.servers[0].startAsFollower()
		}
		w.advance(time.Millisecond)
		in, want := w.buildInput(), c.back && c.lacks
		if resume := in.buildAgentResponse(&in.Nodes[0], agentproto.Request{Resume: 1}, 0).Resume; (resume != 0) != want {
			t.Errorf("%s: resume at %v", name, resume)
		}
		w.advance(time.Minute) // it does not resume after all
		if last := w.runUntilStable(); (w.decree.Leader == rival.address) == want {
			t.Errorf("%s: leader %q; last %+v", name, w.decree.Leader, last)
		}
	}
}

func TestFormerLeaderIsMeasuredWhileARivalBlocks(t *testing.T) {
	for upstream, want := range map[string]Do{"": StopReceiver, "n3:5432": Wait} { // the rival may need its standby
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		in.Decree.Change.Rivals = []string{"n3:5432"}
		old := &in.Nodes[0]
		old.Follower, old.Unread, old.Upstream, in.Nodes[2].Failed = true, true, upstream, "connection refused"
		if s := Next(*in); s.Do != want || s.Blocked != (want == Wait) {
			t.Errorf("with the source %q: %+v", upstream, s)
		}
	}
}

// With its agent's standby.signal, the leader would begin its recovery on the rival's timeline.
func TestEveryAdviceToStartTheLeaderBesideARivalNamesTheRecipe(t *testing.T) {
	for _, promoted := range []bool{true, false} {
		in := newAgentInput()
		in.Sync, in.Nodes[0].Failed = true, "connection refused"
		if rival := &in.Nodes[2]; promoted {
			rival.Follower, rival.Timeline = false, in.Decree.Timeline+1
		}
		advice := []string{in.adviseOnBlockedStep(Step{Phase: Postponed, Node: "n1:5432", Blocked: true})}
		in.setChange(Failover, Fence, "")
		in.Decree.Change.Sync = Sync{Seen: true, At: 1, Names: "n3", Standbys: []Standby{{Name: "n3"}}}
		advice = append(advice, in.adviseOnBlockedStep(Step{Phase: Choose, Blocked: true}), in.explainSyncCommitRisk(&in.Nodes[1]))
		for _, text := range advice {
			if text == "" || strings.Contains(text, "Start the leader yourself") != promoted {
				t.Errorf("promoted %v: %q", promoted, text)
			}
		}
		if strings.Contains(advice[0], "server dead n3:5432") {
			t.Errorf("the declaration would begin the failover: %q", advice[0])
		}
	}
}

func TestFormerLeaderThatMayHaveARivalsHistoryIsNotPromoted(t *testing.T) {
	for name, c := range map[string]struct {
		rivals             []string
		restores, promoted bool
	}{
		"a rival and an archive": {[]string{"n3:5432"}, true, false},
		"control: no archive":    {[]string{"n3:5432"}, false, true},
		"control: no rival":      {nil, true, true},
	} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		in.Decree.Change.Rivals, in.Nodes = c.rivals, in.Nodes[:1]
		in.Nodes[0].Follower, in.Nodes[0].restores = true, c.restores
		s := in.selectPromotionTarget()
		if (s.Do == Decide) != c.promoted {
			t.Errorf("%s: %+v", name, s)
		}
		for _, advice := range []string{in.adviseOnBlockedStep(s), in.adviseOnKeepingOldLeader(&Node{Address: "n3:5432"})} {
			if strings.Contains(advice, "Start the leader yourself") == c.promoted {
				t.Errorf("%s: %q", name, advice)
			}
		}
	}
}

func TestFollowerThatMayHaveARivalsHistoryDoesNotCatchUp(t *testing.T) {
	for _, restores := range []bool{true, false} {
		for _, priority := range []int{0, NeverPromote} {
			in := newAgentInput()
			in.setChange(Failover, Fence, "")
			in.Decree.Change.Rivals, in.Nodes[0].Failed = []string{"n4:5432"}, "connection refused"
			in.Nodes[1].Priority, in.Nodes[1].restores, in.Nodes[1].Received = 9, restores, 1000
			in.Nodes[2].Priority, in.Nodes[2].Received = priority, 2000
			s := in.selectPromotionTarget()
			if (s.Phase == CatchingUp || s.Do == CatchUp) == restores || s.Blocked != (restores && priority == NeverPromote) {
				t.Errorf("restore_command %v, the source's priority %d: %+v", restores, priority, s)
			}
		}
	}
}

func TestRivalThatIsDeclaredDeadInAWindowIsRemembered(t *testing.T) {
	for name, c := range map[string]struct {
		promoted bool
		end      lsn.LSN
		want     bool
	}{
		"promoted":                      {true, 1000, true},
		"control: not promoted":         {false, 1000, false},
		"the proxies have restarted":    {true, 0, false},
		"control: the leader came back": {true, 2000, false},
	} {
		in := newAgentInput()
		in.Maintenance, in.Nodes[0].Failed, in.Nodes[1].restores = true, "connection refused", true
		in.Sights = []Sight{{Leader: "n1:5432", Timeline: in.Decree.Timeline, End: 1000}}
		if c.promoted {
			in.Nodes[2].Follower, in.Nodes[2].Timeline = false, in.Decree.Timeline+1
		}
		dead, _, err := in.planDeclareDead("n3:5432", false)
		if err != nil {
			t.Fatal(err)
		}
		in.Dead = dead
		in.setChange(Failover, Fence, "")
		in.Decree.Change.End = c.end
		if why := in.explainNoCatchUp(&in.Nodes[1]); (why != "") != c.want {
			t.Errorf("%s: %q", name, why)
		}
	}
}
