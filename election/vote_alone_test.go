package election

import (
	"context"
	"testing"
	"time"
)

func TestVoteAloneAfterARestartKeepsTheState(t *testing.T) {
	t.Parallel()
	g := newGroup(t, three...)
	g.start(three...)
	decree, until := g.decide("pg1:5432", three...), time.Now().Add(time.Hour).Round(0)
	g.submit(func(ctx context.Context, n *Node) error { return n.Record(ctx, Failover{Epoch: decree.Epoch}) }, three...)
	g.submit(func(ctx context.Context, n *Node) error {
		return n.StoreDeadServers(ctx, []DeadServer{{Address: "pg2:5432"}})
	}, three...)
	g.submit(func(ctx context.Context, n *Node) error { return n.Maintain(ctx, Maintenance{until}) }, three...)
	g.waitFor("c has the last command", func() (has bool) {
		g.nodes["c"].runInStateMachine(func(c *stateMachine) { has = c.state.Maintenance.Until.Equal(until) })
		return has
	})
	for _, id := range []string{"c", "a", "b"} {
		g.kill(id)
	}
	g.start("c")
	if err := g.nodes["c"].VoteAlone(timeoutContext(t, time.Minute)); err != nil {
		t.Fatal(err)
	}
	if s := g.awaitCoordinator("c").State(); !s.Decree.Equal(decree) || len(s.Failovers) != 1 || len(s.Dead) != 1 || !s.Maintenance.Until.Equal(until) {
		t.Errorf("the state is %+v", s)
	}
}
