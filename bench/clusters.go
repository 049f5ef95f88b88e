package bench

import (
	"context"
	"fmt"
	"slices"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// clusters are the identical PostgreSQL clusters of a comparison.
//
// Each lsnproxy gets its own cluster, for two reasons. A proxy that detects another lsnproxy on the
// leader queries the leader before every read. An idle proxy also keeps streaming WAL, which would
// slow the commits of the other systems.
type clusters struct {
	// the cluster for all systems other than lsnproxy; lsnproxy's own cluster if there are no
	// others
	shared          *pgcluster.Cluster
	proxy, baseline *pgcluster.Cluster // nil unless that system is measured
}

func startClusters(ctx context.Context, o Options) (clusters, error) {
	var cs clusters
	hasProxy := slices.Contains(o.Systems, "lsnproxy")
	hasOthers := slices.ContainsFunc(o.Systems, func(name string) bool { return name != "lsnproxy" })
	for c, needed := range map[**pgcluster.Cluster]bool{
		&cs.shared: hasOthers || !hasProxy, &cs.proxy: hasProxy, &cs.baseline: hasProxy && o.Baseline != "",
	} {
		if !needed {
			continue
		}
		var err error
		*c, err = pgcluster.Start(ctx, pgcluster.Options{
			PGBin: o.PGBin, Followers: max(o.Followers, 1),
			// Allow two connections for each client, because a proxy may hold more than one.
			Settings: map[string]string{"max_connections": fmt.Sprint(2*maxOrZero(o.Clients) + 100)},
		})
		if err != nil {
			cs.stop()
			return clusters{}, err
		}
	}
	if cs.shared == nil {
		cs.shared = cs.proxy
	}
	return cs, nil
}

// list returns each cluster once.
func (cs clusters) list() []*pgcluster.Cluster {
	all := slices.Compact([]*pgcluster.Cluster{cs.shared, cs.proxy, cs.baseline})
	return slices.DeleteFunc(all, func(c *pgcluster.Cluster) bool { return c == nil })
}

func (cs clusters) stop() {
	for _, c := range cs.list() {
		c.Stop()
	}
}

// createTables creates pgbench's tables and the workloads' functions in each cluster.
func (cs clusters) createTables(ctx context.Context, o Options, load pgbench) error {
	for _, c := range cs.list() {
		if err := load.createTables(ctx, c.Leader().ServerAddr(), o.Scale); err != nil {
			return err
		}
		if err := createFunctions(ctx, c.Leader().URL("postgres"), o.Workloads); err != nil {
			return err
		}
	}
	return cs.awaitReplay(ctx)
}

// awaitReplay waits until all followers have replayed their leader's WAL.
func (cs clusters) awaitReplay(ctx context.Context) error {
	for _, c := range cs.list() {
		if err := c.WaitStreaming(ctx); err != nil {
			return err
		}
	}
	return nil
}
