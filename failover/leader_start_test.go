package failover

import (
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
)

// stopFollowersThenLeader leaves a commit that only the leader has, and a failover without a candidate.
func (w *world) stopFollowersThenLeader() {
	w.servers[1].up, w.servers[2].up = false, false
	w.write(100)
	w.advance(time.Second)
	w.servers[0].up = false
	w.runFor(2 * oldLeaderStartTimeouts * w.settings.Timeout)
}

// runInWindow runs the world in a maintenance window, which then ends.
func (w *world) runInWindow(d time.Duration) Step {
	w.injectBug = func(in *Input) { in.Maintenance, in.windowSeen = true, in.Now }
	s := w.runFor(d)
	ended := w.now
	w.injectBug = func(in *Input) { in.windowSeen = ended }
	return s
}

func TestFailoverWaitsForALeaderThatNoProxyHasSeen(t *testing.T) {
	for _, c := range []struct{ agent, restarted bool }{{true, true}, {true, false}, {false, true}} {
		w := newWorld(t, 3, 3)
		w.servers[0].agent = c.agent
		w.killLeader(0)
		if c.restarted {
			w.restartProxies()
		}
		if s := w.runFor(5 * w.settings.Timeout); (w.decree.Leader == "") != (c.agent && c.restarted) {
			t.Errorf("%+v: the leader is %q: %s", c, w.decree.Leader, s.Why)
		}
		w.runFor(oldLeaderStartTimeouts * w.settings.Timeout)
		w.expectLeader("n2:5432")
	}
}

// The failover begins while the hosts shut down, and a follower is the first to return.
func TestFailoverWaitsForALeaderAfterAllServersWereDown(t *testing.T) {
	for _, c := range []struct{ restartProxies, leaderReturns bool }{{false, true}, {true, true}, {false, false}} {
		w := newWorld(t, 3, 3)
		w.stopFollowersThenLeader()
		if c.restartProxies {
			w.restartProxies()
		}
		w.servers[1].up, w.servers[2].up = true, true
		w.runFor(w.settings.Timeout / 2)
		w.servers[0].agent = true
		if s := w.runFor(5 * w.settings.Timeout); w.decree.Leader != "" || w.decree.Change.Target != "" {
			t.Fatalf("%+v: a follower is chosen: %s", c, s.Why)
		}
		want := "n2:5432"
		if c.leaderReturns {
			w.servers[0].startAsFollower()
			want = "n1:5432"
		}
		w.runFor(oldLeaderStartTimeouts * w.settings.Timeout)
		w.expectLeader(want)
	}
}

func TestWindowHoldsAFailoverThatWaitsForTheLeader(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.stopFollowersThenLeader()
	w.servers[0].agent, w.servers[1].up = true, true
	if s := w.runInWindow(2 * oldLeaderStartTimeouts * w.settings.Timeout); s.Phase != Maintained {
		t.Fatalf("in the window: %+v", s)
	}
	if s := w.runFor(5 * w.settings.Timeout); w.decree.Leader != "" || w.decree.Change.Target != "" {
		t.Fatalf("the agent had no time after the window: %+v", s)
	}
	w.runFor(oldLeaderStartTimeouts * w.settings.Timeout)
	w.expectLeader("n2:5432")
}

func TestAgentMayStartTheLeaderAfterAWindow(t *testing.T) {
	for _, agent := range []bool{false, true} {
		w := newWorld(t, 3, 3)
		w.servers[0].agent, w.servers[0].up = agent, false
		w.runInWindow(2 * w.settings.Timeout)
		if s := w.runFor(w.settings.Timeout / 2); (w.decree.Leader == "n1:5432") != agent {
			t.Errorf("agent = %t: the leader is %q: %s", agent, w.decree.Leader, s.Why)
		}
		w.runFor(2 * w.settings.Timeout)
		w.expectLeader("n2:5432")
	}
}

// The agents were stopped before the proxies restarted. Without agents, an operator has made the leader a follower.
func TestRestartedProxiesRememberTheLeadersAgent(t *testing.T) {
	for _, agent := range []bool{false, true} {
		w := newWorld(t, 3, 3)
		w.injectBug = func(in *Input) { in.Nodes[0].Guarded = agent }
		w.runFor(time.Second)
		w.injectBug = nil
		w.restartProxies()
		w.runFor(time.Second)
		w.restartLeaderAsFollower()
		if s := w.runInWindow(3 * w.settings.Timeout); (s.Phase == Steady) != agent {
			t.Errorf("agent = %t: %+v", agent, s)
		}
	}
}

