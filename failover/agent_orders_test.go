package failover

import (
	"fmt"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/lsn"
)

func TestOnlyALeaderThatIsStuckAsAFollowerResumesDuringAFailover(t *testing.T) {
	type request = agentproto.Request
	for name, c := range map[string]struct {
		prepare func(*Input, *request)
		want    lsn.LSN
	}{
		"locked":                     {func(*Input, *request) {}, 1000},
		"a follower has more":        {func(in *Input, _ *request) { in.Nodes[1].Received = 2000 }, 2000},
		"it has written more since":  {func(in *Input, _ *request) { in.Nodes[0].Wrote = 3000 }, 3000},
		"unflushed WAL":              {func(in *Input, _ *request) { in.Acked = []lsn.Position{{Timeline: 2, LSN: 4000}} }, 1000},
		"it awaits WAL":              {func(_ *Input, r *request) { r.StuckOnLock, r.AwaitsWAL = false, true }, 1000},
		"not locked":                 {prepare: func(_ *Input, r *request) { r.StuckOnLock = false }},
		"an earlier timeline":        {prepare: func(_ *Input, r *request) { r.Resume = 1 }},
		"locked in another database": {prepare: func(in *Input, _ *request) { in.Nodes[0].Failed = "" }},
		"another server has led":     {prepare: func(in *Input, _ *request) { in.Decree.Change.Old = "n2:5432" }},
		"its WAL is unknown": {prepare: func(in *Input, _ *request) {
			in.Decree.Change.End, in.Nodes[1].Received, in.Nodes[2].Failed = 0, 500, "timeout"
		}},
		"only its followers know": {func(in *Input, _ *request) { in.Decree.Change.End, in.Nodes[1].Received = 0, 500 }, 500},
		"one of them has led since": {prepare: func(in *Input, _ *request) {
			in.Decree.Change.End, in.Nodes[1].Received, in.Nodes[2].wouldResume = 0, 500, 3
		}},
		"it is the target":      {prepare: func(in *Input, _ *request) { in.Decree.Change.Phase, in.Decree.Change.Target = Promotion, "n1:5432" }},
		"another is the target": {prepare: func(in *Input, _ *request) { in.Decree.Change.Phase, in.Decree.Change.Target = Promotion, "n2:5432" }},
		"a promotion by hand":   {prepare: func(in *Input, _ *request) { in.Nodes[1].Follower, in.Nodes[1].Timeline = false, 3 }},
		"an adoption":           {prepare: func(in *Input, _ *request) { in.Decree.Change.Adopt = "n2:5432" }},
		"restored":              {prepare: func(in *Input, _ *request) { in.Decree.Change.Restored = restoreSeen }},
		"dead":                  {prepare: func(in *Input, _ *request) { in.Nodes[0].Dead = true }},
		"no leader change":      {prepare: func(in *Input, _ *request) { in.Decree.Change = nil }},
	} {
		in, r := newAgentInput(), request{Resume: 2, StuckOnLock: true}
		in.setChange(Failover, Fence, "")
		in.Decree.Change.End, in.Nodes[0].Failed = 1000, "timeout"
		c.prepare(in, &r)
		if got := in.buildAgentResponse(&in.Nodes[0], r, 0).Resume; got != c.want {
			t.Errorf("%s: it may resume with the WAL up to %v, want %v", name, got, c.want)
		}
	}
}

// The lock can hide from the health checks that an operator has paused replay.
func TestFollowerThatKeepsALockIsLeftToAnOperator(t *testing.T) {
	for _, stuck := range []bool{true, false} {
		in := newAgentInput()
		n, agent := &in.Nodes[1], agentRecord{heardAt: in.Now, latest: agentproto.Request{StuckOnLock: stuck}}
		n.Failed, n.Streaming, n.Timeline, n.Upstream, n.Seen = "ERROR: lock timeout (SQLSTATE 55P03)", false, 1, "n3:5432", in.Since
		agent.describeAgent(n, in.Now, in.Timeout)
		order, advice := in.buildAgentResponse(n, agent.latest, 0).Rejoin, fmt.Sprint(in.findWarnings())
		if order != "" || strings.Contains(advice, "lsnproxy rejoin") != stuck {
			t.Errorf("stuck = %t: order %q, advice %q", stuck, order, advice)
		}
		for phase, target := range map[Phase]string{Fence: "", Promotion: n.Address} {
			in.setChange(Failover, phase, target)
			if advice := in.adviseOnBlockedStep(Step{Phase: phase, Blocked: true}); strings.Contains(advice, "Locked catalogs") != stuck {
				t.Errorf("stuck = %t, phase %v: %q", stuck, phase, advice)
			}
		}
	}
}

