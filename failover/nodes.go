package failover

import (
	"context"
	"slices"
)

// allProbes returns the probes of all nodes. The caller must not modify the slice.
func (r *Runner) allProbes() []*probe { return *r.probes.Load() }

// snapshotNodes returns the state of all nodes, with one entry for each address.
func (r *Runner) snapshotNodes() (nodes []Node) {
	for _, p := range r.allProbes() {
		nodes = append(nodes, p.snapshot())
	}
	return nodes
}

// startProbe starts the probe's goroutines. They run until the node is removed or the Runner is
// closed.
func (r *Runner) startProbe(p *probe) {
	ctx, cancel := context.WithCancel(r.ctx)
	p.cancel = cancel
	r.goroutines.Go(func() { p.run(ctx) })
	if p.patroniURL != "" && r.o.Mode == Observe {
		r.goroutines.Go(func() { p.pollPatroni(ctx, p.patroniURL) })
	}
}

// SetNodes replaces the managed nodes and their Patroni URLs (see Options.Patroni). The state of
// removed nodes is discarded. While the leader is not among the nodes, writes fail and no follower
// is promoted automatically.
func (r *Runner) SetNodes(addresses []string, patroni map[string]string) {
	r.lifecycleMu.Lock()
	defer r.lifecycleMu.Unlock()
	oldProbes := r.allProbes()
	newProbes := make([]*probe, len(addresses))
	for i, address := range addresses {
		agent := patroni[address]
		if at := slices.IndexFunc(oldProbes, func(p *probe) bool { return p.address == address && p.patroniURL == agent }); at >= 0 {
			newProbes[i] = oldProbes[at]
		} else {
			newProbes[i] = newProbe(r, address, agent)
		}
	}
	r.probes.Store(&newProbes)
	r.reportNodesTaggedNoLoadBalance()
	if r.ctx == nil {
		return
	}
	for _, p := range oldProbes {
		if !slices.Contains(newProbes, p) {
			p.cancel()
		}
	}
	for _, p := range newProbes {
		if p.cancel == nil {
			r.startProbe(p)
		}
	}
}
