package failover

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/topology"
)

func secondsAfterStart(s float64) topology.Instant { return topology.Instant(s * float64(time.Second)) }

// newAgentInput returns an input at second 100, in which n1 leads timeline 2.
func newAgentInput() *Input {
	in := &Input{
		Settings: Settings{Mode: Promote, Timeout: 3 * time.Second}, Now: secondsAfterStart(100), Since: secondsAfterStart(50), Fenced: true,
		Decree: Decree{Epoch: 7, System: 1, Leader: "n1:5432", Timeline: 2},
	}
	for i, address := range []string{"n1:5432", "n2:5432", "n3:5432"} {
		in.Nodes = append(in.Nodes, Node{
			Address: address, Seen: in.Now, System: 1, Timeline: 2, Identity: Identity{Run: int64(i + 1)},
			Follower: i > 0, Streaming: i > 0, Upstream: "n1:5432",
		})
	}
	return in
}

func (in *Input) setChange(trigger Trigger, phase Phase, target string) {
	in.Decree.Leader, in.Decree.Change = "", &Change{Trigger: trigger, Phase: phase, Old: "n1:5432", Timeline: 2, Target: target}
}

func TestAgentFence(t *testing.T) {
	chosen := func(in *Input) { in.setChange(Failover, Promotion, "n2:5432") }
	restored := func(in *Input) { in.setChange(Failover, Fence, ""); in.Decree.Change.Restored = restoreSeen }
	for _, c := range []struct {
		name     string
		prepare  func(in *Input)
		node     int
		timeline uint32
		fenced   bool
	}{
		{"the leader", func(*Input) {}, 0, 2, false},
		{"the leader under another address", func(in *Input) { in.Nodes[1].Identity = in.Nodes[0].Identity }, 1, 2, false},
		{"a former leader", func(*Input) {}, 1, 1, true},
		{"a second leader of the timeline", func(*Input) {}, 1, 2, true},
		{"promoted by hand", func(*Input) {}, 1, 3, true},
		{"promoted by hand after the leader's last answer", func(in *Input) { in.Nodes[0].Seen = secondsAfterStart(89) }, 1, 3, false},
		{"declared dead", func(in *Input) { in.Nodes[1].Dead = true }, 1, 3, true},
		{"before a target is chosen", func(in *Input) { in.setChange(Failover, Fence, "") }, 0, 2, false},
		{"a restored leader", restored, 0, 2, true},
		{"a restored leader that has begun a timeline", restored, 0, 3, false},
		{"a restored leader whose followers are dead", func(in *Input) { restored(in); in.Nodes[1].Dead, in.Nodes[2].Dead = true, true }, 0, 2, true},
		{"a disputed leader", func(in *Input) { restored(in); in.Decree.Change.Restored = restoreDisputed }, 0, 2, false},
		{"after a target is chosen", chosen, 0, 2, true},
		{"after a target is chosen, while stopped", chosen, 0, 0, true},
		{"the target", chosen, 1, 3, false},
		{"the target has refused", func(in *Input) { chosen(in); in.Nodes[1].Refused = map[Do]string{PromoteNode: "denied"} }, 0, 2, false},
		{"a restarted proxy finds a newer timeline", func(in *Input) { in.Decree = Decree{}; in.Nodes[1].Timeline, in.Nodes[2].Timeline = 3, 3 }, 0, 2, true},
		{"the same, but a follower has stayed", func(in *Input) { in.Decree = Decree{}; in.Nodes[1].Timeline = 3 }, 0, 2, false},
	} {
		in := newAgentInput()
		c.prepare(in)
		if why := in.explainAgentFence(&in.Nodes[c.node], c.timeline, secondsAfterStart(90)); (why != "") != c.fenced {
			t.Errorf("%s: fence %q, want fenced = %v", c.name, why, c.fenced)
		}
	}
}

func TestRestoredLeaderStaysStoppedUntilItIsReplaced(t *testing.T) {
	in := newAgentInput()
	in.setChange(Failover, Fence, "")
	expect := func(when string, node int, want bool) {
		t.Helper()
		if got := in.buildAgentResponse(&in.Nodes[node], agentproto.Request{}, 0).Restored; got != want {
			t.Errorf("%s: Restored is %v", when, got)
		}
	}
	expect("an ordinary failover", 0, false)
	in.Decree.Change.Restored = restoreSeen
	expect("the restored leader", 0, true)
	expect("a follower", 1, false)
	in.Nodes[1].Dead, in.Nodes[2].Dead = true, true
	expect("the others are declared dead", 0, true)
	in.Decree.Leader = "n2:5432"
	expect("after the promotion", 0, false)
}