func TestSingleProxyLetsAStoredLeaderThatAwaitsWALResume(t *testing.T) {
	type request = agentproto.Request
	for name, c := range map[string]struct {
		prepare func(*Input, *request)
		want    lsn.LSN
	}{
		"it awaits WAL":             {func(*Input, *request) {}, 1000},
		"a follower has more":       {func(in *Input, _ *request) { in.Nodes[2].Received = 2000 }, 2000},
		"it is still recovering":    {prepare: func(_ *Input, r *request) { r.AwaitsWAL = false }},
		"an earlier timeline":       {prepare: func(_ *Input, r *request) { r.Resume = 1 }},
		"another server has led":    {prepare: func(in *Input, _ *request) { in.Stored.Leader = "n2:5432" }},
		"nothing is stored":         {prepare: func(in *Input, _ *request) { in.Stored = nil }},
		"a follower is unreachable": {prepare: func(in *Input, _ *request) { in.Nodes[2].Failed = "timeout" }},
		"another server leads":      {prepare: func(in *Input, _ *request) { in.Nodes[2].Follower = false }},
		"a later timeline":          {prepare: func(in *Input, _ *request) { in.Nodes[2].Timeline = 3 }},
		"a successor has restarted": {prepare: func(in *Input, _ *request) { in.Nodes[2].wouldResume = 3 }},
		"dead":                      {prepare: func(in *Input, _ *request) { in.Nodes[0].Dead = true }},
	} {
		in, r := newAgentInput(), request{Resume: 2, AwaitsWAL: true}
		in.Decree, in.Stored = Decree{}, &StoredSync{System: 1, Leader: "n1:5432", Timeline: 2}
		in.Nodes[0], in.Nodes[1].Received = Node{Address: "n1:5432", Failed: "starting"}, 1000
		c.prepare(in, &r)
		if got := in.buildAgentResponse(&in.Nodes[0], r, 0).Resume; got != c.want {
			t.Errorf("%s: it may resume with the WAL up to %v, want %v", name, got, c.want)
		}
	}
}

func TestFailoverWaitsUntilTheOtherProxiesCanSeeAResumedLeader(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(old *Node)
		want    bool
	}{
		"a moment ago":     {func(*Node) {}, true},
		"long ago":         {prepare: func(old *Node) { old.LedSince = secondsAfterStart(90) }},
		"it is a follower": {prepare: func(old *Node) { old.Follower = true }},
		"it has lost WAL":  {prepare: func(old *Node) { old.Regressed = true }},
	} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		in.Nodes[0].LedSince = in.Now
		c.prepare(&in.Nodes[0])
		if _, waits := in.planWaitForOldLeader(); waits != c.want {
			t.Errorf("%s: it waits: %t", name, waits)
		}
	}
}

func TestStuckLeaderIsNotReplacedWithAnUnknownLoss(t *testing.T) {
	type request = agentproto.Request
	for name, c := range map[string]struct {
		at      float64 // when the agent sent the request; it has sent an empty one since
		request request
		sync    bool
		blocked bool
	}{
		"it awaits WAL":       {at: 90, request: request{Resume: 2, AwaitsWAL: true}, blocked: true},
		"it keeps a lock":     {at: 90, request: request{Resume: 2, StuckOnLock: true}, blocked: true},
		"it has not returned": {at: 60, request: request{Resume: 2, AwaitsWAL: true}},
		"it cannot resume":    {at: 90, request: request{AwaitsWAL: true}},
		"nothing can be lost": {at: 90, request: request{Resume: 2, AwaitsWAL: true}, sync: true},
	} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		in.Sync, in.Nodes[0] = c.sync, Node{Address: "n1:5432", Failed: "starting"}
		var agent agentRecord
		agent.recordRequest(c.request, secondsAfterStart(c.at), in.Timeout)
		agent.recordRequest(request{}, in.Now, in.Timeout)
		agent.describeAgent(&in.Nodes[0], in.Now, in.Timeout)
		if s, waits := in.planWaitForOldLeader(); (waits && s.Blocked) != c.blocked {
			t.Errorf("%s: %+v, %t", name, s, waits)
		}
	}
}

func TestFollowerThatAwaitsWALIsRejoined(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*Input, *Node)
		want    bool
	}{
		"for long":            {func(*Input, *Node) {}, true},
		"briefly":             {prepare: func(_ *Input, n *Node) { n.awaitsWAL = secondsAfterStart(90) }},
		"it is only down":     {prepare: func(_ *Input, n *Node) { n.awaitsWAL = 0 }},
		"it answers again":    {prepare: func(_ *Input, n *Node) { n.Failed, n.Streaming = "", true }},
		"a new leader":        {prepare: func(in *Input, _ *Node) { in.Since = secondsAfterStart(90) }},
		"the leader was down": {prepare: func(in *Input, _ *Node) { in.Nodes[0].Recovered = secondsAfterStart(90) }},
		"the leader is down":  {prepare: func(in *Input, _ *Node) { in.Nodes[0].Failed = "timeout" }},
	} {
		in := newAgentInput()
		n := &in.Nodes[1]
		n.Failed, n.Streaming, n.awaitsWAL = "starting", false, secondsAfterStart(60)
		c.prepare(in, n)
		if why := in.explainAgentRejoin(n); (why != "") != c.want {
			t.Errorf("%s: %q", name, why)
		}
	}
}

func TestFollowerIsNotCalledDivergedWhileItMovesToTheNewTimeline(t *testing.T) {
	for _, moving := range []bool{true, false} {
		in := newAgentInput()
		n := &in.Nodes[1]
		in.Nodes[0].Switched, n.Timeline, n.Replayed, n.Sender = 100, 1, 200, in.Decree.Leader
		if moving {
			n.Calm = n.Seen
		}
		var r Runner
		r.notifyHooks(Step{}, in)
		if hook, agent := r.notified["rejoin "+n.Address], in.explainAgentRejoin(n) != ""; hook == moving || agent == moving {
			t.Errorf("moving = %v: the hook runs = %v, the agent rejoins = %v", moving, hook, agent)
		}
	}
}
