package failover

import (
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// promoteByHand simulates pg_promote by an operator, or the end of a restore.
func (w *world) promoteByHand(s *server) {
	s.beginTimeline()
	w.checkServers()
}

// newWorldWithStaleFollower returns a cluster whose third server lacks the last 5000 bytes.
func newWorldWithStaleFollower(t failureReporter) *world {
	w := newWorld(t, 3, 3)
	w.servers[0].names = `ANY 1 ("n2", "n3")`
	w.checkServers()
	w.write(5000)
	w.receive(w.servers[1], w.servers[0].received)
	w.checkServers()
	return w
}

func TestRival(t *testing.T) {
	down := func(w *world) { w.servers[0].up = false }
	for _, c := range []struct {
		name    string
		prepare func(w *world)
		leader  string
		blocked string
	}{
		{"the leader is healthy", func(*world) {}, "n1:5432", ""},
		{"the leader is healthy, in a maintenance window", func(w *world) { w.injectBug = func(in *Input) { in.Maintenance = true } }, "n1:5432", ""},
		{"the leader has failed", down, "n3:5432", ""},
		{"a copy answers at its address", func(w *world) {
			down(w)
			w.injectBug = func(in *Input) { in.Nodes[2].Identity.Run = 4242 }
		}, "", "may be a copy"},
		{"it lacks too much", func(w *world) { down(w); w.settings.MaxLost = 4999 }, "", "lacks 5000 bytes"},
		{"it has the priority never", func(w *world) { down(w); w.servers[2].priority = NeverPromote }, "", "priority never"},
		{"it lacks a synchronous commit", func(w *world) { down(w); w.settings.Sync = true }, "", "n2:5432 has received"},
		{"the only other copy of a synchronous commit is down", func(w *world) { down(w); w.settings.Sync, w.servers[1].up = true, false }, "", "durability is sync"},
		{"observing a healthy leader", func(w *world) {
			w.settings.Mode, w.acked = Observe, []lsn.Position{{Timeline: 1, LSN: w.servers[0].received}}
		}, "n1:5432", ""},
		{"observing a failed leader", func(w *world) { down(w); w.settings.Mode, w.settings.MaxLost = Observe, 0 }, "n3:5432", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWorldWithStaleFollower(t)
			w.storeSync(new(w.buildInput()))
			c.prepare(w)
			w.promoteByHand(w.servers[2])
			w.advance(time.Second)
			last := w.runUntilStable()
			if w.decree.Leader != c.leader || !strings.Contains(last.Why, c.blocked) || last.Blocked != (c.blocked != "") {
				t.Errorf("leader %q, want %q, blocked %q; last %+v\n%s", w.decree.Leader, c.leader, c.blocked, last, strings.Join(w.log, "\n"))
			}
			if c.leader == "n1:5432" && w.settings.Mode == Promote && !w.servers[2].fenced {
				t.Error("the rival was not made read-only")
			}
		})
	}
}

func TestNoAdviceStartsAFormerRival(t *testing.T) {
	for name, c := range map[string]struct{ agent, reported, follower, start bool }{
		"the proxy saw it":     {},
		"its agent reports it": {agent: true, reported: true, follower: true},
		"an outdated report":   {reported: true, follower: true, start: true},
		"control: a follower":  {follower: true, start: true},
	} {
		in := newAgentInput()
		n := &in.Nodes[2]
		n.Failed, n.Timeline, n.Agent, n.WasRival, n.Follower = "connection refused", in.Decree.Timeline, c.agent, c.reported, c.follower
		own := in.adviseOnUnreachableNode(n, in.Decree.Leader)
		in.setChange(Failover, Fence, "")
		blocked := strings.Join(in.appendAdviceToStartFollowers(nil), "; ")
		if strings.HasPrefix(own, "start") != c.start || strings.Contains(blocked, "start "+n.Address) != c.start {
			t.Errorf("%s: the advice is %q, and during a failover %q", name, own, blocked)
		}
	}
}

