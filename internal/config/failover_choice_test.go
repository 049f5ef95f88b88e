package config

import (
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
)

func TestPriorities(t *testing.T) {
	c := mustLoad(t, Source{Nodes: []string{"a:1", "b:1", "c:1", "d:1"}, File: proxytest.WriteFile(t,
		`failover: {priorities: [{node: "a:1", priority: never}, {node: "b:1", priority: 0}, {node: "c:1", priority: 7}]}`)})
	for node, want := range map[string]int{"a:1": failover.NeverPromote, "b:1": failover.NeverPromote, "c:1": 7, "d:1": 1} {
		if got := c.NodePriority(node); got != want {
			t.Errorf("%s has the priority %d, want %d", node, got, want)
		}
	}
}

func TestInvalidFailoverChoice(t *testing.T) {
	for section, want := range map[string]string{
		`priorities: [{node: "a:1"}]`:                                          "priority: is required",
		`priorities: [{node: "a:1", priority: -1}]`:                            "want never or a number",
		`priorities: [{node: "a:1", priority: high}]`:                          "want never or a number",
		`priorities: [{node: "b:1", priority: 2}]`:                             "is not listed in nodes",
		`priorities: [{node: "a:1", priority: 2}, {node: "a:1", priority: 3}]`: "is listed twice",
		`limit: {count: -1}`:                                                   "must be from 0 to 100",
		`limit: {delay: 0}`:                                                    "must be greater than 0",
		`hooks: {fence_required: true}`:                                        "requires failover.hooks.fence",
	} {
		_, err := Load(Source{Nodes: []string{"a:1"}, File: proxytest.WriteFile(t, "failover: {"+section+"}")})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", section, err, want)
		}
	}
}
