package failover

import (
	"testing"
	"testing/synctest"
	"time"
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