func TestRestartedRivalIsOfferedUnlessAFollowerHasMore(t *testing.T) {
	for received, offered := range map[lsn.LSN]bool{100: true, 101: false} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		other, n := &in.Nodes[1], &in.Nodes[2]
		other.Failed, other.Received = "connection refused", received
		n.Agent, n.WasRival, n.Timeline = true, true, in.Decree.Timeline+1
		n.History = lsn.History{Timeline: n.Timeline, Ancestors: []lsn.Switch{{Timeline: in.Decree.Timeline, End: 100}}}
		if advice := in.adviseOnRestartedRivals(); (len(advice) == 1) != offered {
			t.Errorf("the other follower has received %v: the advice is %q", received, advice)
		}
	}
}

func TestFailoverDoesNotWaitForADivergedFollower(t *testing.T) {
	in := newAgentInput()
	in.setChange(Failover, Fence, "")
	n := &in.Nodes[2]
	n.Streaming, n.Receiving, n.Quieted = false, true, true
	for timeline, want := range map[uint32]bool{1: true, 2: false} {
		if n.Timeline = timeline; in.isReceiveLSNFinal(n) != want {
			t.Errorf("on timeline %d: want final = %v", timeline, want)
		}
	}
}

// runHistoryWithRival promotes a follower by hand amid random faults. The world checks that no server
// becomes the leader without an acknowledged commit. No agent may be told to give one up either.
func runHistoryWithRival(rt *rapid.T, j failureReporter, injectBug func(*Input)) {
	w := newWorldWithStaleFollower(j)
	w.settings.Sync, w.injectBug = true, injectBug
	w.before = func(Step) bool {
		in := w.buildInput()
		for i, s := range w.servers {
			leader := w.serverAt(in.buildAgentResponse(&in.Nodes[i], agentRequestOf(s), w.now).OtherLeader)
			if leader != nil && !slices.Contains(leader.commits, w.lastAcked) {
				w.fail("the agent of %s must follow %s, which lacks an acknowledged commit", s.address, leader.address)
			}
		}
		return true
	}
	w.applyRandomEvents(rt, 11)
	if s := w.servers[rapid.IntRange(0, 2).Draw(rt, "rival")]; !s.leader && s.isResponsive() && w.decree.Change == nil {
		w.promoteByHand(s)
	}
	w.applyRandomEvents(rt, 11)
	w.runUntilStable()
}

func TestRivalNeverLosesACommit(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) { runHistoryWithRival(rt, rt, nil) })

	trustsRivals := func(in *Input) {
		if rival, c := in.findPromotedRival(), in.Decree.Change; rival != nil && c != nil {
			c.Adopt, c.AcceptsLoss = rival.Address, true
		}
	}
	found := &failureRecorder{filter: "acknowledged"}
	for seed := 0; seed < 3000 && found.first == ""; seed++ {
		rapid.Custom(func(rt *rapid.T) int { runHistoryWithRival(rt, found, trustsRivals); return 0 }).Example(seed)
	}
	if found.first == "" {
		t.Error("control: adopting every rival lost nothing")
	}
}

func TestFormerRivalIsNoCandidate(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.promoteByHand(w.servers[2])
	w.servers[2].up = false
	w.advance(time.Second)
	w.servers[0].up = false
	w.runAndExpectLeader("n2:5432")
	w.servers[2].startAsFollower()
	w.servers[2].upstream, w.servers[1].up = "", false
	w.runAndExpectLeader("")
}