// The coordinator is the first proxy to notice that the leader is back.
func TestReportsFromBeforeTheLeadersStartBeginNoFailover(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.servers[0].up, w.servers[1].up, w.servers[2].up = false, false, false
	w.runInWindow(2 * w.settings.Timeout)
	w.servers[0].up = true
	w.advance(0)
	w.injectBug = func(in *Input) { in.Sights[1].Silent, in.Sights[2].Silent = 2*in.Timeout, 2*in.Timeout }
	epoch := w.decree.Epoch
	if s := w.runFor(w.settings.Timeout / 2); w.decree.Epoch != epoch {
		t.Errorf("a failover has begun: %+v", s)
	}
	if w.runFor(w.settings.Timeout); w.decree.Epoch == epoch {
		t.Error("the majority's reports never count")
	}
}

// The proxies have restarted, and have never seen the leader accept writes.
func TestWindowHoldsALeaderThatMayBeRestored(t *testing.T) {
	for _, c := range []struct{ restored, followersUp bool }{{false, true}, {false, false}, {true, true}, {true, false}} {
		w := newWorld(t, 3, 3)
		leader := w.servers[0]
		backup := leader.received
		w.write(100)
		w.advance(time.Second)
		if w.cutPower(); c.restored {
			leader.received, leader.replayed = backup, backup
		}
		leader.startAsFollower()
		leader.agent, w.servers[1].up, w.servers[2].up = true, c.followersUp, c.followersUp
		if s := w.runInWindow(3 * w.settings.Timeout); (s.Phase == Maintained) != (c.restored || !c.followersUp) || s.Phase == Maintained && w.decree.Change != nil {
			t.Errorf("%+v: %+v", c, s)
		}
	}
}

// The proxies have restarted, and a follower stays down for the whole window.
func TestWindowNeedsNoFollowerIfTheLeaderIsUntouched(t *testing.T) {
	for _, c := range []struct {
		untouched, restored, followerUp bool
		held                            string
	}{
		{true, false, true, ""},
		{true, true, true, "no server is promoted"},
		{true, false, false, ""},
		{false, false, true, "start any"},
	} {
		w := newWorld(t, 3, 3)
		leader := w.servers[0]
		backup := leader.received
		w.write(100)
		w.advance(time.Second)
		if w.cutPower(); c.restored {
			leader.received, leader.replayed = backup, backup
		}
		leader.startAsFollower()
		leader.agent, w.servers[1].up = true, c.followerUp
		w.injectBug = func(in *Input) {
			if in.Maintenance = true; in.Nodes[0].Follower {
				in.Nodes[0].wouldResume, in.Nodes[0].untouched = 1, c.untouched
			}
		}
		s := w.runFor(5 * w.settings.Timeout)
		if (s.Phase == Maintained) != (c.held != "") || !strings.Contains(s.Why, c.held) || c.held == "" && (s.Phase != Steady || w.decree.Timeline != 2) {
			t.Errorf("%+v: %+v", c, s)
		}
	}
}

func TestUntouchedLeaderNeedsNoReceiveLSN(t *testing.T) {
	for name, change := range map[string]func(*Node){
		"a delayed standby has restarted": func(n *Node) { n.Unread = true },
		"the last record is partial":      func(n *Node) { n.Received = 8192 },
	} {
		for _, untouched := range []bool{false, true} {
			in := newAgentInput()
			leader := &in.Nodes[0]
			leader.Agent, leader.Follower, leader.Wrote, leader.Replayed, leader.wouldResume, leader.untouched = true, true, 0, 5000, 2, untouched
			in.Sights = nil
			if change(&in.Nodes[1]); in.hasRestartedAsFollower(leader) != untouched {
				t.Errorf("%s: want %t", name, untouched)
			}
		}
	}
}

func TestPromotionByHandInAWindowIsAdoptedBeforeTheLeaderResumes(t *testing.T) {
	for _, promoted := range []bool{false, true} {
		w := newWorld(t, 3, 3)
		w.servers[0].agent, w.servers[0].up = true, false
		w.runInWindow(2 * w.settings.Timeout)
		if promoted {
			w.promoteByHand(w.servers[1])
		}
		mayResume := false
		w.injectBug = func(in *Input) {
			in.Maintenance, in.windowSeen = true, in.Now
			mayResume = in.buildAgentResponse(&in.Nodes[0], agentproto.Request{Resume: 1}, 0).Resume != 0 || mayResume
		}
		if s := w.runFor(2 * w.settings.Timeout); (w.decree.Leader == "n2:5432") != promoted || mayResume == promoted {
			t.Errorf("promoted = %t: the leader is %q, and n1 may resume: %t: %s", promoted, w.decree.Leader, mayResume, s.Why)
		}
	}
}

