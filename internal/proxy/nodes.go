package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/topology"
)

// meanings remembers what the names among the nodes stood for when they were looked up last.
type meanings struct {
	log *slog.Logger

	mu    sync.Mutex // held while they are looked up
	known map[string]meaning
	moved []string // nodes whose addresses changed at the latest lookup
}

// meaning is what a name stands for.
type meaning struct {
	servers  []string
	resolved []string // the name's addresses, where it is one node
	err      error    // it was not found, or there is something to say of it
}

// lookUpWithin is how long the names may take to be found.
const lookUpWithin = 5 * time.Second

// servers are the addresses that the nodes of a configuration stand for. A name that is not found stands for
// what it did before.
func (n *meanings) servers(ctx context.Context, c *config.Config) (all []string, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	within, cancel := context.WithTimeout(ctx, lookUpWithin)
	defer cancel()
	found := make([]meaning, len(c.Nodes))
	var asking sync.WaitGroup
	for i, node := range c.Nodes {
		asking.Go(func() { found[i] = meaningOf(within, c, node, n.known[node].servers) })
	}
	asking.Wait()
	known := make(map[string]meaning)
	for i, node := range c.Nodes {
		if found[i].servers == nil {
			return nil, fmt.Errorf("nodes: %s: %w", node, found[i].err)
		}
		known[node] = found[i]
		for _, address := range found[i].servers {
			if !slices.Contains(all, address) {
				all = append(all, address)
			}
		}
	}
	if len(all) > topology.MaxNodes {
		return nil, fmt.Errorf("nodes: they stand for %d servers; the most is %d", len(all), topology.MaxNodes)
	}
	n.moved = nil
	for node, m := range known {
		// A name that now stands for several nodes has not moved: a check could reach any of them.
		if len(m.servers) == 1 && !slices.Equal(m.resolved, n.known[node].resolved) {
			n.moved = append(n.moved, node)
		}
		if m.err != nil && n.known[node].err == nil && ctx.Err() == nil {
			n.log.Warn("node stays as it is", "node", node, "why", m.err)
		}
	}
	n.known = known
	return all, nil
}

// hasMoved reports whether the addresses of a node's name changed at the latest lookup.
func (n *meanings) hasMoved(node string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Contains(n.moved, node)
}

// meaningOf looks a node up; was is what it stood for, nil if that is not known.
func meaningOf(ctx context.Context, c *config.Config, node string, was []string) meaning {
	switch {
	case config.IsSRVName(node):
		found, err := lookUp(ctx, node)
		if err != nil {
			found = was
		}
		return meaning{servers: found, err: err}
	case !config.IsDNSName(node):
		return meaning{servers: []string{node}}
	}
	several, err := addressesOf(ctx, node)
	alone := len(was) == 0 || len(was) == 1 && was[0] == node
	switch {
	case alone && len(several) <= 1: // whoever connects finds it, or tells why not
		return meaning{servers: []string{node}, resolved: several}
	case err != nil:
		return meaning{servers: was, err: err}
	case c.Failover.Mode == failover.Promote:
		return meaning{servers: []string{node}, resolved: several, err: fmt.Errorf("it has %d addresses, and with failover.mode promote each server needs a name of its own: "+
			"name them one by one, or a service's record (SRV) that does", len(several))}
	case alone && was != nil: // until the next look, so that sessions find the others watched
		several = append(several, node)
	}
	return meaning{servers: several}
}

// addressesOf finds the servers behind a name, as addresses of nodes. One with addresses of both families has,
// as a rule, one of each: those count that this host prefers, unless only the others are several.
func addressesOf(ctx context.Context, node string) (all []string, err error) {
	host, _, _ := net.SplitHostPort(node)
	found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return nil, err
	}
	var preferred, others []netip.Addr // found has the preferred ones first
	for _, a := range found {
		if a = a.Unmap(); a.Is4() == found[0].Unmap().Is4() {
			preferred = append(preferred, a)
		} else {
			others = append(others, a)
		}
	}
	if len(preferred) == 1 && len(others) > 1 {
		preferred = others
	}
	slices.SortFunc(preferred, netip.Addr.Compare) // they come in any order
	for _, a := range slices.Compact(preferred) {
		all = append(all, servers.Among(node, a.String()))
	}
	return all, nil
}

// lookUp returns the servers that a record names.
func lookUp(ctx context.Context, record string) ([]string, error) {
	_, found, err := net.DefaultResolver.LookupSRV(ctx, "", "", record)
	if err != nil {
		return nil, err
	}
	var all []string
	for _, s := range found {
		if host := strings.TrimSuffix(s.Target, "."); host != "" { // a lone dot says that there is no such service
			all = append(all, net.JoinHostPort(host, strconv.Itoa(int(s.Port))))
		}
	}
	if len(all) == 0 {
		return nil, errors.New("the record names no server")
	}
	slices.Sort(all) // they come in any order
	return all, nil
}

// seekServers looks names up until close, or until there is another configuration.
func (p *Proxy) seekServers() {
	if p.unseek != nil {
		p.unseek()
	}
	var ctx context.Context
	ctx, p.unseek = context.WithCancel(p.ctx)
	now := p.present()
	if !slices.ContainsFunc(now.Nodes, config.IsDNSName) {
		return
	}
	p.working.Go(func() {
		every := time.NewTicker(now.DNS.Refresh)
		defer every.Stop()
		for told := false; ; {
			select {
			case <-ctx.Done():
				return
			case <-every.C:
			}
			err := p.seek(ctx, now)
			if err != nil && ctx.Err() == nil && !told {
				p.log.Warn("the servers stay as they are", "error", err)
			}
			told = err != nil
		}
	})
}

// seek has the proxy go on with the servers that the nodes of a setup stand for now.
func (p *Proxy) seek(ctx context.Context, now *setup) error {
	servers, err := p.meanings.servers(ctx, &now.Config)
	if err != nil {
		return err
	}
	for _, n := range p.board.View().Nodes {
		if p.meanings.hasMoved(n.Address) {
			p.watch.Doubt(n.ID)
		}
	}
	p.origin.mu.Lock()
	defer p.origin.mu.Unlock()
	if p.present() != now || p.origin.closed {
		return nil
	}
	if err := p.watch.SetNodes(servers); err != nil {
		return err
	}
	if p.failover != nil {
		p.failover.SetNodes(servers, now.Failover.PatroniURLs())
	}
	return nil
}