// The proxy restarts while the leader is down, so it cannot know how much the rival lacks.
func TestRivalAfterARestartOfTheProxy(t *testing.T) {
	for name, c := range map[string]struct {
		sync, promoted, leaderFollows bool
		why                           string
	}{
		"promoted":                         {false, true, false, "no running proxy has seen how much"},
		"the leader is back as a follower": {false, true, true, "no running proxy has seen that server fail"},
		"on the leader's timeline":         {false, false, false, "n1:5432 was its leader"},
		"on that timeline, synchronous":    {true, false, false, "n3:5432: not a follower"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
			w.writeTo(1)
			w.cutPower(2)
			w.decree, w.mayWrite, w.settings.Sync = Decree{}, make([]bool, w.voters), c.sync
			if rival := w.servers[2]; c.promoted {
				rival.beginTimeline()
			} else {
				rival.leader = true
			}
			if c.leaderFollows {
				w.servers[0].startAsFollower()
				w.runUntilStable()
				w.advance(w.settings.Timeout)
			}
			if last := w.runAndExpectLeader(""); !strings.Contains(last.Why, c.why) {
				t.Errorf("blocked because %s, want %q", last.Why, c.why)
			}
		})
	}
}

func TestRememberedTimelineDecidesTheFirstLeader(t *testing.T) {
	for name, c := range map[string]struct {
		remembered uint32
		down       []int
		denied     bool
		leader     string
	}{
		"only the former leader answers":           {2, []int{1, 2}, false, ""},
		"control: nothing is remembered":           {0, []int{1, 2}, false, "n1:5432"},
		"the newer timeline is remembered":         {2, nil, false, "n3:5432"},
		"the leader has a follower":                {1, nil, false, "n1:5432"},
		"control: only a follower speaks for it":   {0, nil, false, ""},
		"the leader has no follower":               {1, []int{1}, false, ""},
		"control: nothing speaks for the leader":   {0, []int{1}, false, "n3:5432"},
		"Patroni has given the former leader up":   {1, []int{1}, true, "n3:5432"},
		"the remembered leader is no longer there": {1, []int{0}, false, "n3:5432"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorldWithStaleFollower(t)
			w.promoteByHand(w.servers[2])
			for _, mode := range []Mode{Observe, Promote} {
				in := w.buildInput()
				in.Mode, in.Decree, in.Stored, in.remembered = mode, Decree{}, nil, clusterTimeline{in.Nodes[0].System, c.remembered}
				for _, i := range c.down {
					in.Nodes[i] = Node{Address: in.Nodes[i].Address, Failed: "connection refused"}
				}
				if c.denied {
					in.Nodes[0].Denial = "503"
				}
				if s := Next(in); s.Decree.Leader != c.leader || s.Blocked != (c.leader == "") {
					t.Errorf("mode %v: %+v, want the leader %q", mode, s, c.leader)
				}
			}
		})
	}
}