func TestPromotionWaitsForAgent(t *testing.T) {
	leased := agentRecord{heardAt: secondsAfterStart(99), leaseUntil: secondsAfterStart(102)}
	confirmed, confirmedEarlier := leased, leased
	confirmed.fencedEpoch, confirmedEarlier.fencedEpoch = 7, 6
	for _, c := range []struct {
		name             string
		trigger          Trigger
		agent            agentRecord
		started, lastWAL float64
		waits            bool
	}{
		{"all leases have expired", Failover, agentRecord{}, 1, 97, false},
		{"a lease is valid", Failover, leased, 1, 97, true},
		{"the agent has confirmed", Failover, confirmed, 99, 99, false},
		{"the agent confirmed another fence", Failover, confirmedEarlier, 1, 97, true},
		{"a proof may be valid", Failover, agentRecord{}, 1, 99, true},
		{"the proxy's previous process may have granted a lease", Failover, agentRecord{}, 98, 97, true},
		{"a switchover without an agent", Switchover, agentRecord{}, 99, 99, false},
		{"a switchover with an agent that cannot reach the proxy", Switchover, agentRecord{seenOnServer: 1}, 1, 99, true},
	} {
		in := newAgentInput()
		in.setChange(c.trigger, Promotion, "n2:5432")
		in.Sights, in.Voters = []Sight{{}}, 1
		in.Nodes[1].Streaming, in.Nodes[1].Quieted, in.Nodes[1].QuietedIn = false, true, 7
		in.OldLeaderLease = in.oldLeaderLeaseExpiry(c.agent, secondsAfterStart(c.started), func(string) topology.Instant { return secondsAfterStart(c.lastWAL) })
		if s := Next(*in); (s.Do == Wait) != c.waits || !c.waits && s.Do != PromoteNode {
			t.Errorf("%s: %v (%s), want waiting = %v", c.name, s.Do, s.Why, c.waits)
		}
	}
}

func TestTimeInRestoreCommandDelaysARejoin(t *testing.T) {
	for _, c := range []struct {
		name      string
		restoring func(second int) bool
		want      int
	}{
		{"never", func(int) bool { return false }, 15},
		{"once", func(second int) bool { return second == 3 }, 16},
		{"for a minute", func(second int) bool { return second <= 60 }, 75},
		{"for ever", func(int) bool { return true }, 105},
	} {
		in := newAgentInput()
		check := in.Nodes[1]
		check.Streaming = false
		n, second := check.After(&Node{}), 0
		for in.explainAgentRejoin(&n) == "" && second < 1000 {
			second++
			in.Now += secondsAfterStart(1)
			check.Seen, check.Restoring = in.Now, c.restoring(second)
			n = check.After(&n)
		}
		in.Nodes[1] = n
		warns := slices.ContainsFunc(in.findWarnings(), func(w Concern) bool { return strings.Contains(w.Why, "restore_command") })
		if warns != (c.want > 60) {
			t.Errorf("%s: warns = %v", c.name, warns)
		}
		if second != c.want {
			t.Errorf("%s: rejoined after %d s, want %d s", c.name, second, c.want)
		}
	}
}

func TestAgentRejoinAdvice(t *testing.T) {
	for _, c := range []struct {
		name    string
		prepare func(n *Node)
		rejoin  bool
	}{
		{"stalled for long", func(*Node) {}, true},
		{"streaming", func(n *Node) { n.Streaming = true }, false},
		{"stalled briefly", func(n *Node) { n.Alone = secondsAfterStart(90) }, false},
		{"stalled briefly on an older timeline", func(n *Node) { n.Alone, n.Timeline = secondsAfterStart(90), 1 }, true},
		{"replaying from the archive", func(n *Node) { n.Calm = secondsAfterStart(99) }, false},
		{"past the switch point", func(n *Node) { n.Alone, n.Timeline, n.Replayed = n.Seen, 1, 2000 }, true},
		{"just past the switch point", func(n *Node) { n.Alone, n.Timeline, n.Replayed, n.Calm = n.Seen, 1, 2000, n.Seen }, false},
		{"just restarted", func(n *Node) { n.Began = secondsAfterStart(99) }, false},
		{"replay is paused", func(n *Node) { n.Held = true }, false},
		{"not repointed yet", func(n *Node) { n.Upstream = "n3:5432" }, false},
	} {
		in := newAgentInput()
		in.Nodes[0].Switched = 1000
		n := &in.Nodes[1]
		n.Streaming, n.Alone = false, secondsAfterStart(60)
		c.prepare(n)
		if why := in.explainAgentRejoin(n); (why != "") != c.rejoin {
			t.Errorf("%s: %q, want a rejoin = %v", c.name, why, c.rejoin)
		}
	}
}

