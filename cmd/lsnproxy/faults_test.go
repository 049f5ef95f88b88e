package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/demo"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// faultContext holds the targets and the state of one chaos action.
type faultContext struct {
	*chaos
	leader      *pgcluster.Node
	coordinator *demo.Member
	timeline    uint32
	target      *demo.Member  // the affected proxy; the coordinator unless the action changes it
	delay       time.Duration // random time between failing the leader and the coordinator
	undo        func() error
}

// chaosAction is a fault or a switchover that a chaos test can apply.
type chaosAction struct {
	name        string
	isFault     bool // false for a switchover
	losesLeader bool // the action makes the leader unavailable
	needsHosts  bool // the action needs simulated hosts
	apply       func(context.Context, *faultContext) error
}

var leaderLossInTakeOver = chaosAction{name: "kill the leader while a proxy is replaced", isFault: true, losesLeader: true, apply: killInTakeOver}

var chaosActions = []chaosAction{
	{name: "switch over", apply: switchOver},
	{name: "kill the leader", isFault: true, losesLeader: true, apply: func(_ context.Context, e *faultContext) error { return e.leader.Kill() }},
	{name: "freeze the leader", isFault: true, losesLeader: true, apply: func(_ context.Context, e *faultContext) error { return e.leader.Freeze() }},
	{name: "cut the leader off", isFault: true, losesLeader: true, apply: func(_ context.Context, e *faultContext) error { return e.partition(e.leader, nil) }},
	{name: "kill the leader and the coordinator", isFault: true, losesLeader: true, apply: killLeaderAndCoordinator},
	leaderLossInTakeOver,
	{name: "freeze the leader and the coordinator", isFault: true, losesLeader: true, apply: freezeLeaderAndCoordinator},
	{name: "cut the coordinator off", isFault: true, needsHosts: true, apply: func(_ context.Context, e *faultContext) error { return e.partition(nil, e.coordinator) }},
	{name: "cut the leader off with a proxy", isFault: true, losesLeader: true, needsHosts: true, apply: func(_ context.Context, e *faultContext) error {
		e.target = e.fleet.Members[e.rng.IntN(len(e.fleet.Members))]
		return e.partition(e.leader, e.target)
	}},
}

// chooseAction picks a random action. With durability async the first action always fails the
// leader.
func (c *chaos) chooseAction() chaosAction {
	for {
		d := c.actions[c.rng.IntN(len(c.actions))]
		if (c.network != nil || !d.needsHosts) && (!c.async || len(c.applied) > 0 || d.losesLeader) {
			return d
		}
	}
}

func switchOver(ctx context.Context, e *faultContext) error {
	return e.retry(ctx, time.Minute, func(ctx context.Context) error { // retry while an election is in progress
		out, err := exec.CommandContext(ctx, e.fleet.Program, "switchover", "--http", e.coordinator.HTTPAddr).CombinedOutput()
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

func killLeaderAndCoordinator(_ context.Context, e *faultContext) error {
	if err := e.leader.Kill(); err != nil {
		return err
	}
	time.Sleep(e.delay)
	_ = e.coordinator.Cmd.Process.Kill()
	e.killedProxies[proxyTimeline{e.coordinator.ClientAddr, e.timeline}] = true
	<-e.coordinator.Exited
	e.undo = func() error { return e.fleet.StartMember(e.coordinator) }
	return nil
}

// killInTakeOver kills the leader shortly before, during or shortly after a take-over of one proxy,
// which may be the coordinator.
func killInTakeOver(ctx context.Context, e *faultContext) error {
	if e.rng.IntN(2) == 0 {
		e.target = e.fleet.Members[e.rng.IntN(len(e.fleet.Members))]
	}
	done, err := startTakeOver(e.fleet, e.target)
	if err != nil {
		return err
	}
	e.undo = func() error {
		select {
		case <-done:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("the old process of %s did not exit: %w", e.target.ID, ctx.Err())
		}
	}
	time.Sleep(e.delay / 2)
	return e.leader.Kill()
}

// startTakeOver starts a new process for a member with --take-over. The returned channel is closed
// when the old process has exited.
func startTakeOver(f *demo.Fleet, m *demo.Member) (done <-chan struct{}, err error) {
	old := *m
	m.Args = append(slices.Clone(old.Args), "--take-over")
	err = f.StartMember(m)
	m.Args = old.Args
	return old.Exited, err
}

func freezeLeaderAndCoordinator(_ context.Context, e *faultContext) error {
	if err := e.leader.Freeze(); err != nil {
		return err
	}
	time.Sleep(e.delay)
	_ = e.coordinator.Cmd.Process.Signal(syscall.SIGSTOP)
	e.undo = func() error {
		_ = e.coordinator.Cmd.Process.Signal(syscall.SIGCONT)
		return nil
	}
	return nil
}

// partition cuts the server s, the proxy m or both off from all other hosts. Without simulated
// hosts it can only cut off a server.
func (e *faultContext) partition(s *pgcluster.Node, m *demo.Member) (err error) {
	if e.network == nil {
		s.Network().Blackhole()
		e.undo = s.Network().Heal
		return nil
	}
	e.undo = e.network.Heal
	var inside, outside []*pgcluster.Host
	for _, h := range e.network.Hosts {
		if s != nil && h == s.Host() || m != nil && h == m.Host {
			inside = append(inside, h)
		} else {
			outside = append(outside, h)
		}
	}
	for _, h := range inside {
		err = errors.Join(err, h.Cut(outside...))
	}
	return err
}

// stallReplication stops the leader's WAL senders and waits a moment, so that the followers lack
// the latest writes when the leader fails.
func (c *chaos) stallReplication(ctx context.Context, leader *pgcluster.Node) error {
	conn, err := pgx.Connect(ctx, leader.URL("postgres"))
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	rows, err := conn.Query(ctx, "SELECT pid FROM pg_stat_replication")
	if err != nil {
		return err
	}
	senders, err := pgx.CollectRows(rows, pgx.RowTo[int])
	if err != nil {
		return err
	}
	for _, pid := range senders {
		_ = syscall.Kill(pid, syscall.SIGSTOP) // the sender may already have exited
	}
	c.applied[len(c.applied)-1] += " with stalled replication"
	time.Sleep(time.Duration(c.rng.Int64N(int64(c.timeout))))
	return nil
}