func TestObservedLeaderIsChosenBesideAServerThatWasPassedOver(t *testing.T) {
	const now = topology.Instant(time.Minute)
	primary := func(address string, timeline uint32, since, until topology.Instant) Node {
		n := Node{Address: address, System: 1, Timeline: timeline, Seen: until, LedSince: since, Led: until}
		if until < now {
			n.Failed = "connection refused"
		}
		return n
	}
	denied := func(n Node, since topology.Instant) Node { n.Denial, n.Denied = "503", since; return n }
	branched := func(n Node, at lsn.LSN) Node {
		n.History = lsn.History{Timeline: 2, Ancestors: []lsn.Switch{{Timeline: 1, End: at}}}
		return n
	}
	follower := func(address string, timeline uint32, streaming bool) Node {
		return Node{Address: address, System: 1, Timeline: timeline, Seen: now, Follower: true, Streaming: streaming}
	}
	for name, c := range map[string]struct {
		recorded      uint32
		adopt, leader string
		nodes         []Node
	}{
		"a failover after the rival has stopped":    {1, "", "b", []Node{primary("a", 1, 1, 50), primary("b", 2, 60, now), primary("c", 2, 10, 20)}},
		"control: it came after the leader":         {1, "", "", []Node{primary("a", 1, 1, 5), primary("b", 2, 60, now), primary("c", 2, 10, 20)}},
		"an operator decides that":                  {1, "b", "b", []Node{primary("a", 1, 1, 5), primary("b", 2, 60, now), primary("c", 2, 10, 20)}},
		"the leader returns":                        {1, "", "a", []Node{primary("a", 1, 1, now), primary("c", 2, 10, 20)}},
		"the next leader returns":                   {2, "", "a", []Node{primary("a", 2, 60, now), primary("c", 2, 10, 20)}},
		"control: the stopped one was the leader":   {2, "", "", []Node{primary("c", 2, 60, now), primary("a", 2, 10, 20)}},
		"Patroni keeps denying the rival":           {1, "", "a", []Node{primary("a", 1, 1, now), denied(primary("c", 2, 10, now), 10)}},
		"control: it has only just denied it":       {1, "", "", []Node{primary("a", 1, 1, now), denied(primary("c", 2, 10, now), now)}},
		"control: it has only just been promoted":   {1, "", "", []Node{primary("a", 1, 1, now), denied(primary("c", 2, now-1, now), 10)}},
		"the leader already follows its successor":  {1, "", "b", []Node{{Address: "a", System: 1, Timeline: 2, Seen: now, Led: 50, Follower: true}, primary("b", 2, 60, now), primary("c", 2, 10, 20)}},
		"the rival has run beside the next leader":  {2, "", "a", []Node{primary("a", 2, 60, now), primary("c", 2, 10, 70)}},
		"Patroni denies it beside the next leader":  {2, "", "a", []Node{primary("a", 2, 60, now), denied(primary("c", 2, 10, now), 10)}},
		"control: it began after that leader":       {2, "", "", []Node{primary("a", 2, 60, now), primary("c", 2, 65, 70)}},
		"Patroni denies one that began later":       {2, "", "a", []Node{primary("a", 2, 60, now), denied(primary("c", 2, 65, now), 10)}},
		"the leader has not been seen":              {2, "", "", []Node{{Address: "a", Failed: "connection refused"}, primary("c", 2, 10, now)}},
		"control: it has left the nodes":            {2, "", "c", []Node{primary("c", 2, 10, now)}},
		"a follower has the other's history":        {2, "", "c", []Node{{Address: "a", Failed: "connection refused"}, branched(follower("b", 2, false), 5), branched(primary("c", 2, 10, now), 5)}},
		"control: it has another history":           {2, "", "", []Node{{Address: "a", Failed: "connection refused"}, branched(follower("b", 2, false), 6), branched(primary("c", 2, 10, now), 5)}},
		"control: the other's history is unknown":   {2, "", "", []Node{{Address: "a", Failed: "connection refused"}, branched(follower("b", 2, false), 6), primary("c", 2, 10, now)}},
		"the rival has become a follower":           {1, "", "a", []Node{primary("a", 1, 1, now), follower("b", 1, true), follower("c", 2, false)}},
		"control: it streams the newer timeline":    {1, "", "", []Node{primary("a", 1, 1, now), follower("b", 1, true), follower("c", 2, true)}},
		"control: the leader has lost its follower": {1, "", "", []Node{primary("a", 1, 1, now), follower("b", 1, false), follower("c", 2, false)}},
	} {
		t.Run(name, func(t *testing.T) {
			change := &Change{Trigger: Observed, Phase: Fence, Old: "a", Timeline: c.recorded, Adopt: c.adopt}
			in := Input{Settings: Settings{Mode: Observe, Timeout: time.Second}, Now: now, Fenced: true, Nodes: c.nodes, Decree: Decree{System: 1, Timeline: c.recorded, Change: change}}
			s := Next(in)
			if s.Decree.Leader != c.leader || s.Blocked != (c.leader == "") {
				t.Fatalf("%+v, want the leader %q", s, c.leader)
			}
			if in.Decree = s.Decree; c.leader != "" && Next(in).Phase == Fence {
				t.Errorf("the next step is %+v", Next(in))
			}
		})
	}
}

