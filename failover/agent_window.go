package failover

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
)

// AwaitLeaderRestartable waits until the leader's agent, if there is one, has noticed a maintenance
// window, so that the leader can be restarted as the leader.
func (r *Runner) AwaitLeaderRestartable(ctx context.Context) error {
	confirmed := r.agents.awaitAgents(ctx, r.o.Timeout, func(n *Node, isLeader bool, record agentRecord) bool {
		getsNoOrders := n.AgentProblem != "" && record.heardAt < max(record.refusedAt, record.seenOnServer)
		return isLeader && (n.Agent && record.latest.Guarded || getsNoOrders)
	})
	if !confirmed {
		return errors.New("the maintenance window is open, but the leader's agent has not confirmed it: the leader would restart as a follower")
	}
	return nil
}

// AwaitLeaderGuarded waits until the agents have noticed the end of a maintenance window, so that they can be stopped.
// It reports whether they have. The window has ended either way.
func (r *Runner) AwaitLeaderGuarded(ctx context.Context) bool {
	return r.agents.awaitAgents(ctx, agentproto.LeasePace(r.o.Timeout), isStillInWindow)
}

// isStillInWindow applies to every node, because a stopped leader may no longer be the recorded one.
func isStillInWindow(n *Node, isLeader bool, record agentRecord) bool {
	last := record.latest
	return n.Agent && (last.InWindow || isLeader && last.Timeline != 0 && !last.Guarded && !last.ForeignWAL)
}

// agentCondition is a condition on a node, and on what is known about its agent.
type agentCondition func(n *Node, isLeader bool, record agentRecord) bool

// awaitAgents waits while pending is true for any node. It returns false if the time ends first.
func (a *agentRegistry) awaitAgents(ctx context.Context, limit time.Duration, pending agentCondition) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	ticker := time.NewTicker(fastInterval)
	defer ticker.Stop()
	for a.holdsForAny(pending) {
		if !waitForTick(ctx, ticker) {
			return false
		}
	}
	return true
}

func (a *agentRegistry) holdsForAny(condition agentCondition) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.input == nil {
		return false
	}
	leader := a.input.nodeAt(a.input.Decree.Leader)
	return slices.ContainsFunc(a.input.Nodes, func(n Node) bool {
		return condition(&n, leader != nil && n.Address == leader.Address, a.records[n.Address])
	})
}
