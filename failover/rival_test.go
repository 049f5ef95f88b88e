package failover

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/lsn"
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

func TestAdoptCommand(t *testing.T) {
	w := newWorldWithStaleFollower(t)
	w.promoteByHand(w.servers[2])
	w.runUntilStable()
	for address, want := range map[string]string{"n1:5432": "leader already", "n2:5432": "not a running primary", "n3:5432": "--accept-data-loss"} {
		if _, _, err := w.buildInput().planAdoptCommand(address, false); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", address, err, want)
		}
	}
	step, effect, err := w.buildInput().planAdoptCommand("n3:5432", true)
	must(t, err)
	w.apply(step)
	w.runUntilStable()
	if w.decree.Leader != "n3:5432" || !strings.Contains(effect, "DATA LOSS") || len(w.records) != 1 || w.records[0].Lost != 5000 {
		t.Errorf("leader %q, effect %q, records %+v", w.decree.Leader, effect, w.records)
	}
}

func TestRestoredLeaderIsReplacedIfItWasWatched(t *testing.T) {
	for watched, want := range map[bool]string{true: "n2:5432", false: ""} {
		w := newWorldWithStaleFollower(t)
		w.advance(time.Second)
		leader := w.servers[0]
		leader.received, leader.replayed, leader.commits, leader.running = 1000, 1000, nil, false
		if !watched {
			w.replaceCoordinator()
			w.checkServers()
		}
		w.advance(2 * time.Second)
		if w.runUntilStable(); w.decree.Leader != want {
			t.Errorf("watched %v: leader %q\n%s", watched, w.decree.Leader, strings.Join(w.log, "\n"))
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
			c.Adopt = rival.Address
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
	w.servers[0].up = false
	w.promoteByHand(w.servers[2])
	w.servers[2].up = false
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

func TestLeaderWithARefusedAgentIsPromotedInAWindow(t *testing.T) {
	in := newAgentInput()
	in.Nodes[0].Follower = true
	for problem, want := range map[string]bool{"": false, "its agent does not have this proxy's http_token": true} {
		if in.Nodes[0].AgentProblem = problem; in.hasRestartedAsFollower(&in.Nodes[0]) != want {
			t.Errorf("with the problem %q: want %v", problem, want)
		}
	}
}

func TestFollowerWithARecoveryTargetIsNotPromoted(t *testing.T) {
	for _, hasTarget := range []bool{false, true} {
		w := newWorldWithStaleFollower(t)
		w.injectBug = func(in *Input) { in.Nodes[1].HasTarget = hasTarget }
		w.servers[0].up = false
		w.advance(w.settings.Timeout)
		w.runAndExpectLeader(map[bool]string{false: "n2:5432", true: "n3:5432"}[hasTarget])
	}
}

// A proxy that has just started knows little about the leader, which is no reason to leave it.
func TestObservedLeaderIsKeptWhileLittleIsKnown(t *testing.T) {
	for name, c := range map[string]struct {
		change func(in *Input, leader *Node)
		kept   bool
	}{
		"the rival has every commit": {func(in *Input, _ *Node) { in.Committed = lsn.Position{Timeline: 2, LSN: 300} }, false},
		"the rival has all WAL":      {func(_ *Input, leader *Node) { leader.Wrote = 300 }, false},
		"the commits are unknown":    {func(*Input, *Node) {}, true},
		"its follower has left":      {func(in *Input, _ *Node) { in.Nodes[1].Timeline, in.Nodes[1].Sender = 3, "n3:5432" }, false},
		"it refuses its follower":    {func(in *Input, leader *Node) { in.Nodes[1].Timeline, in.Nodes[1].Sender = 3, leader.Address }, true},
		"it is cut off, but sends WAL": {func(in *Input, leader *Node) {
			leader.Failed, in.Sights[0].Silent, in.Nodes[1].Seen, in.Nodes[1].Heard = "no answer", time.Minute, in.Now, 0
		}, true},
		"it has gone silent": {func(in *Input, leader *Node) {
			leader.Failed, in.Sights[0].Silent, in.Nodes[1].Seen, in.Nodes[1].Heard = "no answer", time.Minute, in.Now, time.Minute
		}, false},
		"it was not checked":     {func(_ *Input, leader *Node) { *leader = Node{Address: leader.Address} }, true},
		"its first check failed": {func(_ *Input, leader *Node) { *leader = Node{Address: leader.Address, Failed: "refused"} }, true},
		"it never answered": {func(in *Input, leader *Node) {
			*leader, in.Sights[0].Silent = Node{Address: leader.Address, Failed: "refused"}, time.Minute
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

func TestObservedLeaderWithAFollowerIsKeptWhileUnreachable(t *testing.T) {
	for sender, kept := range map[string]bool{"n1:5432": true, "n3:5432": false, "": false} {
		in := newAgentInput()
		in.Mode, in.Committed = Observe, lsn.Position{Timeline: 2, LSN: 500}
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

func TestFailoverWaitsWhileTheArchiveHasForeignWAL(t *testing.T) {
	for _, foreign := range []bool{false, true} {
		in := newAgentInput()
		in.Nodes[0].Failed, in.Nodes[0].ForeignWAL = "refused", foreign
		if s := in.beginAutomaticFailover("down"); (s.Phase == Postponed) != foreign {
			t.Errorf("foreign WAL %v: %+v", foreign, s)
		}
	}
}

func TestLeaderBehindItsFollowers(t *testing.T) {
	for name, c := range map[string]struct {
		followed, regressed bool
		inserted            lsn.LSN
		want                RestoreEvidence
	}{
		"it was seen with more WAL":       {false, true, 500, restoreSeen},
		"its followers have left its WAL": {true, false, 500, ""},
		"it is flushing a segment switch": {false, false, 900, ""},
		"nothing shows which is right":    {false, false, 500, restoreDisputed},
	} {
		in := newAgentInput()
		leader := &in.Nodes[0]
		leader.Received, leader.Replayed, leader.Regressed = 500, c.inserted, c.regressed
		if leader.Followed = c.followed; !leader.hasFollowerAmong(in.Nodes) {
			t.Fatal("the followers do not count")
		}
		for i := 1; i < 3; i++ {
			in.Nodes[i].Received, in.Nodes[i].Replayed, in.Nodes[i].Calm = 900, 900, leader.Seen
		}
		if s := in.adoptExistingLeader(); strings.Contains(s.Why, "checking again") == (c.want == "") {
			t.Errorf("%s: without a record: %+v", name, s)
		}
		if leader.hasFollowerAmong(in.Nodes) {
			t.Errorf("%s: followers that are ahead count", name)
		}
		in.Nodes[1].Calm, in.Nodes[2].Calm = in.Since, in.Since
		s, replaced := in.detectReplacedLeaderData(leader)
		if replaced != (c.want != "") || replaced && s.Decree.Change.Restored != c.want {
			t.Fatalf("%s: %+v", name, s)
		}
		if !replaced {
			continue
		}
		disputed := c.want == restoreDisputed
		in.Decree, in.Voters, in.Sights, leader.Regressed = s.Decree, 1, []Sight{{Leader: leader.Address}}, false
		in.Nodes[1].Failed, in.Nodes[2].Failed = "cut off", "cut off"
		if in.isOldLeaderBack() {
			t.Errorf("%s: it returns while its followers are unreachable", name)
		}
		for i, back := range []bool{false, true} {
			if in.Nodes[1+i].Dead = true; in.isOldLeaderBack() != back || in.isOldLeaderDisputed() != (disputed && !back) {
				t.Errorf("%s: with %d followers dead, want back = %v", name, i+1, back)
			}
		}
		follower := &in.Nodes[1]
		follower.Dead, follower.Failed, follower.Quieted, follower.Receiving = false, "", true, false
		leader.Seen, in.Fenced = 0, true // as after a restart of the proxy
		if s := in.planFailover(); s.Blocked != disputed {
			t.Errorf("%s: %+v", name, s)
		}
		if leader.Dead = true; in.isOldLeaderDisputed() {
			t.Errorf("%s: the dispute outlasts the declaration", name)
		}
	}
}

func TestFollowerThatWasAheadOfTheLeader(t *testing.T) {
	for name, c := range map[string]struct {
		restored RestoreEvidence
		received lsn.LSN
		target   int // 0 if the failover is blocked
	}{"it has the most": {"", 2000, 0}, "another has more": {"", 900, 2}, "the leader was restored": {restoreSeen, 2000, 1}} {
		in := newAgentInput()
		in.Decree.Leader, in.Decree.Change = "", in.newLeaderChange(Failover, "")
		in.Decree.Change.Restored, in.Nodes[1].WasAhead, in.Nodes[1].Priority = c.restored, true, in.Nodes[2].Priority+1
		in.Nodes[1].Received, in.Nodes[2].Received, in.MaxLost = c.received, 1000, 1<<20
		s := in.selectPromotionTarget()
		if s.Blocked != (c.target == 0) || !s.Blocked && (s.Do != Decide || s.Decree.Change.Target != in.Nodes[c.target].Address) {
			t.Errorf("%s: %+v", name, s)
		}
	}
}

// A leader change does not give up what such a follower has, because the leader never had it.
func TestFollowerThatWasAheadIsLeftToAnOperatorOnAnyTimeline(t *testing.T) {
	for _, changes := range []uint32{0, 1} {
		in := newAgentInput()
		in.Decree.Timeline += changes
		in.Nodes[0].Timeline, in.Nodes[2].Timeline, in.Nodes[1].WasAhead = in.Decree.Timeline, in.Decree.Timeline, true
		for i, want := range []bool{false, true, false} {
			if got := in.buildAgentResponse(&in.Nodes[i], agentproto.Request{}, 0).WasAhead; got != want {
				t.Errorf("after %d leader changes, node %d is held: %v", changes, i, got)
			}
		}
		if got := in.findWarnings(); len(got) != 1 || got[0].Remedy != agentproto.AheadAdvice {
			t.Errorf("after %d leader changes: %+v", changes, got)
		}
	}
}

func TestForecastIsBlockedByFollowerThatIsAhead(t *testing.T) {
	for _, ahead := range []bool{false, true} {
		in := newAgentInput()
		in.Nodes[1].Received, in.Nodes[1].WasAhead, in.Nodes[2].Received = 2000, ahead, 1000
		if f := in.forecastFailover(1000); f.Blocked != ahead || !f.Known() {
			t.Errorf("ahead: %v: %+v", ahead, f)
		}
	}
}

func TestRestoredLeaderThatWasPromotedByHandIsNotAdopted(t *testing.T) {
	in := newAgentInput()
	in.Decree.Leader, in.Decree.Change, in.Sync, in.MaxLost = "", in.newLeaderChange(Failover, ""), true, 1<<20
	in.Decree.Change.Restored, in.Decree.Change.End, in.Nodes[1].Failed, in.Nodes[2].Failed = restoreSeen, 1000, "down", "down"
	rival := &in.Nodes[0]
	rival.History = lsn.History{Timeline: rival.Timeline + 1, Ancestors: []lsn.Switch{{Timeline: rival.Timeline, End: 900}}}
	rival.Timeline++
	if why := in.explainUnadoptable(rival); !strings.Contains(why, "no follower shows") {
		t.Error(why)
	}
}

func TestRestoredLeaderIsNoCandidateAsAFollower(t *testing.T) {
	for checkpoint, restored := range map[lsn.LSN]bool{400: true, 500: false} {
		in := newAgentInput()
		was := in.Nodes[0]
		was.Received, was.Wrote, was.WroteIn = 500, 500, was.Identity.Run
		n := was
		other := Node{Seen: was.Seen, System: was.System, Timeline: was.Timeline, Follower: true, Identity: Identity{Run: -1}}.After(&was)
		if n.Checkpoint = checkpoint; n.After(&other).Regressed {
			t.Error("a leader counts as restored after its address has led to another server")
		}
		n.Identity.Run, n.Checkpoint, n.Received = was.Identity.Run+1, checkpoint, 1<<30
		was = n.After(&was)
		in.Nodes[0] = was
		s, replaced := in.detectReplacedLeaderData(&in.Nodes[0])
		if replaced != restored {
			t.Fatalf("checkpoint at %v: %+v", checkpoint, s)
		}
		n.Follower = true
		in.Decree.Leader, in.Decree.Change = "", in.newLeaderChange(Failover, "")
		if in.Nodes[0] = n.After(&was); in.hasUsableWAL(&in.Nodes[0]) == restored || (in.oldLeaderEndLSN() == n.Received) == restored {
			t.Errorf("checkpoint at %v: the follower's WAL is usable: %v", checkpoint, restored)
		}
		if restored { // a coordinator that has only the leader record
			if in.Decree, in.Nodes[0].Regressed = s.Decree, false; in.hasUsableWAL(&in.Nodes[0]) {
				t.Error("the follower's WAL is usable after a restart of the proxy")
			}
		}
	}
}

func TestLeaderThatRefusesLoginsAsAFollowerIsReplaced(t *testing.T) {
	for code, alive := range map[string]bool{
		"53300": true, "58P01": true, "XX000 cache lookup failed": true, "57P03": false, "53100": false, "XX000 could not write init file": false,
	} {
		if sqlstate, message, _ := strings.Cut(code, " "); isServerAlive(&pgconn.PgError{Code: sqlstate, Message: message}) != alive {
			t.Errorf("%s: want alive = %v", code, alive)
		}
	}
	for _, inRecovery := range []bool{false, true} {
		in := newAgentInput()
		in.Voters, in.Sights = 1, []Sight{{Leader: in.Decree.Leader, Timeline: in.Decree.Timeline, Silent: in.Timeout}}
		in.Nodes[0].Failed, in.Nodes[0].InRecovery = "could not write init file", inRecovery
		if s, _ := in.detectLeaderLoss(); (s.Do == Decide) != inRecovery {
			t.Errorf("in recovery %v, while its followers hear from it: %+v", inRecovery, s)
		}
	}
}

func TestRestoredTargetDoesNotBecomeTheLeader(t *testing.T) {
	for _, promoted := range []bool{false, true} {
		for _, has := range []lsn.LSN{400, 900} {
			in := newAgentInput()
			in.setChange(Failover, Promotion, "n2:5432")
			in.Decree.Change.Position, in.Decree.Change.Complete, in.Decree.Change.Run = 1000, 900, -1
			n := &in.Nodes[1]
			n.QuietedIn, n.Received, n.Replayed = in.Decree.Epoch, has, has
			if promoted {
				n.Follower, n.Timeline, n.Received, n.Replayed = false, 3, 5000, 5000
				n.setHistory(lsn.History{Ancestors: []lsn.Switch{{Timeline: 2, End: has}}}, true)
			}
			if promoted && has == 400 { // the finding outlasts a restart as a follower without a known history
				in.Decree = in.planPromotion().Decree
				n.Follower, n.History = true, lsn.History{}
			}
			if s := in.planPromotion(); s.Blocked != (has == 400) || s.Blocked == (s.Do == Decide || s.Do == PromoteNode) {
				t.Errorf("promoted: %v, with WAL up to %d: %v (%s)", promoted, has, s.Do, s.Why)
			}
		}
	}
}

func TestTargetMustKeepTheRecordsThatItHadNotReplayed(t *testing.T) {
	for _, c := range []struct{ received, otherReplayed, want lsn.LSN }{
		{9000, 100, 9000},
		{8192, 8000, 8000}, // the last record may be incomplete
		{8192, 100, 500},
		{8192, 9000, 500},
	} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		target := &in.Nodes[1]
		target.Received, target.Replayed, in.Nodes[2].Replayed = c.received, 500, c.otherReplayed
		change := in.planSavePromotionTarget(target, 0).Decree.Change
		if change.Complete != c.want || change.isTargetBehind(target) {
			t.Errorf("%+v: complete up to %d, behind without a restart: %v", c, change.Complete, change.isTargetBehind(target))
		}
		if target.Identity.Run++; change.isTargetBehind(target) != (c.want > 500) {
			t.Errorf("%+v: behind after a restart: %v", c, change.isTargetBehind(target))
		}
		if target.Delayed = true; change.isTargetBehind(target) != (c.want > 500) || !strings.Contains(change.adviseOnRestoredTarget(target), "apply_delay") {
			t.Errorf("%+v: with an apply delay: %s", c, change.adviseOnRestoredTarget(target))
		}
	}
}

func TestRestoredLeaderThatReturnsAsAFollower(t *testing.T) {
	for _, c := range []struct {
		branches []lsn.LSN
		ledFrom  lsn.LSN // 0 if the proxy has not seen it lead
		want     RestoreEvidence
	}{
		{[]lsn.LSN{100, 500, 500}, 0, restoreDisputed},
		{[]lsn.LSN{100, 500, 500}, 500, restoreSeen},
		{[]lsn.LSN{100, 500, 500}, 100, ""},
		{[]lsn.LSN{100, 100, 500}, 0, ""},
		{[]lsn.LSN{100, 100, 100}, 0, ""},
	} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		for i, branch := range c.branches {
			in.Nodes[i].History = lsn.History{Timeline: 2, Ancestors: []lsn.Switch{{Timeline: 1, End: branch}}}
		}
		old, was := &in.Nodes[0], in.Nodes[0]
		if old.Follower, old.Led = true, 0; c.ledFrom != 0 {
			was.Led, was.History.Ancestors = in.Now, []lsn.Switch{{Timeline: 1, End: c.ledFrom}}
			*old = old.After(&was)
		}
		s, got := in.planFailover(), RestoreEvidence("")
		if s.Do == Decide {
			got = s.Decree.Change.Restored
		}
		if got != c.want {
			t.Errorf("%+v: %v (%s)", c, s.Do, s.Why)
		}
	}
}

func TestRestoredLeaderThatReusesItsTimelineNumber(t *testing.T) {
	in := newAgentInput()
	for i, branch := range []lsn.LSN{100, 500, 500} {
		in.Nodes[i].History = lsn.History{Timeline: 2, Ancestors: []lsn.Switch{{Timeline: 1, End: branch}}}
	}
	if !in.seemsRestored(&in.Nodes[0], true) {
		t.Error("the leader is kept, although both followers are on another timeline")
	}
	in.setChange(Failover, Fence, "")
	for _, in.Decree.Change.Restored = range []RestoreEvidence{"", restoreSeen} {
		if got := in.isPromotable(&in.Nodes[1]); got != (in.Decree.Change.Restored != "") {
			t.Errorf("evidence %q: the follower is promotable: %v", in.Decree.Change.Restored, got)
		}
	}
}

func TestLeaderOnAnOlderTimelineIsReplaced(t *testing.T) {
	for _, checkIsCurrent := range []bool{false, true} {
		in := newAgentInput()
		leader := &in.Nodes[0]
		leader.Timeline--
		if in.Fenced, in.Since = true, leader.Seen+1; checkIsCurrent {
			in.Since = leader.Seen
		}
		if s, replaced := in.detectReplacedLeaderData(leader); replaced != checkIsCurrent || replaced && s.Decree.Change.Restored != restoreSeen {
			t.Errorf("with a current check: %v: %+v", checkIsCurrent, s)
		}
	}
}

func TestRestoredLeaderDoesNotReplaceTheSynchronousState(t *testing.T) {
	for _, restored := range []clusterTimeline{{1, 1}, {1, 3}, {9, 2}} {
		p, recorded := &probe{r: New(&fixedDecider{}, Options{})}, clusterTimeline{1, 2}
		p.recordHealthCheck(Node{Seen: 1, System: 1, Timeline: 2, Received: 500, Names: "ANY 1 (a)", Senders: []Sender{{Name: "a"}}})
		p.buildLeaderReport(recorded, 0, 0, 0)
		for range 2 {
			p.recordHealthCheck(Node{Seen: 2, System: restored.system, Timeline: restored.timeline, Received: 900, Names: "ANY 1 (a)"})
		}
		if s := p.buildLeaderReport(recorded, 0, 0, 0); len(s.Sync.Standbys) != 1 || s.Sync.At != 500 || s.End > 500 {
			t.Errorf("after %+v: %+v", restored, s)
		}
		in := &Input{Decree: Decree{Timeline: 2}, Sights: []Sight{p.buildLeaderReport(recorded, 0, 0, 0)}}
		if end := in.newLeaderChange(Failover, "").End; end != 500 {
			t.Errorf("after %+v, the leader's WAL ends at %v", restored, end)
		}
		for run, restarted := range []bool{false, true} { // without a restart, the address has led to another server for a while
			p.recordHealthCheck(Node{Seen: 2, System: restored.system, Timeline: restored.timeline, Received: 900})
			p.recordHealthCheck(Node{Seen: 3, Identity: Identity{Run: int64(run)}, System: 1, Timeline: 2, Checkpoint: 400, Received: 600})
			if p.snapshot().Regressed != restarted {
				t.Errorf("after %+v, want regressed = %v", restored, restarted)
			}
		}
	}
}

func TestSnapshotOfTheLeaderDoesNotStandForItsStandby(t *testing.T) {
	for _, c := range []struct {
		replayed lsn.LSN
		safe     bool
	}{{300, false}, {5000, true}} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		old := &in.Nodes[0]
		old.Identity, old.Names, old.Senders = Identity{Mark: "m", Run: 1}, "ANY 1 (*)", []Sender{{Name: "lost"}}
		var sync Sync
		for _, old.Received = range []lsn.LSN{100, 5000, 8192} { // the last one is inside a record
			sync = sync.After(old, 0, nil)
		}
		in.Decree.Change.Old, in.Decree.Change.Sync, in.Sights = old.Address, sync, nil
		old.Follower, old.Identity.Run, old.Received = true, 2, c.replayed
		if why := in.explainSyncCommitRisk(old); (why == "") != c.safe {
			t.Errorf("%+v: %q", c, why)
		}
	}
}

func TestStandbyMustKeepWhatItHasFlushed(t *testing.T) {
	var sync Sync
	for _, c := range []struct{ flushed, want lsn.LSN }{{4096, 100}, {5000, 5000}, {8192, 5000}} {
		leader := Node{Identity: Identity{Run: 1}, Received: 9000, Names: "a", Senders: []Sender{{PID: 1, Name: "a", Flushed: c.flushed, Replayed: 100}}}
		if sync = sync.After(&leader, 0, nil); sync.Standbys[0].Replayed != c.want {
			t.Errorf("%+v: %+v", c, sync.Standbys)
		}
	}
	sync.Standbys[0].Identity = Identity{Mark: "m"}
	leader := Node{Address: "n1", Identity: Identity{Run: 1}, Received: 9000, Names: "a"}
	stopping := Node{Address: "n2", Name: "a", Identity: Identity{Mark: "m"}, Answered: 2}
	back := Node{Address: "n2", Name: "a", Identity: Identity{Mark: "m"}, Seen: 3, Streaming: true, Sender: "n1"}
	for i, n := range []Node{stopping, stopping, back} {
		if n.Streaming {
			leader.Senders = []Sender{{PID: 2, Name: "a", Flushed: 100, Replayed: 100}}
		}
		if sync = sync.After(&leader, 1, []Node{n}); slices.ContainsFunc(sync.Standbys, func(s Standby) bool { return s.Replayed != 5000 }) || len(sync.Standbys) == 0 {
			t.Errorf("check %d: %+v", i, sync.Standbys)
		}
	}
}