func TestAgentsMayNotDiscardWhatOnlyTheFormerLeaderKnew(t *testing.T) {
	in := newAgentInput()
	in.Nodes[1].Timeline, in.Nodes[1].Replayed = 1, 9000
	f := election.Failover{Old: "n2:5432", From: 1, Timeline: 2, Branch: 1000, LostAtMost: 100, OldLeaderUnseen: true}
	for _, step := range []struct{ acked, want uint64 }{{0, 100}, {1500, 500}, {0, 500}} {
		in.Acked = []lsn.Position{{Timeline: 1, LSN: lsn.LSN(step.acked)}}
		f = in.reviseLostWAL(f)
		in.History = []election.Failover{f}
		if got := in.listLossesForAgent()[0].Bytes; got != step.want || f.LostAtMost != 8000 {
			t.Errorf("%+v: agents may discard %d of %d bytes", step, got, f.LostAtMost)
		}
	}
}

func TestLeaderChangeWithTwoPromotionsRecordsTheFirstBranch(t *testing.T) {
	in := newAgentInput()
	in.Decree.Timeline, in.Decree.Change = 3, &Change{Trigger: Failover, Timeline: 1, Position: 1000, End: 1500}
	in.nodeAt(in.Decree.Leader).setHistory(lsn.History{Ancestors: []lsn.Switch{{Timeline: 1, End: 1000}, {Timeline: 2, End: 1048}}}, true)
	if f := in.newHistoryEntry(); f.Branch != 1000 || f.LostAtMost != 500 {
		t.Errorf("%+v", f)
	}
}

func TestAgentsMayNotDiscardWhatTheNewLeaderSeemedToHave(t *testing.T) {
	for _, c := range []struct {
		trigger        Trigger
		switched, want lsn.LSN
	}{{Failover, 1000, 5000}, {Switchover, 1000, 5000}, {Failover, 5000, 0}, {Observed, 1000, 0}} {
		in := newAgentInput()
		in.Decree.Timeline, in.Decree.Change = 2, &Change{Trigger: c.trigger, Timeline: 1, Position: 5000, End: 5000}
		in.nodeAt(in.Decree.Leader).Switched = c.switched
		in.History = []election.Failover{in.newHistoryEntry()}
		if got := in.listLossesForAgent()[0]; got.Expected != c.want || got.Branch != c.switched {
			t.Errorf("%+v: the agents get %+v", c, got)
		}
	}
}

func TestLeaderWithARefusedAgentIsPromotedInAWindow(t *testing.T) {
	in := newAgentInput()
	in.Nodes[0].Follower, in.Nodes[0].Wrote, in.Nodes[0].Replayed = true, 1000, 1000
	for problem, want := range map[string]bool{"": false, "its agent does not have this proxy's http_token": true} {
		if in.Nodes[0].AgentProblem = problem; in.hasRestartedAsFollower(&in.Nodes[0]) != want {
			t.Errorf("with the problem %q: want %v", problem, want)
		}
	}
}