func TestStalledFollowerIsRejoinedOnlyToALeaderThatWasChecked(t *testing.T) {
	for name, prepare := range map[string]func(leader *Node){
		"it refuses the login": func(n *Node) { n.Failed = "password authentication failed" },
		"it has just answered": func(n *Node) { n.Recovered = n.Seen },
		"it has lost WAL":      func(n *Node) { n.Regressed = true },
	} {
		in := newAgentInput()
		n := &in.Nodes[1]
		n.Streaming, n.Alone = false, secondsAfterStart(60)
		control := in.explainAgentRejoin(n)
		prepare(&in.Nodes[0])
		if why := in.explainAgentRejoin(n); why != "" || control == "" {
			t.Errorf("%s: %q, and without that %q", name, why, control)
		}
	}
}

type fixedDecider struct {
	Decider
	state election.State
}

func (d *fixedDecider) State() *election.State { return &d.state }

func TestAnswerAgent(t *testing.T) {
	d := &fixedDecider{state: election.State{Coordinates: true, ConfirmedUntil: time.Now().Add(time.Hour), Decree: election.Decree{Epoch: 7}}}
	r := New(d, Options{Nodes: []string{"n1:5432", "n2:5432", "n3:5432"}})
	ask := func(sequence int64, fencedEpoch uint64) agentproto.Response {
		t.Helper()
		response, err := r.AnswerAgent(agentproto.Request{Node: "n1:5432", System: 1, Timeline: 2, Sequence: sequence, FencedEpoch: fencedEpoch})
		must(t, err)
		return response
	}
	thirdFailed := ""
	leaseAfterChoice := func() topology.Instant {
		in := newAgentInput()
		in.setChange(Failover, Promotion, "n2:5432")
		in.Nodes[2].Failed = thirdFailed
		r.agents.updateInput(in, d.state.Decree)
		return in.OldLeaderLease
	}
	first := newAgentInput()
	first.Nodes[2].Priority = NeverPromote // an operator can still promote it
	r.agents.updateInput(first, d.state.Decree)
	if got := ask(10, 0); got.Lease != 3*time.Second || len(got.Others) != 2 {
		t.Errorf("the leader's agent got %+v", got)
	}
	d.state.ConfirmedUntil = time.Now().Add(time.Second)
	if got := ask(11, 0); got.Lease > time.Second {
		t.Errorf("a lease of %v outlasts the coordinator's own", got.Lease)
	}
	d.state.ConfirmedUntil, d.state.Decree.Plan = time.Now().Add(time.Hour), []byte("{}")
	if got := ask(12, 0); got.Lease != 0 {
		t.Errorf("a lease was granted from an outdated decree: %+v", got)
	}
	leaseAfterChoice()
	if got := ask(9, 7); got.Lease != 0 || got.Fence == "" || leaseAfterChoice() == 0 {
		t.Errorf("a confirmation from before the latest lease was accepted, or there is no fence: %+v", got)
	}
	if ask(13, 7); leaseAfterChoice() != 0 {
		t.Error("the confirmation was ignored")
	}
	r.agents.records["n3:5432"] = agentRecord{leaseUntil: secondsAfterStart(1e6)}
	if leaseAfterChoice() != 0 {
		t.Error("the promotion waits for the lease of a server that is a follower now")
	}
	if thirdFailed = "down"; leaseAfterChoice() != secondsAfterStart(1e6) {
		t.Error("the lease of an earlier target was ignored")
	}
	for want, request := range map[string]agentproto.Request{"not one of": {Node: "n4:5432"}, "system identifier": {Node: "n1:5432", System: 2}} {
		if _, err := r.AnswerAgent(request); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", request, err, want)
		}
	}
	var n Node
	record := agentRecord{foreignAt: r.agents.records["n1:5432"].foreignAt}
	if record.describeAgent(&n, topology.Now(), time.Hour); !strings.Contains(n.AgentProblem, "agent.data") {
		t.Errorf("the agent of another cluster's directory has the problem %q", n.AgentProblem)
	}
}

