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

// nodeResolver turns the DNS names and SRV records of the configured nodes into server addresses,
// and caches the latest results. It is safe for concurrent use.
type nodeResolver struct {
	log *slog.Logger

	mu      sync.Mutex // guards the fields below; held during a lookup
	cache   map[string]resolution
	changed []string // nodes whose addresses changed at the latest lookup
}

// resolution is the result of the DNS lookup for one configured node.
type resolution struct {
	servers   []string
	addresses []string // the addresses of a name that is treated as a single node
	err       error    // the lookup error, or a warning about the result
}

// resolveTimeout limits the time to resolve all names. The resolver waits 5 seconds for a silent
// name server before it tries the next, for each search domain.
const resolveTimeout = 30 * time.Second

// resolveServers returns the server addresses for the configured nodes. A name that cannot be
// resolved keeps its previous result. resolveServers fails if an SRV record has no result yet, or
// if there are too many servers.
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
		return nil, fmt.Errorf("nodes: the names resolve to %d servers, but the maximum is %d", len(all), topology.MaxNodes)
	}
	n.changed = nil
	for node, m := range known {
		// A name that now resolves to several nodes is not marked as changed. Marking it would
		// trigger a health check that connects by name, and so could reach any of those nodes.
		if len(m.servers) == 1 && !slices.Equal(m.addresses, n.cache[node].addresses) {
			n.changed = append(n.changed, node)
		}
		if m.err != nil && n.cache[node].err == nil && ctx.Err() == nil {
			n.log.Warn("could not update node from DNS; keeping the previous servers", "node", node, "why", m.err)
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

// resolveNode resolves one configured node to server addresses. The last argument is the result of
// the previous lookup, or nil if there was none.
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
	// keep the name as the node's address; each connection attempt resolves it and reports any DNS
	// error
	case wasSingle && len(addresses) <= 1:
		return resolution{servers: []string{node}, addresses: addresses}
	case err != nil:
		return resolution{servers: previous, err: err}
	case c.Failover.Mode == failover.Promote:
		return resolution{servers: []string{node}, addresses: addresses, err: fmt.Errorf("the name has %d addresses, but with failover.mode promote each server needs a name of its own: "+
			"list the servers individually or use an SRV record", len(addresses))}
	// The name used to be one server and now has several addresses. Keep the name itself as a node
	// until the next refresh, so that the new nodes get a health check before sessions need them.
	case wasSingle && previous != nil:
		addresses = append(addresses, node)
	}
	return resolution{servers: addresses}
}

// lookUpAddresses resolves a host name and returns one node address per IP address. A dual-stack
// server usually has one IPv4 and one IPv6 address, so only one family is used: the family that
// this host prefers, unless only the other family has several addresses.
func lookUpAddresses(ctx context.Context, node string) (all []string, err error) {
	host, _, _ := net.SplitHostPort(node)
	found, err := servers.Resolve(ctx, host)
	if err != nil {
		return nil, err
	}
	var preferred, others []netip.Addr // the resolver sorts the preferred family first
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
	slices.SortFunc(preferred, netip.Addr.Compare) // DNS returns addresses in any order
	for _, a := range slices.Compact(preferred) {
		all = append(all, servers.ResolvedAddress(node, a.String()))
	}
	return all, nil
}

// lookUpSRV returns the sorted addresses of the servers in an SRV record.
func lookUpSRV(ctx context.Context, record string) ([]string, error) {
	_, found, err := net.DefaultResolver.LookupSRV(ctx, "", "", record)
	if err != nil {
		return nil, err
	}
	var all []string
	for _, s := range found {
		if host := strings.TrimSuffix(s.Target, "."); host != "" { // the target "." means that the service is not offered
			all = append(all, net.JoinHostPort(host, strconv.Itoa(int(s.Port))))
		}
	}
	if len(all) == 0 {
		return nil, errors.New("the SRV record has no targets")
	}
	slices.Sort(all) // DNS returns targets in any order
	return all, nil
}

// restartDNSRefresh stops the previous refresh goroutine. If the current nodes contain DNS names,
// it starts a goroutine that resolves them at the interval dns.refresh until the proxy closes.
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
				p.log.Warn("DNS refresh failed; keeping the previous servers", "error", err)
			}
			logged = err != nil
		}
	})
}

// refreshNodes resolves the nodes of the given configuration, and passes the servers to the watcher
// and the failover runner. It does not pass them on if a reload has replaced that configuration in
// the meantime.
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