// A proxy that has just started knows little about the leader, which is no reason to leave it.
func TestObservedLeaderIsKeptWhileLittleIsKnown(t *testing.T) {
	for name, c := range map[string]struct {
		change func(in *Input, leader *Node)
		kept   bool
	}{
		"the rival has every commit": {func(in *Input, leader *Node) { leader.commits, leader.commitsSeen = 300, in.Now }, false},
		"the commits were sampled before the promotion": {func(in *Input, leader *Node) {
			leader.commits, leader.commitsSeen, in.Nodes[2].LedSince = 300, in.Now-1, in.Now
		}, true},
		"they are not sampled again": {func(in *Input, leader *Node) {
			leader.commits, leader.commitsSeen, in.Nodes[2].LedSince = 300, 1, in.Now-topology.Instant(in.Timeout)
		}, false},
		"the rival has all WAL":  {func(_ *Input, leader *Node) { leader.Wrote = 400 }, false},
		"the rival has more WAL": {func(_ *Input, leader *Node) { leader.Wrote, leader.Replayed = 300, 300 }, true},
		"the leader was restored": {func(in *Input, leader *Node) {
			leader.Wrote, leader.Replayed, in.Nodes[1].Streaming, in.Nodes[1].Replayed = 300, 300, false, 400
		}, false},
		"the leader has restarted beside a copy": {func(in *Input, leader *Node) {
			leader.Wrote, leader.Replayed, in.Nodes[1].Streaming, in.Nodes[1].Replayed = 300, 300, false, 300
		}, true},
		"its follower restarts beside a copy": {func(in *Input, leader *Node) {
			leader.Wrote, leader.Replayed, leader.Followed, in.Nodes[1].Failed = 300, 300, true, "refused"
		}, true},
		"the commits are unknown":      {func(*Input, *Node) {}, true},
		"the rival has Patroni's lock": {func(in *Input, _ *Node) { in.Nodes[2].hasPatroniLock = true }, false},
		"both claim that lock":         {func(in *Input, leader *Node) { in.Nodes[2].hasPatroniLock, leader.hasPatroniLock = true, true }, true},
		"its follower has left":        {func(in *Input, _ *Node) { in.Nodes[1].Timeline, in.Nodes[1].Sender = 3, "n3:5432" }, false},
		"it refuses its follower":      {func(in *Input, leader *Node) { in.Nodes[1].Timeline, in.Nodes[1].Sender = 3, leader.Address }, true},
		"it is cut off, but sends WAL": {func(in *Input, leader *Node) {
			leader.Failed, in.Sights[0].Silent, in.Nodes[1].Seen, in.Nodes[1].Heard = "no answer", time.Minute, in.Now, 0
		}, true},
		"only another proxy knows its WAL": {func(in *Input, leader *Node) {
			leader.Failed, leader.Wrote, in.Nodes[1].Streaming = "no answer", 400, false
			in.Voters, in.Sights = 3, append(in.Sights, Sight{Leader: leader.Address, Timeline: 2, End: 500})
		}, true},
		"only its follower knows its WAL": {func(in *Input, leader *Node) {
			leader.Failed, leader.Wrote, in.Nodes[1].Seen, in.Nodes[1].Heard, in.Nodes[1].Received = "no answer", 400, in.Now, 0, 500
		}, true},
		"its follower has no more WAL": {func(in *Input, leader *Node) {
			leader.Failed, leader.Wrote, in.Nodes[1].Seen, in.Nodes[1].Heard, in.Nodes[1].Received = "no answer", 400, in.Now, 0, 400
		}, false},
		"it has gone silent": {func(in *Input, leader *Node) {
			leader.Failed, in.Sights[0].Silent, in.Nodes[1].Seen, in.Nodes[1].Heard = "no answer", time.Minute, in.Now, time.Minute
		}, false},
		"it was not checked":     {func(_ *Input, leader *Node) { *leader = Node{Address: leader.Address} }, true},
		"its first check failed": {func(_ *Input, leader *Node) { *leader = Node{Address: leader.Address, Failed: "refused"} }, true},
		"it never answered, but has a follower": {func(in *Input, leader *Node) {
			*leader, in.Sights[0].Silent, in.Nodes[1].Received = Node{Address: leader.Address, Failed: "refused"}, time.Minute, 500
		}, true},
		"it never answered, and the rival has its follower's WAL": {func(in *Input, leader *Node) {
			*leader, in.Sights[0].Silent, in.Nodes[1].Received = Node{Address: leader.Address, Failed: "refused"}, time.Minute, 400
		}, false},
		"it never answered": {func(in *Input, leader *Node) {
			*leader, in.Sights[0].Silent, in.Nodes[1].Streaming = Node{Address: leader.Address, Failed: "refused"}, time.Minute, false
		}, false},
	} {
		in := newAgentInput()
		leader, rival := &in.Nodes[0], &in.Nodes[2]
		in.Mode, in.Voters, in.Sights, leader.Wrote = Observe, 1, []Sight{{Leader: leader.Address, Timeline: 2}}, 500
		rival.Follower, rival.Streaming, rival.Timeline = false, false, 3
		rival.History = lsn.History{Timeline: 3, Ancestors: []lsn.Switch{{Timeline: 1, End: 100}, {Timeline: 2, End: 400}}}
		if c.change(in, leader); in.isLeaderKeptDespite(rival) != c.kept {
			t.Errorf("%s: want kept = %v", name, c.kept)
		}
	}
}