// An agent restarts a crashed leader as a follower, which is then promoted at the same address. The
// other proxies' latest reports still say that it does not answer as a leader.
func TestReportsFromBeforeAPromotionAreIgnored(t *testing.T) {
	for timeline, wantFailover := range map[uint32]bool{1: false, 2: true} {
		in := newAgentInput()
		in.Nodes[1].Streaming, in.Nodes[2].Streaming = false, false
		silent := Sight{Leader: "n1:5432", Timeline: timeline, Silent: time.Minute}
		in.Voters, in.Sights = 3, []Sight{{Leader: "n1:5432", Timeline: 2}, silent, silent}
		if s := Next(*in); (s.Do == Decide && s.Phase == Fence) != wantFailover {
			t.Errorf("reports on timeline %d: %v (%s), want a failover = %v", timeline, s.Do, s.Why, wantFailover)
		}
	}
}

func TestFollowerThatMissedALeaderChangeIsRepointed(t *testing.T) {
	// n2 led timeline 1. n3 streams from it, and was first seen so on the given timeline.
	for timeline, want := range map[uint32]bool{1: true, 2: false} {
		in := newAgentInput()
		in.History = []election.Failover{{Old: "n2:5432", New: "n1:5432", From: 1, Timeline: 2}}
		n := &in.Nodes[2]
		n.Upstream, n.Sender = "n2:5432", "n2:5432"
		first := *n
		first.Timeline = timeline
		first = first.After(&Node{})
		*n = n.After(&first)
		if s, ok := in.planRepoint(in.Timeout); ok != want || ok && s.Node != n.Address {
			t.Errorf("first seen on timeline %d: %v (%s)", timeline, s.Do, s.Why)
		}
	}
}

func TestUpstreamUnderAnotherAddressIsFoundAmongEqualNames(t *testing.T) {
	for _, c := range []struct {
		host     string
		onLeader int
		want     bool
	}{{"10.0.0.3", 2, true}, {"10.0.0.9", 2, false}, {"10.0.0.9", 1, true}} {
		in := newAgentInput()
		for i := range in.Nodes {
			in.Nodes[i].Name = "walreceiver"
		}
		in.Nodes[2].Upstream, in.Nodes[2].Host = "alias:5432", "10.0.0.3"
		in.Nodes[0].Senders = []Sender{{Name: "walreceiver"}, {Name: "walreceiver"}}[:c.onLeader]
		in.Nodes[1].Senders = []Sender{{Name: "walreceiver", Host: c.host}}
		if got := in.findUpstreamFollower(&in.Nodes[2]) != nil; got != c.want {
			t.Errorf("%+v: found = %v", c, got)
		}
	}
}

func TestAgentsLearnOfALostTarget(t *testing.T) {
	for _, c := range []struct {
		failed string
		asked  int64
		want   bool
	}{{"", 0, false}, {"refused", 0, true}, {"refused", 7, false}} {
		in := newAgentInput()
		in.setChange(Switchover, Promotion, "n2:5432")
		in.Now += topology.Instant(2 * in.Timeout)
		in.Nodes[1].Failed, in.Requests = c.failed, PromotionRequests{Known: true, Run: c.asked}
		if got := in.buildAgentResponse(&in.Nodes[0], agentproto.Request{}, 0).TargetLost; got != c.want {
			t.Errorf("%+v: %v", c, got)
		}
	}
}

func TestServerThatAcceptsWritesDuringAFailoverIsNoCandidate(t *testing.T) {
	in := newAgentInput()
	in.setChange(Failover, Promotion, "n2:5432")
	for i, want := range []bool{false, false, true} {
		if got := in.buildAgentResponse(&in.Nodes[i], agentproto.Request{}, 0).Bystander; got != want {
			t.Errorf("node %d is a bystander: %v", i, got)
		}
	}
	n := &in.Nodes[2]
	n.Agent, n.Streaming = true, false
	for _, n.WasRival = range []bool{false, true} {
		if in.isPromotable(n) == n.WasRival {
			t.Errorf("was a rival: %v, is promotable: %v", n.WasRival, in.isPromotable(n))
		}
	}
}

func TestPromotionWaitsBrieflyForTheTargetsAgent(t *testing.T) {
	r := New(&fixedDecider{}, Options{Nodes: []string{"n1:5432", "n2:5432", "n3:5432"}})
	r.agents.updateInput(newAgentInput(), election.Decree{})
	waits := func(unchosen bool) bool {
		_, err := r.AnswerAgent(agentproto.Request{Node: "n2:5432", Unchosen: unchosen})
		must(t, err)
		in := newAgentInput()
		in.setChange(Failover, Promotion, "n2:5432")
		r.agents.updateInput(in, election.Decree{})
		in.Fenced, in.OldLeaderLease, in.Nodes[1].QuietedIn = true, 0, in.Decree.Epoch
		return in.planPromotion().Do != PromoteNode
	}
	if before, after := waits(true), waits(false); !before || after {
		t.Errorf("waits before the agent has its order: %v; afterwards: %v", before, after)
	}
	if r.agents.chosenAt -= topology.Instant(time.Second); waits(true) {
		t.Error("an agent that gets no answer blocks the promotion")
	}
}

