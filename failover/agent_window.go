package failover

import (
	"context"
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
)

// AwaitLeaderRestartable waits until the leader's agent, if there is one, has noticed a maintenance
// window, so that the leader can be restarted as the leader.
func (r *Runner) AwaitLeaderRestartable(ctx context.Context) error {
	confirmed := r.agents.awaitLeaderAgent(ctx, r.o.Timeout, func(leader *Node, record agentRecord) bool {
		getsNoOrders := leader.AgentProblem != "" && record.heardAt < max(record.refusedAt, record.seenOnServer)
		return leader.Agent && record.latest.Guarded || getsNoOrders
	})
	if !confirmed {
		return errors.New("the maintenance window is open, but the leader's agent has not confirmed it: the leader would restart as a follower")
	}
	return nil
}

// AwaitLeaderGuarded waits until the leader's agent, if there is one, has noticed the end of a maintenance window, so that the
// agent can be stopped. A timeout is no error, because the window has ended all the same.
func (r *Runner) AwaitLeaderGuarded(ctx context.Context) {
	r.agents.awaitLeaderAgent(ctx, agentproto.LeasePace(r.o.Timeout), func(leader *Node, record agentRecord) bool {
		last := record.latest
		return leader.Agent && (last.InWindow || last.Timeline != 0 && !last.Guarded && !last.ForeignWAL)
	})
}

// awaitLeaderAgent waits while there is a leader for which pending is true. It returns false if the time ends first.
func (a *agentRegistry) awaitLeaderAgent(ctx context.Context, limit time.Duration, pending func(leader *Node, record agentRecord) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	ticker := time.NewTicker(fastInterval)
	defer ticker.Stop()
	for {
		if leader, record := a.findLeaderRecord(); leader == nil || !pending(leader, record) {
			return true
		}
		if !waitForTick(ctx, ticker) {
			return false
		}
	}
}

// findLeaderRecord returns the recorded leader, or nil, and what is known about its agent.
func (a *agentRegistry) findLeaderRecord() (*Node, agentRecord) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.input != nil {
		if leader := a.input.nodeAt(a.input.Decree.Leader); leader != nil {
			return leader, a.records[leader.Address]
		}
	}
	return nil, agentRecord{}
}