func TestObservedLeaderIsComparedAgainAfterTheFence(t *testing.T) {
	for name, c := range map[string]struct {
		change func(in *Input, old *Node)
		leader string
	}{
		"it has committed during the fence": {func(*Input, *Node) {}, "n1:5432"},
		"the rival has every commit":        {func(_ *Input, old *Node) { old.commits = 400 }, "n3:5432"},
		"it has not been sampled since":     {func(in *Input, old *Node) { old.commits, old.commitsSeen = 400, in.Since }, ""},
		"it has restarted":                  {func(in *Input, old *Node) { old.Restarts[0] = in.Now }, "n3:5432"},
		"this proxy has just started":       {func(in *Input, old *Node) { old.Began = in.Now }, "n1:5432"},
		"it has been unreachable":           {func(in *Input, old *Node) { old.Recovered = in.Now }, "n3:5432"},
		"it has failed":                     {func(_ *Input, old *Node) { old.Failed = "refused" }, "n3:5432"},
		"Patroni denies it":                 {func(_ *Input, old *Node) { old.Denial = "replica" }, "n3:5432"},
		"an operator has adopted the rival": {func(in *Input, _ *Node) { in.Decree.Change.Adopt = "n3:5432" }, "n3:5432"},
	} {
		in := newAgentInput()
		old, rival := &in.Nodes[0], &in.Nodes[2]
		in.Mode, in.Voters, in.Fenced, in.Since = Observe, 1, true, in.Now-1
		in.Decree.Leader, in.Decree.Change = "", &Change{Trigger: Observed, Phase: Fence, Old: old.Address, Timeline: 2}
		old.Wrote, old.commits, old.commitsSeen, old.Began, old.Recovered = 500, 500, in.Now, 1, 0
		rival.Follower, rival.Streaming, rival.Timeline, rival.LedSince = false, false, 3, in.Now-2
		rival.History = lsn.History{Timeline: 3, Ancestors: []lsn.Switch{{Timeline: 1, End: 100}, {Timeline: 2, End: 400}}}
		c.change(in, old)
		if s := in.planAdoptExternalLeader(); s.Decree.Leader != c.leader || s.Blocked || s.needsSample != (c.leader == "") {
			t.Errorf("%s: %+v, want the leader %q", name, s, c.leader)
		}
	}
}

func TestObservedLeaderWithAFollowerIsKeptWhileUnreachable(t *testing.T) {
	for sender, kept := range map[string]bool{"n1:5432": true, "n3:5432": false, "": false} {
		in := newAgentInput()
		in.Mode, in.Nodes[0].Wrote = Observe, 500
		leader, rival := &in.Nodes[0], &in.Nodes[2]
		leader.Failed, leader.Led, in.Nodes[1].Streaming = "no answer", secondsAfterStart(60), sender != ""
		rival.Follower, rival.Streaming, rival.Timeline, rival.LedSince = false, false, 3, secondsAfterStart(55)
		in.Nodes[1].Sender = sender
		in.Voters, in.Sights = 1, []Sight{{Leader: leader.Address, Timeline: 2, Silent: time.Minute}}
		if in.isLeaderKeptDespite(rival) != kept {
			t.Errorf("with a follower that streams from %q: want kept = %v", sender, kept)
		}
	}
}

