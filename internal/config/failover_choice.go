package config

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/servers"
)

// FailoverLimit is the section failover.limit. See failover.Limit.
type FailoverLimit struct {
	Count  int           `mapstructure:"count"`
	Window time.Duration `mapstructure:"window"`
	Delay  time.Duration `mapstructure:"delay"`
}

// NodePriority is an entry of failover.priorities.
type NodePriority struct {
	Node     string   `mapstructure:"node"`
	Priority Priority `mapstructure:"priority"`
}

// Priority is a promotion priority, or failover.NeverPromote. The zero value means that none is set.
type Priority int

const (
	defaultPriority = 1
	maxPriority     = 1000
)

// UnmarshalText implements encoding.TextUnmarshaler. As in Patroni, 0 means never.
func (p *Priority) UnmarshalText(text []byte) error {
	n, err := parseInt(string(text))
	switch {
	case string(text) == "never", err == nil && n == 0:
		*p = failover.NeverPromote
	case err != nil || n < 0 || n > maxPriority:
		return fmt.Errorf("want never or a number from 0 to %d, not %q", maxPriority, text)
	default:
		*p = Priority(n)
	}
	return nil
}

func (p Priority) String() string {
	if p == failover.NeverPromote {
		return "never"
	}
	return strconv.Itoa(int(p))
}

// NodePriority returns the promotion priority of the node at address, or failover.NeverPromote.
func (c *Config) NodePriority(address string) int {
	node := servers.ConfiguredAddress(address)
	for _, p := range c.Failover.Priorities {
		if p.Node == node {
			return int(p.Priority)
		}
	}
	return defaultPriority
}

// maxLimitCount is the length of the failover history, from which the failovers are counted.
const maxLimitCount = 100

// checkFailoverChoice validates the keys that decide when a failover begins and what it promotes.
func (c *Config) checkFailoverChoice(problems *Problems) {
	f := &c.Failover
	if f.Limit.Count < 0 || f.Limit.Count > maxLimitCount {
		problems.add("failover.limit.count", "must be from 0 to %d, not %d", maxLimitCount, f.Limit.Count)
	}
	if f.Hooks.FenceRequired && len(f.Hooks.Fence) == 0 {
		problems.add("failover.hooks.fence_required", "requires failover.hooks.fence")
	}
	for i, p := range f.Priorities {
		key := fmt.Sprintf("failover.priorities[%d]", i)
		if len(c.Nodes) > 0 && !c.mayBeNode(p.Node) {
			problems.add(key+".node", "%q is not listed in nodes", p.Node)
		}
		if slices.ContainsFunc(f.Priorities[:i], func(o NodePriority) bool { return o.Node == p.Node }) {
			problems.add(key+".node", "%s is listed twice", p.Node)
		}
		if p.Priority == 0 {
			problems.add(key+".priority", "is required: never or a number from 0 to %d", maxPriority)
		}
	}
}
