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

// nodeResolver remembers what the names among the nodes stood for when they were looked up last.
type nodeResolver struct {
	log *slog.Logger

	mu      sync.Mutex // held while they are looked up
	cache   map[string]resolution
	changed []string // nodes whose addresses changed at the latest lookup
}

// resolution is what a name stands for.
type resolution struct {
	servers   []string
	addresses []string // the name's addresses, where it is one node
	err       error    // it was not found, or there is something to say of it
}

// resolveTimeout is how long the names may take to be found.
const resolveTimeout = 5 * time.Second

// resolveServers are the addresses that the nodes of a configuration stand for. A name that is not found stands for
// what it did before.
func (n *nodeResolver) resolveServers(ctx context.Context, c *config.Config) (all []string, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	lookupCtx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	found := make([]resolution, len(c.Nodes))
	var wg sync.WaitGroup
	for i, node := range c.Nodes {
		wg.Go(func() { found[i] = resolveNode(lookupCtx, c, node, n.cache[node].servers) })
	}
	wg.Wait()
	known := make(map[string]resolution)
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
	n.changed = nil
	for node, m := range known {
		// A name that now stands for several nodes has not moved: a check could reach any of them.
		if len(m.servers) == 1 && !slices.Equal(m.addresses, n.cache[node].addresses) {
			n.changed = append(n.changed, node)
		}
		if m.err != nil && n.cache[node].err == nil && ctx.Err() == nil {
			n.log.Warn("node stays as it is", "node", node, "why", m.err)
		}
	}
	n.cache = known
	return all, nil
}

// addressChanged reports whether the addresses of a node's name changed at the latest lookup.
func (n *nodeResolver) addressChanged(node string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Contains(n.changed, node)
}

// resolveNode looks a node up; was is what it stood for, nil if that is not known.
func resolveNode(ctx context.Context, c *config.Config, node string, previous []string) resolution {
	switch {
	case config.IsSRVName(node):
		found, err := lookUpSRV(ctx, node)
		if err != nil {
			found = previous
		}
		return resolution{servers: found, err: err}
	case !config.IsDNSName(node):
		return resolution{servers: []string{node}}
	}
	addresses, err := lookUpAddresses(ctx, node)
	wasSingle := len(previous) == 0 || len(previous) == 1 && previous[0] == node
	switch {
	case wasSingle && len(addresses) <= 1: // whoever connects finds it, or tells why not
		return resolution{servers: []string{node}, addresses: addresses}
	case err != nil:
		return resolution{servers: previous, err: err}
	case c.Failover.Mode == failover.Promote:
		return resolution{servers: []string{node}, addresses: addresses, err: fmt.Errorf("it has %d addresses, and with failover.mode promote each server needs a name of its own: "+
			"name them one by one, or a service's record (SRV) that does", len(addresses))}
	case wasSingle && previous != nil: // until the next look, so that sessions find the others watched
		addresses = append(addresses, node)
	}
	return resolution{servers: addresses}
}

// lookUpAddresses finds the servers behind a name, as addresses of nodes. One with addresses of both families has,
// as a rule, one of each: those count that this host prefers, unless only the others are several.
func lookUpAddresses(ctx context.Context, node string) (all []string, err error) {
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

// lookUpSRV returns the servers that a record names.
func lookUpSRV(ctx context.Context, record string) ([]string, error) {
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

// restartDNSRefresh looks names up until close, or until there is another configuration.
func (p *Proxy) restartDNSRefresh() {
	if p.stopDNSRefresh != nil {
		p.stopDNSRefresh()
	}
	var ctx context.Context
	ctx, p.stopDNSRefresh = context.WithCancel(p.ctx)
	active := p.currentConfig()
	if !slices.ContainsFunc(active.Nodes, config.IsDNSName) {
		return
	}
	p.background.Go(func() {
		ticker := time.NewTicker(active.DNS.Refresh)
		defer ticker.Stop()
		for logged := false; ; {
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
			}
			err := p.refreshNodes(ctx, active)
			if err != nil && ctx.Err() == nil && !logged {
				p.log.Warn("the servers stay as they are", "error", err)
			}
			logged = err != nil
		}
	})
}

// refreshNodes has the proxy go on with the servers that the nodes of a setup stand for now.
func (p *Proxy) refreshNodes(ctx context.Context, active *activeConfig) error {
	servers, err := p.resolver.resolveServers(ctx, &active.Config)
	if err != nil {
		return err
	}
	for _, n := range p.board.View().Nodes {
		if p.resolver.addressChanged(n.Address) {
			p.watcher.Doubt(n.ID)
		}
	}
	p.reload.mu.Lock()
	defer p.reload.mu.Unlock()
	if p.currentConfig() != active || p.reload.closed {
		return nil
	}
	if err := p.watcher.SetNodes(servers); err != nil {
		return err
	}
	if p.failover != nil {
		p.failover.SetNodes(servers, active.Failover.PatroniURLs())
	}
	return nil
}
