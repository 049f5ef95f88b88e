package election

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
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
	refusal := errors.New("outdated")
	var checked Decree
	err := g.nodes["c"].VoteAloneIf(timeoutContext(t, time.Minute), func(d Decree) error { checked = d; return refusal })
	if !errors.Is(err, refusal) || !checked.Equal(decree) || len(g.nodes["c"].State().Voters) != 3 {
		t.Fatalf("with a check that fails for %+v: %v", checked, err)
	}
	if err := g.nodes["c"].VoteAlone(timeoutContext(t, time.Minute)); err != nil {
		t.Fatal(err)
	}
	if s := g.awaitCoordinator("c").State(); !s.Decree.Equal(decree) || len(s.Failovers) != 1 || len(s.Dead) != 1 || !s.Maintenance.Until.Equal(until) {
		t.Errorf("the state is %+v", s)
	}
}

func TestVoteAloneWithoutAVote(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	g := newGroup(t, three...)
	g.setOptions(func(o *Options) { o.Voters = []string{"a"} }, three...)
	g.start(three...)
	until := time.Now().Add(time.Hour).Round(0)
	g.submit(func(ctx context.Context, n *Node) error { return n.Maintain(ctx, Maintenance{until}) }, "a")
	for _, id := range three {
		g.waitFor(id+" knows of the window", func() bool { return g.nodes[id].State().Maintenance.Until.Equal(until) })
	}
	g.kill("a")
	g.kill("c")
	g.start("c")
	g.waitFor("c refuses beside b", func() bool {
		err := g.nodes["c"].VoteAloneIf(t.Context(), func(Decree) error { return errors.New("c has not seen b yet") })
		return strings.Contains(err.Error(), "restarted without a vote")
	})
	g.waitFor("b notices that a is lost", func() bool { return g.nodes["b"].VoteAlone(t.Context()) == nil })
	if got := g.awaitCoordinator("b").State().Maintenance.Until; !got.Equal(until) {
		t.Errorf("the window ends at %v", got)
	}
}
