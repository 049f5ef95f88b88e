package failover

import (
	"context"
	"slices"
)

// allProbes are the probes of all nodes.
func (r *Runner) allProbes() []*probe { return *r.probes.Load() }

// startProbe has a probe look until its node is removed or the runner closes, which waits for it.
func (r *Runner) startProbe(p *probe) {
	ctx, cancel := context.WithCancel(r.ctx)
	p.cancel = cancel
	r.goroutines.Go(func() { p.run(ctx) })
	if p.patroniURL != "" && r.o.Mode == Observe {
		r.goroutines.Go(func() { p.pollPatroni(ctx, p.patroniURL) })
	}
}

// SetNodes has the runner look after these servers from now on, and ask these agents of Patroni
// (Options.Patroni). Of those that are not named any more all is forgotten: if the leader is one of them,
// nobody leads until another of the nodes does.
func (r *Runner) SetNodes(addresses []string, patroni map[string]string) {
	r.lifecycleMu.Lock()
	defer r.lifecycleMu.Unlock()
	was := r.allProbes()
	now := make([]*probe, len(addresses))
	for i, address := range addresses {
		agent := patroni[address]
		if at := slices.IndexFunc(was, func(p *probe) bool { return p.address == address && p.patroniURL == agent }); at >= 0 {
			now[i] = was[at]
		} else {
			now[i] = newProbe(r, address, agent)
		}
	}
	r.probes.Store(&now)
	if r.ctx == nil {
		return
	}
	for _, p := range was {
		if !slices.Contains(now, p) {
			p.cancel()
		}
	}
	for _, p := range now {
		if p.cancel == nil {
			r.startProbe(p)
		}
	}
}