// The promoted server has restarted, so it may be a copy.
func TestLeaderDoesNotResumeBesideAServerThatAcceptsWrites(t *testing.T) {
	for _, fenced := range []bool{false, true} {
		in := newAgentInput()
		leader, rival := &in.Nodes[0], &in.Nodes[1]
		leader.Agent, leader.Failed, leader.Wrote, in.windowSeen = true, "refused", 1000, in.Now
		rival.Follower, rival.Timeline, rival.Fenced = false, 3, fenced
		if in.hasAdoptableRival() {
			t.Fatal("the rival can be adopted")
		}
		if resume := in.buildAgentResponse(leader, agentproto.Request{Resume: 2}, 0).Resume; (resume != 0) != fenced || in.mayStartAfterWindow(leader) != fenced {
			t.Errorf("fenced = %t: it may resume with %v", fenced, resume)
		}
	}
}

func TestFailoverWaitsBrieflyWhenTheNetworkIsRepaired(t *testing.T) {
	for name, c := range map[string]struct {
		change func(in *Input)
		waits  bool
	}{
		"both followers have just returned":  {func(*Input) {}, true},
		"only this proxy reaches the leader": {func(in *Input) { in.Nodes[0].Failed = "" }, true},
		"one has answered for 3 s":           {func(in *Input) { in.Nodes[1].Recovered = secondsAfterStart(97) }, false},
		"the failover has just begun":        {func(in *Input) { in.Since = secondsAfterStart(98) }, true},
		"a firewall resets its port":         {func(in *Input) { in.Nodes[0].Down = in.Now }, true},
	} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		in.Decree.Change.End, in.Nodes[0].Failed = 1, "timeout"
		in.Nodes[1].Recovered, in.Nodes[2].Recovered = in.Now, in.Now
		in.Nodes[1].Heard, in.Nodes[2].Heard = time.Minute, time.Minute
		c.change(in)
		if _, waits := in.planKeepSilentLeader(); waits != c.waits {
			t.Errorf("%s: waits is %t", name, waits)
		}
	}
}

