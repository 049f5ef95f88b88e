package servers

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	// lookupPatience is how long a new connection waits for DNS if the host's addresses are known
	// from an earlier lookup.
	lookupPatience = 250 * time.Millisecond
	// lookupTimeout limits one lookup. By default the resolver waits 5 seconds for each name server
	// that does not respond, and does so again for each search domain.
	lookupTimeout = time.Minute
	// maxCachedHosts limits the number of host names whose addresses are remembered.
	maxCachedHosts = 1024
)

// hosts is the DNS cache that all server connections of the process share.
var hosts = hostCache{
	patience: lookupPatience,
	query: func(ctx context.Context, host string) ([]netip.Addr, error) {
		return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	},
}

// Resolve returns the addresses that DNS now gives for host, and remembers them for later
// connections. The caller must not modify the result.
func Resolve(ctx context.Context, host string) ([]netip.Addr, error) {
	l, _, _ := hosts.startLookup(host)
	return l.await(ctx)
}

// LookupHost returns the addresses to connect to for host. If DNS is slow or fails, they are the
// last known addresses. It can be used as a pgconn.LookupFunc.
func LookupHost(ctx context.Context, host string) ([]string, error) {
	if _, err := netip.ParseAddr(host); err == nil || host == "" {
		return []string{host}, nil
	}
	found, err := hosts.lookUpAddresses(ctx, host)
	all := make([]string, len(found))
	for i, a := range found {
		all[i] = a.Unmap().String()
	}
	return all, err
}

// hostCache keeps slow name servers from delaying connections. Every connection still causes a
// lookup, so a changed address takes effect as soon as DNS reports it. An outdated address cannot
// cause a stale read, because each connection verifies which server it has reached. hostCache is
// safe for concurrent use.
type hostCache struct {
	query    func(ctx context.Context, host string) ([]netip.Addr, error)
	patience time.Duration

	mu      sync.Mutex
	entries map[string]*hostEntry
}

// hostEntry is the state of one host name. hostCache.mu guards it.
type hostEntry struct {
	known []netip.Addr // the latest successful result, in dialing order; nil once DNS says that the name does not exist
	// the latest lookup took longer than connections are willing to wait for DNS
	wasSlow bool
	running *dnsLookup
}

// dnsLookup is one DNS lookup, which any number of callers may wait for.
type dnsLookup struct {
	host    string
	started time.Time
	done    chan struct{} // closed when the lookup has finished and its result is set
	found   []netip.Addr
	ordered []netip.Addr // the same addresses, in the order in which they are dialed
	err     error
}

// lookUpAddresses returns the current addresses of host, or the last known ones if DNS is slow or fails.
func (c *hostCache) lookUpAddresses(ctx context.Context, host string) ([]netip.Addr, error) {
	l, known, wasSlow := c.startLookup(host)
	switch {
	case known == nil:
		return l.awaitInDialOrder(ctx)
	case wasSlow:
		return known, nil
	}
	ctx, cancel := context.WithDeadline(ctx, l.started.Add(c.patience))
	defer cancel()
	found, err := l.awaitInDialOrder(ctx)
	if err != nil && !isNotFound(err) {
		return known, nil
	}
	return found, err
}

// startLookup starts a DNS lookup of the host unless one is running, and returns the running
// lookup. It also returns the host's last known addresses, and whether the previous lookup was
// slow.
func (c *hostCache) startLookup(host string) (l *dnsLookup, known []netip.Addr, wasSlow bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.getOrCreateEntryLocked(host)
	if e.running == nil {
		e.running = &dnsLookup{host: host, started: time.Now(), done: make(chan struct{})}
		// The lookup outlives its callers, whose timeouts may be shorter than the resolver's wait
		// for the first name server. It ends within lookupTimeout.
		go c.runLookup(e, e.running)
	}
	return e.running, e.known, e.wasSlow
}

// getOrCreateEntryLocked returns the entry of host. If it has to add one to a full cache, it evicts an arbitrary
// other entry. The caller must hold mu.
func (c *hostCache) getOrCreateEntryLocked(host string) *hostEntry {
	if e := c.entries[host]; e != nil {
		return e
	}
	if c.entries == nil {
		c.entries = make(map[string]*hostEntry)
	}
	for other := range c.entries {
		if len(c.entries) < maxCachedHosts {
			break
		}
		delete(c.entries, other)
	}
	c.entries[host] = new(hostEntry)
	return c.entries[host]
}

func (c *hostCache) runLookup(e *hostEntry, l *dnsLookup) {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	l.found, l.err = c.query(ctx, l.host)
	c.mu.Lock()
	defer c.mu.Unlock()
	if l.err == nil || isNotFound(l.err) {
		l.ordered = keepOrder(e.known, l.found)
		e.known = l.ordered
	}
	e.running, e.wasSlow = nil, time.Since(l.started) > c.patience
	close(l.done)
}

// await returns the result of the lookup, or an error if ctx ends first.
func (l *dnsLookup) await(ctx context.Context) ([]netip.Addr, error) {
	select {
	case <-l.done:
		return l.found, l.err
	case <-ctx.Done():
		err := ctx.Err()
		return nil, &net.DNSError{Name: l.host, Err: "no response from DNS", UnwrapErr: err, IsTimeout: errors.Is(err, context.DeadlineExceeded)}
	}
}

// awaitInDialOrder is like await, but returns the addresses in the order in which to dial them.
func (l *dnsLookup) awaitInDialOrder(ctx context.Context) ([]netip.Addr, error) {
	if _, err := l.await(ctx); err != nil {
		return nil, err
	}
	return l.ordered, nil
}

// keepOrder returns the addresses found, with the known ones first and in their previous order. Name
// servers return addresses in any order. If a name gains the address of another server, new
// connections must still reach the one that is monitored, or the name would seem to have moved.
func keepOrder(known, found []netip.Addr) (ordered []netip.Addr) {
	for _, a := range slices.Concat(known, found) {
		if slices.Contains(found, a) && !slices.Contains(ordered, a) {
			ordered = append(ordered, a)
		}
	}
	return ordered
}

// isNotFound reports whether err is a name server's response that the name does not exist.
func isNotFound(err error) bool {
	dns, ok := errors.AsType[*net.DNSError](err)
	return ok && dns.IsNotFound
}
