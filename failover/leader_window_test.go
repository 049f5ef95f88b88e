package failover

import (
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// newReturnedLeaderInput has a leader that its agent's standby.signal has made a follower, and a follower that is down.
func newReturnedLeaderInput() *Input {
	in := newAgentInput()
	for i := range in.Nodes {
		n := &in.Nodes[i]
		n.Follower, n.Streaming, n.Quieted, n.Upstream, n.Received, n.Replayed, n.Agent = true, false, true, "", 1000, 1000, true
	}
	in.Nodes[0].Wrote, in.Nodes[2].Failed = 1000, "connection refused"
	return in
}

func TestReturnedLeaderIsNoSuccessor(t *testing.T) {
	never := func(in *Input) { in.Nodes[0].Priority, in.Nodes[1].Priority = NeverPromote, NeverPromote }
	requireAll := func(in *Input) { in.RequireAll = true }
	lacksWAL := func(in *Input) { in.Nodes[0].Wrote = 2000 }
	partial := func(in *Input) { in.Nodes[0].Wrote, in.MaxLost = 8192, 1<<20 }
	acked := func(in *Input) {
		in.Acked, in.MaxLost = []lsn.Position{{Timeline: in.Decree.Timeline, LSN: 9000}}, 1<<20
	}
	unflushed := func(in *Input) { acked(in); in.Nodes[0].untouched = true }
	stoppedAt := func(at topology.Instant) func(*Input) {
		return func(in *Input) { in.Nodes[0].Led, in.Nodes[2].Seen = 5+topology.Instant(in.Timeout), at }
	}
	delayed := func(in *Input) { in.Nodes[2].Failed, in.Nodes[2].Unread, in.Nodes[2].Delayed = "", true, true }
	unwatched := func(in *Input) { in.Nodes[0].Wrote, in.Decree.Change.End = 0, 0 }
	lowLimit := func(in *Input) { in.MaxLost = 100 }
	replayed := func(in *Input) { in.Nodes[1].Received, in.Nodes[1].Replayed = 2000, 2000 }
	for name, c := range map[string]struct {
		changes []func(*Input)
		target  string
	}{
		"require_all_followers":                             {[]func(*Input){requireAll}, "n1:5432"},
		"require_all_followers, lost WAL":                   {[]func(*Input){requireAll, lacksWAL}, ""},
		"require_all_followers, by request":                 {[]func(*Input){requireAll, func(in *Input) { in.Nodes[0].demoted = true }}, ""},
		"require_all_followers, partial record":             {[]func(*Input){requireAll, partial}, "n1:5432"},
		"require_all_followers, lost record":                {[]func(*Input){requireAll, partial, replayed}, ""},
		"require_all_followers, unflushed WAL":              {[]func(*Input){requireAll, unflushed}, "n1:5432"},
		"require_all_followers, both":                       {[]func(*Input){requireAll, partial, unflushed}, "n1:5432"},
		"unflushed WAL beyond max_lost_bytes":               {[]func(*Input){unflushed, lowLimit}, "n1:5432"},
		"lost WAL beyond max_lost_bytes":                    {[]func(*Input){unflushed, lowLimit, lacksWAL}, ""},
		"snapshot, follower stopped later":                  {[]func(*Input){acked, lowLimit, stoppedAt(6)}, ""},
		"snapshot, follower stopped earlier":                {[]func(*Input){acked, lowLimit, stoppedAt(4)}, "n1:5432"},
		"snapshot, all measured":                            {[]func(*Input){acked, lowLimit, func(in *Input) { in.Nodes[2].Failed = "" }}, "n1:5432"},
		"snapshot, require_all_followers":                   {[]func(*Input){acked, requireAll}, ""},
		"unflushed WAL, delayed standby":                    {[]func(*Input){acked, lowLimit, delayed}, "n1:5432"},
		"require_all_followers, delayed standby":            {[]func(*Input){requireAll, delayed, unwatched}, "n1:5432"},
		"require_all_followers, delayed standby, no leader": {[]func(*Input){requireAll, delayed, func(in *Input) { in.Nodes[0].Failed = "gone" }}, ""},
		"never, partial record":                             {[]func(*Input){never, partial}, "n1:5432"},
		"never, with a successor that cannot catch up": {[]func(*Input){never, func(in *Input) {
			in.Nodes[1].Priority, in.Nodes[1].Received, in.Nodes[1].Replayed = 1, 900, 900
			in.Decree.Change.CatchUps = map[string]int64{"n2:5432": in.Wall - in.Timeout.Milliseconds()}
		}}, "n1:5432"},
		"never":                   {[]func(*Input){never}, "n1:5432"},
		"never, lost WAL":         {[]func(*Input){never, lacksWAL}, ""},
		"never, with a successor": {[]func(*Input){never, func(in *Input) { in.Nodes[1].Priority = 1 }}, "n2:5432"},
	} {
		in := newReturnedLeaderInput()
		in.setChange(Failover, Fence, "")
		for _, change := range c.changes {
			change(in)
		}
		if s := in.planFailover(); s.Blocked != (c.target == "") || !s.Blocked && !strings.HasPrefix(s.Why, c.target+" has the highest") {
			t.Errorf("%s: %+v", name, s)
		}
	}
}

func TestReturnedLeaderIsPreferredForItsSlots(t *testing.T) {
	own, copied := LogicalSlot{Name: "cdc", Failover: true}, LogicalSlot{Name: "cdc", Failover: true, Synced: true}
	restartedTwice := func(in *Input) { in.Nodes[0].Restarts = [2]topology.Instant{in.Now, in.Now} }
	for name, c := range map[string]struct {
		change func(*Input)
		target string
	}{
		"a restart": {func(*Input) {}, "n1:5432"},
		"a restart of all hosts": {func(in *Input) {
			in.Nodes[0].Wrote, in.Decree.Change.End = 0, 0
			in.Nodes[0].Agent, in.Nodes[1].Agent, in.Nodes[2].Agent = false, false, false
		}, "n1:5432"},
		"two restarts":                  {restartedTwice, "n1:5432"},
		"repeated crashes":              {func(in *Input) { restartedTwice(in); in.Nodes[0].lastResumed = in.Now }, "n2:5432"},
		"a crash in its promotion":      {func(in *Input) { restartedTwice(in); in.Decree.Change.Covered = 1000 }, "n2:5432"},
		"a partial record":              {func(in *Input) { in.Nodes[1].Received, in.MaxLost = 8192, 1<<20 }, "n1:5432"},
		"other WAL of a similar length": {func(in *Input) { in.Nodes[1].Received, in.Nodes[1].Replayed, in.MaxLost = 8192, 900, 1<<20 }, "n2:5432"},
		"no slots":                      {func(in *Input) { in.Nodes[0].LogicalSlots = nil }, "n2:5432"},
		"the follower has a copy":       {func(in *Input) { in.Nodes[1].LogicalSlots = []LogicalSlot{copied} }, "n2:5432"},
		"a base backup":                 {func(in *Input) { in.Nodes[0].LogicalSlots, in.Nodes[1].LogicalSlots = nil, []LogicalSlot{copied} }, "n2:5432"},
		"a snapshot without a later slot": {func(in *Input) {
			in.Nodes[0].LogicalSlots, in.Nodes[1].LogicalSlots = []LogicalSlot{{Name: "earlier"}}, []LogicalSlot{copied}
		}, "n2:5432"},
		"a snapshot with less WAL": {func(in *Input) { in.Nodes[0].Received, in.Nodes[0].Replayed = 900, 900 }, "n2:5432"},
		"stopped on purpose":       {func(in *Input) { in.Nodes[0].demoted = true }, "n2:5432"},
	} {
		in := newReturnedLeaderInput()
		in.setChange(Failover, Fence, "")
		in.Nodes[0].LogicalSlots, in.Nodes[1].Priority = []LogicalSlot{own}, 10
		c.change(in)
		if got := in.rankCandidates()[0].Address; got != c.target {
			t.Errorf("%s: %s is preferred", name, got)
		}
	}
}

func TestReturnedLeaderNeedsNoCatchUpForAPartialRecord(t *testing.T) {
	for name, change := range map[string]func(in *Input, source *Node){
		"a partial record":    func(*Input, *Node) {},
		"a complete record":   func(_ *Input, n *Node) { n.Received = 8200 },
		"replay is paused":    func(_ *Input, n *Node) { n.Held = true },
		"replay is delayed":   func(_ *Input, n *Node) { n.Delayed = true },
		"replay has to wait":  func(_ *Input, n *Node) { n.Conflicted = true },
		"replay goes on":      func(in *Input, n *Node) { n.Calm = in.Now },
		"replay is elsewhere": func(_ *Input, n *Node) { n.Replayed = 900 },
		"a commit is missing": func(in *Input, _ *Node) { in.Acked = []lsn.Position{{Timeline: in.Decree.Timeline, LSN: 2000}} },
	} {
		in := newReturnedLeaderInput()
		in.setChange(Failover, Fence, "")
		source := &in.Nodes[1]
		source.Received, source.Priority, in.MaxLost = 8192, NeverPromote, 1<<20
		change(in, source)
		if s := in.selectPromotionTarget(); (s.Phase == CatchingUp) == (name == "a partial record") || s.Blocked {
			t.Errorf("%s: %+v", name, s)
		}
	}
}

func TestUnflushedWALDoesNotBlockASecondChoice(t *testing.T) {
	for _, returned := range []bool{true, false} {
		in := newReturnedLeaderInput()
		in.setChange(Failover, Fence, "")
		in.Acked, in.MaxLost = []lsn.Position{{Timeline: in.Decree.Timeline, LSN: 9000}}, 100
		in.Nodes[0].untouched = true
		chosen := in.planFailover().Decree.Change
		chosen.Phase, chosen.Target = Fence, ""
		in.Decree.Change, in.Acked = chosen, nil
		if !returned {
			in.Nodes[0].Failed = "connection refused"
		}
		if s := in.selectPromotionTarget(); s.Blocked == returned {
			t.Errorf("returned = %v: %+v", returned, s)
		}
	}
}

func TestWindowHoldsALeaderThatAnOperatorHasDemoted(t *testing.T) {
	for _, demoted := range []bool{false, true} {
		in := newReturnedLeaderInput()
		in.Maintenance, in.Nodes[0].demoted = true, demoted
		if why := in.explainWindowHold(&in.Nodes[0]); (why != "") != demoted {
			t.Errorf("demoted = %v: %q", demoted, why)
		}
	}
}

func TestWindowDoesNotHoldALeaderForAPartialRecord(t *testing.T) {
	for name, c := range map[string]struct {
		wrote, replayed, acked lsn.LSN
		held                   bool
	}{
		"partial record":        {8192, 1000, 1000, false},
		"complete record":       {8200, 1000, 1000, true},
		"replayed by another":   {8192, 2000, 1000, true},
		"acknowledged commit":   {8192, 1000, 2000, true},
		"beyond max_lost_bytes": {2 << 20, 1000, 1000, true},
	} {
		in := newReturnedLeaderInput()
		in.Maintenance, in.MaxLost, in.Acked = true, 1<<20, []lsn.Position{{Timeline: in.Decree.Timeline, LSN: c.acked}}
		in.Nodes[0].Wrote, in.Nodes[1].Replayed = c.wrote, c.replayed
		if why := in.explainWindowHold(&in.Nodes[0]); (why != "") != c.held {
			t.Errorf("%s: %q", name, why)
		}
	}
}

func TestAdviceForAReturnedLeaderWhoseWALIsUnknown(t *testing.T) {
	in := newReturnedLeaderInput()
	in.RequireAll, in.Nodes[0].Wrote = true, 0
	in.setChange(Failover, Fence, "")
	if s := in.planFailover(); !s.Blocked || !strings.HasPrefix(in.adviseOnBlockedStep(s), "to keep n1:5432 as the leader, unless it was restored") {
		t.Errorf("%+v: %s", s, in.adviseOnBlockedStep(s))
	}
}

func TestDemotionLastsUntilTheServerLeads(t *testing.T) {
	var r agentRecord
	r.recordRequest(agentproto.Request{Sequence: 1, Demoted: true}, 10, time.Second)
	r.recordRequest(agentproto.Request{Sequence: 2}, 20, time.Second)
	for led, want := range map[topology.Instant]bool{5: true, 15: false} {
		n := Node{Led: led}
		if r.describeAgent(&n, topology.Instant(time.Hour), time.Second); n.demoted != want {
			t.Errorf("last led at %d: demoted = %v", led, n.demoted)
		}
	}
}

func TestWasNeverFlushed(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Input)
		want   bool
	}{
		"led long after the report": {func(*Input) {}, true},
		"failed with the proxy":     {func(in *Input) { in.Nodes[0].Led -= topology.Instant(in.Timeout * 3 / 2) }, false},
		"flushed":                   {func(in *Input) { in.Nodes[0].Wrote = 9000 }, false},
		"restored":                  {func(in *Input) { in.Nodes[0].Regressed = true }, false},
		"never seen as the leader":  {func(in *Input) { in.Nodes[0].Wrote = 0 }, false},
		"another primary":           {func(in *Input) { in.Nodes[0].Wrote, in.Nodes[1].Wrote, in.Nodes[1].Led = 0, 1000, in.Now }, false},
	} {
		in := newReturnedLeaderInput()
		in.setChange(Failover, Fence, "")
		in.Nodes[0].Led = in.Now
		c.change(in)
		if got := in.wasNeverFlushed(lsn.Position{Timeline: in.Decree.Timeline, LSN: 9000}, 2*in.Timeout); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestBlockedReturnNamesTheFollower(t *testing.T) {
	for _, returned := range []bool{true, false} {
		in := newReturnedLeaderInput()
		in.setChange(Failover, Fence, "")
		in.Acked, in.MaxLost = []lsn.Position{{Timeline: in.Decree.Timeline, LSN: 9000}}, 100
		if !returned {
			in.Nodes[0].Failed = "connection refused"
		}
		if s, advice := in.planFailover(), in.adviseDeclaringDead(); !s.Blocked || strings.Contains(s.Why, "n3:5432") != returned || strings.Contains(advice, "n3:5432") != returned {
			t.Errorf("returned = %v: %s; %s", returned, s.Why, advice)
		}
	}
}