func TestAgentSeesLeaderRunning(t *testing.T) {
	now := topology.Now() + topology.Instant(time.Hour)
	for name, c := range map[string]struct {
		address string
		request agentproto.Request
		age     time.Duration
		want    bool
	}{
		"a primary":                {"n1:5432", agentproto.Request{Timeline: 1}, 0, true},
		"restarted as a follower":  {"n1:5432", agentproto.Request{InRecovery: true}, 0, false},
		"an old report":            {"n1:5432", agentproto.Request{Timeline: 1}, time.Second, false},
		"another directory":        {"n1:5432", agentproto.Request{Timeline: 1, CannotFence: true}, 0, false},
		"a follower just promoted": {"n2:5432", agentproto.Request{Timeline: 2}, 0, false},
	} {
		a := agentRegistry{
			input:   &Input{Decree: Decree{Leader: "n1:5432"}},
			records: map[string]agentRecord{c.address: {latest: c.request, heardAt: now - topology.Instant(c.age)}},
		}
		a.input.Timeout = 3 * time.Second
		if got := a.seesLeaderRunning(c.address, now); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}

func TestAgentOfAnotherServerDoesNotHideASilentOne(t *testing.T) {
	for _, cannotFence := range []bool{false, true} {
		a := agentRegistry{input: &Input{}, records: map[string]agentRecord{"n1:5432": {latest: agentproto.Request{CannotFence: cannotFence}, heardAt: topology.Now()}}}
		if got := a.isSilent("n1:5432", time.Hour); got != cannotFence {
			t.Errorf("CannotFence = %t: silent = %t", cannotFence, got)
		}
	}
}

func TestLeaderWithAnAgentLosesItsUpstream(t *testing.T) {
	for _, hasAgent := range []bool{false, true} {
		w := newWorld(t, 3, 3)
		w.runUntilStable()
		in := w.buildInput()
		in.Nodes[0].Agent, in.Nodes[0].Upstream = hasAgent, "origin:5432"
		if s := Next(in); (s.Do == StopReceiver && s.Node == "n1:5432") != hasAgent {
			t.Errorf("agent %v: %+v", hasAgent, s)
		}
	}
}

func TestRememberedTimelineFencesNoServerOfAnotherCluster(t *testing.T) {
	for system, fenced := range map[uint64]bool{1: true, 2: false} {
		in := Input{Settings: Settings{Mode: Promote}, Nodes: []Node{{Address: "a", System: system, Timeline: 1, Seen: 1}, {}, {}}, remembered: clusterTimeline{1, 2}}
		if r := in.buildAgentResponse(&in.Nodes[0], agentproto.Request{System: system, Timeline: 1}, 0); (r.Fence != "") != fenced {
			t.Errorf("system %d: fence %q", system, r.Fence)
		}
	}
}

func TestWarningOfAFileThatTheLeaderCannotArchive(t *testing.T) {
	for file, want := range map[string]int{"": 0, "000000020000000000000003": 1, "00000002.history": 1, "000000010000000000000003.partial": 1} {
		in := newAgentInput()
		in.Nodes[0].archiveFailure, in.Nodes[1].archiveFailure = file, "00000001.history"
		if got := in.findWarnings(); len(got) != want || want > 0 && !strings.Contains(got[0].Why, file) {
			t.Errorf("%q: %+v", file, got)
		}
	}
}

func TestWarningOfAServerThatWouldNotArchive(t *testing.T) {
	for name, c := range map[string]struct {
		leader, follower bool
		priority, want   int
	}{
		"none archives":               {false, false, 1, 0},
		"all archive":                 {true, true, 1, 0},
		"a follower would not":        {true, false, 1, 1},
		"a follower that cannot lead": {true, false, NeverPromote, 0},
		"the leader does not":         {false, true, 1, 1},
	} {
		in := newAgentInput()
		for i := range in.Nodes {
			in.Nodes[i].archives = c.leader || c.follower
		}
		in.Nodes[0].archives, in.Nodes[1].archives, in.Nodes[1].Priority = c.leader, c.follower, c.priority
		if got := in.findWarnings(); len(got) != c.want || c.want > 0 && !strings.Contains(got[0].Why, "archive_mode") {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