func TestFailedTargetIsWithdrawnForAServerThatHasJustStarted(t *testing.T) {
	for priority, want := range map[int]bool{0: true, NeverPromote: false} {
		in := newAgentInput()
		in.setChange(Failover, Promotion, "n2:5432")
		old, target := &in.Nodes[0], &in.Nodes[1]
		old.Follower, old.Unread, old.Priority = true, true, priority
		target.Failed, target.Seen, in.Nodes[2].Failed, in.Requests.Known = "refused", secondsAfterStart(60), "refused", true
		if _, got := in.planWithdrawal(target); got != want {
			t.Errorf("with the priority %d: withdrawn = %v", priority, got)
		}
	}
}

func TestFailoverWaitsWhileTheArchiveHasForeignWAL(t *testing.T) {
	for _, foreign := range []bool{false, true} {
		in := newAgentInput()
		in.Nodes[0].Failed, in.Nodes[0].ForeignWAL = "refused", foreign
		if s := in.beginAutomaticFailover("down"); (s.Phase == Postponed) != foreign {
			t.Errorf("foreign WAL %v: %+v", foreign, s)
		}
	}
}

func TestRivalThatNeverFollowedIsNotStored(t *testing.T) {
	for _, followed := range []bool{false, true} {
		w := newWorld(t, 3, 3)
		w.runUntilStable()
		if !followed {
			w.stored = nil
		}
		w.promoteByHand(w.servers[2])
		w.advance(time.Second)
		w.storeSync(new(w.buildInput()))
		if in := w.buildInput(); in.Stored == nil || in.isKnownServer(&in.Nodes[2]) != followed {
			t.Errorf("followed %v: stored %+v", followed, in.Stored)
		}
	}
}

func TestPrimaryCountsTowardTheLossWhileTheFormerLeaderIsUnseen(t *testing.T) {
	for seen, want := range map[topology.Instant]lsn.LSN{0: 900, 1: 100} {
		in := Input{Decree: Decree{System: 1, Timeline: 1, Change: &Change{Old: "a", Timeline: 1}}, Nodes: []Node{
			{Address: "a", Seen: seen, Failed: "connection refused"},
			{Address: "b", Seen: 1, System: 1, Timeline: 1, Received: 900},
			{Address: "c", Seen: 1, System: 1, Timeline: 1, Received: 100, Follower: true},
		}}
		if got := in.oldLeaderEndLSN(); got != want {
			t.Errorf("seen at %v: the WAL ends at %v, want %v", seen, got, want)
		}
	}
}

// The operator has promoted n2 while the proxies were down, and the recorded leader has returned as a follower.
func TestRivalKeepsItsFollowersUnlessTheLeaderAnswers(t *testing.T) {
	for _, answers := range []bool{false, true} {
		w := newWorld(t, 3, 3)
		w.runUntilStable()
		w.promoteByHand(w.servers[1])
		in := w.buildInput()
		in.Nodes[0].Follower = !answers
		in.Nodes[2].Upstream, in.Nodes[2].Sender, in.Nodes[2].Timeline, in.Nodes[2].History = "n2:5432", "n2:5432", 2, in.Nodes[1].History
		if s, ok := in.planRepoint(0); ok != answers {
			t.Errorf("the leader answers: %v: %+v", answers, s)
		}
		for _, c := range in.findWarnings()[:2] {
			if strings.Contains(c.Remedy, "rejoin") != answers {
				t.Errorf("the leader answers: %v: %+v", answers, c)
			}
		}
		if !answers {
			in.Nodes[0].Timeline = 2
		}
		if advice := in.adviseOnBlockingRival(&in.Nodes[1]); strings.Contains(advice, "server dead") != answers {
			t.Errorf("all nodes follow the rival: %v: %s", !answers, advice)
		}
	}
}
