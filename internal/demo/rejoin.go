package demo

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// AutoRejoiner does for the demo what an operator does with "lsnproxy rejoin": it turns former
// leaders, diverged servers and killed servers into followers of the current leader.
type AutoRejoiner struct {
	Cluster      *pgcluster.Cluster
	Status       func(context.Context) (admin.Status, error)
	Log          *slog.Logger
	leaderSeenAt time.Time      // when a running leader was last seen
	rejoinChecks map[string]int // by address: consecutive checks that found the node superseded or diverged

	cancel context.CancelFunc
	done   sync.WaitGroup
}

// Start starts the goroutine that checks the nodes. Stop ends the goroutine and waits for it.
func (a *AutoRejoiner) Start() {
	ctx, cancel := context.WithCancel(context.Background())
	a.cancel, a.leaderSeenAt, a.rejoinChecks = cancel, time.Now(), make(map[string]int)
	a.done.Go(func() {
		for ctx.Err() == nil {
			a.checkNodes(ctx)
			select {
			case <-ctx.Done():
			case <-time.After(200 * time.Millisecond):
			}
		}
	})
}

func (a *AutoRejoiner) Stop() {
	a.cancel()
	a.done.Wait()
}

// checkNodes rejoins every stopped, superseded or diverged node to the current leader. It does
// nothing while followers are being repointed.
func (a *AutoRejoiner) checkNodes(ctx context.Context) {
	s, err := a.Status(ctx)
	if err != nil || s.Cluster == nil || len(s.Cluster.Decree.Plan) > 0 && s.Cluster.Decree.Leader != "" {
		return
	}
	nodes := a.Cluster.Nodes()
	i := slices.IndexFunc(nodes, func(n *pgcluster.Node) bool { return n.Addr() == s.Cluster.Decree.Leader })
	if i < 0 || !nodes[i].Running() {
		a.restartStoppedNodes(ctx, nodes) // waits first, so that a failover can replace a killed leader
		return
	}
	a.leaderSeenAt = time.Now()
	for _, n := range s.Nodes {
		j := slices.IndexFunc(nodes, func(o *pgcluster.Node) bool { return o.Addr() == n.Address })
		if j < 0 || j == i || nodes[j].Running() && !a.needsRejoin(n) {
			continue
		}
		if err := a.rejoin(ctx, nodes[j], nodes[i]); err != nil && ctx.Err() == nil {
			a.Log.Warn("demo: could not rejoin server", "node", n.Address, "error", err)
		}
	}
}

// needsRejoin reports whether a node has been superseded or diverged in more than five consecutive
// checks. A follower can be in those states briefly while it is repointed.
func (a *AutoRejoiner) needsRejoin(n admin.NodeStatus) bool {
	if n.State != "superseded" && n.State != "diverged" {
		delete(a.rejoinChecks, n.Address)
		return false
	}
	a.rejoinChecks[n.Address]++
	return a.rejoinChecks[n.Address] > 5
}

// restartStoppedNodes starts all stopped servers if there has been no leader for 15 seconds.
func (a *AutoRejoiner) restartStoppedNodes(ctx context.Context, nodes []*pgcluster.Node) {
	const restartDelay = 15 * time.Second
	if time.Since(a.leaderSeenAt) < restartDelay {
		return
	}
	for _, n := range nodes {
		if n.Running() {
			continue
		}
		if err := n.Start(ctx); err != nil && ctx.Err() == nil {
			a.Log.Warn("demo: could not start server", "node", n.Addr(), "error", err)
		}
	}
}

func (a *AutoRejoiner) rejoin(ctx context.Context, n, leader *pgcluster.Node) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	r := failover.Rejoin{
		Data: n.DataDir(), Source: leader.URL("postgres"), Bin: filepath.Dir(a.Cluster.Program("postgres")),
		Slot: n.Name(), Log: a.Log, Command: n.Command, NoSync: true,
	}
	if n.Running() {
		if err := n.Stop(pgcluster.Fast); err != nil {
			return err
		}
	}
	if err := r.Run(ctx); err != nil {
		return err
	}
	err := n.Start(ctx)
	if err != nil && errors.Is(err, context.Canceled) {
		return nil
	}
	if err == nil {
		a.Log.Info("demo: server rejoined as a follower", "node", n.Addr(), "leader", leader.Addr())
	}
	return err
}
