package failover

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/topology"
)

func TestSwitchoverWaitsForARestartedLeader(t *testing.T) {
	failed := func(in *Input) { in.Nodes[0].Failed, in.Nodes[0].Answered = "use of closed network connection", in.Now }
	alone := func(in *Input) {
		in.Nodes[0].Recovered, in.Nodes[1].Streaming, in.Nodes[2].Streaming = in.Now, false, false
	}
	healthy := func(*Input) {}
	for name, c := range map[string]struct {
		first, afterASecond func(*Input)
		seconds             int
		fails               bool
	}{
		"healthy":                    {healthy, healthy, 0, false},
		"down for long":              {func(in *Input) { in.Nodes[0].Failed = "down" }, healthy, 0, false},
		"an outdated check":          {failed, healthy, 1, false},
		"no follower yet":            {alone, healthy, 1, false},
		"a backend has crashed":      {func(in *Input) { in.Nodes[0].Restarts[0] = in.Now }, healthy, 1, false},
		"no check since the request": {func(in *Input) { in.Nodes[0].Seen-- }, healthy, 1, false},
		"it stays down":              {failed, failed, 6, false},
		"a failover begins":          {failed, func(in *Input) { in.Decree.Epoch++ }, 1, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := New(nil, Options{})
			set := func(change func(*Input)) {
				r.agents.mu.Lock()
				defer r.agents.mu.Unlock()
				r.agents.input = newAgentInput()
				change(r.agents.input)
			}
			set(c.first)
			defer time.AfterFunc(time.Second, func() { set(c.afterASecond) }).Stop()
			begun := time.Now()
			_, err := r.awaitRestartedLeader(t.Context(), secondsAfterStart(100))
			if waited := time.Since(begun).Round(time.Second); waited != time.Duration(c.seconds)*time.Second || (err != nil) != c.fails {
				t.Errorf("%s: after %v: %v", name, waited, err)
			}
		})
	}
}

func TestSwitchoverWaitsForASilentAgent(t *testing.T) {
	w := newWorld(t, 3, 3)
	record := agentRecord{heardAt: w.now, latest: agentproto.Request{CanShutDown: true}}
	waits := func(askedAt topology.Instant) bool {
		in := w.buildInput()
		record.describeAgent(&in.Nodes[0], w.now, in.Timeout)
		return in.mayLeaderBeReturning(askedAt)
	}
	w.advance(time.Second)
	askedAt := w.now
	if !waits(askedAt) || waits(record.heardAt) {
		t.Error("the switchover must wait only if the agent's request is older than its own")
	}
	if w.advance(w.settings.Timeout); waits(askedAt) {
		t.Error("the switchover waits for an agent that no longer counts")
	}
}
