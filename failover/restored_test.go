package failover

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/lsn"
)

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
		if advice := in.adviseOnBlockedStep(Step{Phase: Choose, Blocked: true}); !strings.Contains(strings.Split(advice, "start n2")[0], "stop it") {
			t.Errorf("%s: a follower is to be started beside it: %s", name, advice)
		}
		for i, back := range []bool{false, disputed} {
			if in.Nodes[1+i].Dead = true; in.isOldLeaderBack() != back || in.isOldLeaderDisputed() != (disputed && !back) {
				t.Errorf("%s: with %d followers dead, want back = %v", name, i+1, back)
			}
			restarted := *leader
			if restarted.Follower = true; in.hasUsableWAL(&restarted) != back {
				t.Errorf("%s: with %d followers dead, want a candidate = %v", name, i+1, back)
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
		"58P01 could not resize shared memory segment": false,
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
	for _, c := range []struct{ received, otherReplayed, acked, want lsn.LSN }{
		{9000, 100, 0, 9000},
		{8192, 8000, 0, 8000}, // the last record may be incomplete
		{8192, 100, 0, 500},
		{8192, 9000, 0, 500},
		{8192, 100, 8000, 8000},
		{8192, 100, 9000, 500},
	} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		target := &in.Nodes[1]
		target.Received, target.Replayed, in.Nodes[2].Replayed = c.received, 500, c.otherReplayed
		in.Acked = []lsn.Position{{Timeline: in.Decree.Change.Timeline, LSN: c.acked}}
		change := in.planSavePromotionTarget(target, 0).Decree.Change
		if change.Complete != c.want || change.isTargetBehind(target) {
			t.Errorf("%+v: complete up to %d, behind without a restart: %v", c, change.Complete, change.isTargetBehind(target))
		}
		promoted := *target
		if promoted.Follower = false; change.isTargetBehind(&promoted) != (c.want > 500) {
			t.Errorf("%+v: behind after a promotion: %v", c, change.isTargetBehind(&promoted))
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

func TestFollowerAheadOfTheRestartedLeaderIsNotPromoted(t *testing.T) {
	for _, c := range []struct {
		other, ahead lsn.LSN
		want         bool
	}{{1000, 1000, false}, {1000, 2000, true}, {2000, 2000, false}} { // if both are ahead, the leader was restored
		w := newWorld(t, 3, 3)
		in := w.buildInput()
		in.Decree.Leader, in.Decree.Change = "", in.newLeaderChange(Failover, "")
		in.Decree.Change.End = 0
		for i, end := range []lsn.LSN{1000, c.other, c.ahead} {
			in.Nodes[i].Follower, in.Nodes[i].Received, in.Nodes[i].Replayed = true, end, end
		}
		in.Nodes[1].Received += 50 // part of a record
		if in.wasAheadOfLeader(&in.Nodes[2]) != c.want {
			t.Errorf("%+v", c)
		}
	}
}

func TestLeaderMayResumeBesideAFollowerThatWasAhead(t *testing.T) {
	for wasAhead, want := range map[bool]lsn.LSN{false: 9000, true: 1000} {
		in := newWorld(t, 3, 3).buildInput()
		in.Nodes[2].Received, in.Nodes[2].WasAhead = 9000, wasAhead
		if got := in.findRequiredWAL(&in.Nodes[0]); got != want {
			t.Errorf("was ahead %v: %v is required", wasAhead, got)
		}
	}
}

// A recovery conflict can cancel the query that waits for the promotion, which goes on.
func TestOldLeaderIsNotRestoredAfterARequestThatMayHavePromoted(t *testing.T) {
	for _, c := range []struct {
		requests PromotionRequests
		refusal  string
		restored bool
	}{
		{PromotionRequests{}, "permission denied", true},
		{PromotionRequests{Known: true, Run: 7}, "cancelled", false},
		{PromotionRequests{Known: true}, connectionFailure + "too many clients", true},
		{PromotionRequests{}, connectionFailure + "too many clients", false},
	} {
		in := newAgentInput()
		in.setChange(Failover, Promotion, in.Nodes[1].Address)
		in.Voters, in.Sights = 1, []Sight{{Leader: in.Decree.Change.Old}}
		in.Nodes[1].Refused, in.Requests = map[Do]string{PromoteNode: c.refusal}, c.requests
		if s := in.planPromotion(); (s.Do == Decide) != c.restored {
			t.Errorf("%+v: %v (%s)", c, s.Do, s.Why)
		}
		if fence := in.explainAgentFence(&in.Nodes[0], 2, in.Now); (fence == "") != c.restored {
			t.Errorf("%+v: fence %q", c, fence)
		}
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

// A restored server inherits the timeline and the receive LSN that were seen at its address.
func TestRememberedPositionOfARestoredServerIsNotTrusted(t *testing.T) {
	for name, c := range map[string]struct {
		unread             bool
		received, replayed lsn.LSN
		usable             bool
	}{
		"it has replayed everything":     {true, 9000, 9000, true},
		"it lacks a partial record":      {true, 8192, 8000, true},
		"it lacks a whole record":        {true, 9000, 8900, false},
		"it lacks much of a segment":     {true, 16 << 20, 8000, false},
		"it ends where its timeline did": {false, 5000, 5000, true},
		"it ends before its timeline":    {false, 4000, 4000, false},
	} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		in.MaxLost, in.Nodes[0].History = 1<<20, lsn.History{Timeline: 2, Ancestors: []lsn.Switch{{Timeline: 1, End: 5000}}}
		n := &in.Nodes[1]
		n.Unread, n.Received, n.Replayed, n.Refused = c.unread, c.received, c.replayed, map[Do]string{StopReceiver: "denied"}
		if in.hasUsableWAL(n) != c.usable {
			t.Errorf("%s: want usable = %v", name, c.usable)
		}
	}
}

func TestBackupInRecoveryIsNoKnownServer(t *testing.T) {
	for _, streaming := range []bool{false, true} {
		w := newWorld(t, 3, 3)
		w.runUntilStable()
		in := w.buildInput()
		in.Nodes[2].Identity, in.Nodes[2].Streaming = Identity{Run: 4242}, streaming
		if in.Stored, _ = in.planStoredSyncUpdate(); in.Stored == nil || in.isKnownServer(&in.Nodes[2]) != streaming {
			t.Errorf("streaming %v: stored %+v", streaming, in.Stored)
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
