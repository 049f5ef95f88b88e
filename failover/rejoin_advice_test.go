package failover

import (
	"strings"
	"testing"
)

// The leader is on timeline 2, and n3 is down. The warning about n3 and the hint for a blocked failover must agree.
func TestStartThatMayDamageAServerIsNotAdvised(t *testing.T) {
	for name, c := range map[string]struct {
		timeline      uint32
		agent, window bool
		problem       string
		warning, hint string
	}{
		"it has missed nothing":   {timeline: 2, warning: "start the server;", hint: "start n3:5432"},
		"its agent is healthy":    {timeline: 2, agent: true, warning: "its agent will start the server", hint: "start n3:5432"},
		"its agent has a problem": {timeline: 2, agent: true, problem: "it needs a rejoin first", warning: "read what the agent", hint: "read what the agent"},
		"its agent will act":      {timeline: 1, agent: true, warning: "let its agent check", hint: "let its agent check"},
		"in a maintenance window": {timeline: 1, agent: true, window: true, warning: "maintenance off", hint: "maintenance off"},
		"no agent reports":        {timeline: 1, warning: "otherwise, on the host of n3:5432: lsnproxy rejoin", hint: "through its agent"},
		"it has never been seen":  {warning: "may have missed", hint: "may have missed"},
	} {
		in := newAgentInput()
		n := &in.Nodes[2]
		n.Failed, n.Down, n.Timeline, n.Agent, n.AgentProblem, in.Maintenance = "connection refused", in.Since, c.timeline, c.agent, c.problem, c.window
		if got := in.adviseOnUnreachableNode(n, in.Decree.Leader); !strings.Contains(got, c.warning) {
			t.Errorf("%s: the warning says %q, want %q", name, got, c.warning)
		}
		in.setChange(Failover, Fence, "")
		if got := in.appendAdviceToStartFollowers(nil)[0]; !strings.Contains(got, c.hint) || c.hint == "start n3:5432" && got != c.hint {
			t.Errorf("%s: the hint is %q, want %q", name, got, c.hint)
		}
	}
}