// The failover has begun while the proxy reached no server.
func TestFailoverDetachesNoFollowerThatHearsFromTheLeader(t *testing.T) {
	silent := func(in *Input) { in.Nodes[1].Heard, in.Nodes[2].Heard = time.Minute, time.Minute }
	for name, c := range map[string]struct {
		change func(in *Input)
		phase  Phase
		do     Do
	}{
		"both hear from it":            {func(*Input) {}, Publish, Decide},
		"the only reachable one does":  {func(in *Input) { in.Nodes[1].Failed = "timeout" }, Publish, Decide},
		"a firewall resets its port":   {func(in *Input) { in.Nodes[0].Down = in.Now }, Publish, Decide},
		"the other has been promoted":  {func(in *Input) { in.Nodes[1].Follower, in.Nodes[1].Timeline = false, 3 }, Publish, Decide},
		"the check of one hangs":       {func(in *Input) { silent(in); in.Since, in.Nodes[2].Seen = in.Now, secondsAfterStart(97) }, Measure, Wait},
		"its checks are only slow":     {func(in *Input) { silent(in); in.Nodes[2].Seen = secondsAfterStart(98) }, Measure, StopReceiver},
		"its own check still hangs":    {func(in *Input) { in.Nodes[0].Failed, in.Nodes[0].Seen, in.Since = "", secondsAfterStart(97), in.Now }, Publish, Decide},
		"neither does":                 {silent, Measure, StopReceiver},
		"they have only just returned": {func(in *Input) { silent(in); in.Nodes[1].Recovered, in.Nodes[2].Recovered = in.Now, in.Now }, Measure, Wait},
		"one is detached already":      {func(in *Input) { in.Nodes[2].Quieted, in.Nodes[2].QuietedIn = true, in.Decree.Epoch }, Measure, StopReceiver},
		"the only candidate has just returned": {func(in *Input) {
			silent(in)
			in.Nodes[1].Recovered, in.Nodes[2].Priority, in.Nodes[2].Quieted = in.Now, NeverPromote, true
		}, Measure, Wait},
		"one was detached before a restart": {func(in *Input) { in.Nodes[2].Quieted, in.Nodes[2].QuietedIn = true, 2 }, Measure, StopReceiver},
		"it was detached before it led":     {func(in *Input) { in.Nodes[0].Quieted, in.Nodes[0].QuietedIn = true, in.Decree.Epoch }, Publish, Decide},
		"no candidate has returned": {func(in *Input) {
			silent(in)
			in.Nodes[1].Failed, in.Nodes[2].Priority = "timeout", NeverPromote
		}, Choose, Wait},
		"no candidate, and its port is closed": {func(in *Input) {
			silent(in)
			in.Nodes[0].Down, in.Nodes[1].Failed, in.Nodes[2].Priority = in.Now, "timeout", NeverPromote
		}, Measure, StopReceiver},
		"the only one has not read its WAL": {func(in *Input) {
			silent(in)
			in.Nodes[1].Failed, in.Nodes[2].Unread = "timeout", true
		}, Measure, StopReceiver},
		"it began as a switchover": {func(in *Input) { in.Decree.Change.Want = "n2:5432" }, Measure, StopReceiver},
		"it shuts down":            {func(in *Input) { in.Nodes[0].Failed, in.Nodes[1].streamedAt = "SQLSTATE 57P03", in.Now }, Measure, StopReceiver},
		"it runs as a follower":    {func(in *Input) { in.Nodes[0].InRecovery = true }, Measure, StopReceiver},
		"it cannot commit":         {func(in *Input) { in.Decree.Change.Stall = CauseWALFlush }, Measure, StopReceiver},
		"it was restored":          {func(in *Input) { in.Decree.Change.Restored = restoreSeen }, Measure, StopReceiver},
		"it was declared dead":     {func(in *Input) { in.Nodes[0].Dead = true }, Measure, StopReceiver},
	} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		in.Decree.Change.End, in.Nodes[0].Failed = 1, "timeout"
		in.Nodes[1].Sender, in.Nodes[2].Sender = "n1:5432", "n1:5432"
		c.change(in)
		if s := Next(*in); s.Phase != c.phase || s.Do != c.do || s.Do == Decide && s.Decree.Leader != "n1:5432" {
			t.Errorf("%s: %v in phase %s: %s", name, s.Do, s.Phase, s.Why)
		}
	}
}

// The target of a switchover stops during the leader's shutdown, or after it was chosen.
func TestFailoverWaitsForALeaderThatWasShutDown(t *testing.T) {
	for _, c := range []struct {
		name                    string
		lags, chosen, oldStarts bool
		want                    string
	}{
		{"the old leader returns", true, false, true, "n1:5432"},
		{"the target is declared dead", true, true, true, "n1:5432"},
		{"the old leader does not return", true, false, false, "n3:5432"},
		{"no WAL is missing", false, false, false, "n3:5432"},
	} {
		w := newWorld(t, 3, 3)
		w.servers[0].agent = true
		w.injectBug = func(in *Input) { in.Nodes[0].CanShutDown = true }
		w.runFor(time.Second)
		in := w.buildInput()
		change := in.newLeaderChange(Switchover, "")
		change.Want = "n2:5432"
		w.apply(in.newLeaderRecordStep(Fence, "", 1, change, "switchover"))
		for i := 0; w.decree.Change.ShutDownAt == 0; i++ {
			if s := w.runFor(1); i > 100 {
				t.Fatalf("%s: no shutdown is ordered: %+v", c.name, s)
			}
		}
		if c.lags {
			w.servers[2].received, w.servers[2].replayed = w.servers[2].received-8, w.servers[2].replayed-8
		}
		w.servers[0].up, w.servers[0].agent, w.servers[1].up = false, false, false // the agent may return too
		w.checkServers()
		if in = w.buildInput(); c.chosen {
			w.apply(in.newLeaderRecordStep(Choose, "", 1, w.decree.Change.withoutTarget(), "choosing again"))
		}
		if s := w.runFor(w.settings.Drain + 2*w.settings.Timeout); (w.decree.Leader == "") != c.lags {
			t.Fatalf("%s: the leader is %q: %s", c.name, w.decree.Leader, s.Why)
		}
		if c.oldStarts {
			w.servers[0].startAsFollower()
		}
		w.runFor(oldLeaderStartTimeouts * w.settings.Timeout)
		w.expectLeader(c.want)
	}
}
