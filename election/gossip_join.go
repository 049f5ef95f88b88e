package election

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

const joinInterval = 2 * time.Second

// joinLoop retries the join addresses while members are missing, and advertises changes of this
// proxy's metadata.
func (g *gossip) joinLoop() {
	every := time.NewTicker(joinInterval)
	defer every.Stop()
	var list joinList
	for warned := false; ; {
		if len(g.join) > 0 && g.hasMissingMembers(max(list.others, 1)) {
			list = resolveJoinList(g.join, g.resolveJoinAddress, g.isOwnAddress)
			// If the list names this proxy, it may simply be the first one to start.
			err := g.joinAddresses(list)
			failed := err != nil && !list.hasSelf
			if failed && !warned {
				g.log.Warn("no other proxy found; retrying", "join", g.join, "error", err)
			}
			warned = failed
		}
		select {
		case <-g.mu.again:
			if err := g.list.UpdateNode(time.Second); err != nil {
				g.log.Debug("gossip metadata update was not confirmed", "error", err)
			}
		case <-every.C:
		case <-g.stop:
			return
		}
	}
}

// hasMissingMembers reports whether memberlist has lost a known member, or fewer members are known
// than expected.
func (g *gossip) hasMissingMembers(expected int) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	missing := len(g.mu.members) < expected
	for _, m := range g.mu.members {
		missing = missing || m.gossipHealth != Alive
	}
	return missing
}

// joinList is Options.Join after name resolution.
type joinList struct {
	addresses []netip.AddrPort // without duplicates and without this proxy's own
	others    int              // how many other proxies the entries stand for, at least
	hasSelf   bool
	err       error // why entries could not be resolved
}

func resolveJoinList(entries []string, resolve func(string) ([]netip.AddrPort, error), isOwn func(netip.AddrPort) bool) (l joinList) {
	for _, entry := range entries {
		addresses, err := resolve(entry)
		l.err = errors.Join(l.err, err)
		// An entry with several addresses may still be one host, with IPv4 and IPv6.
		counted := false
		for _, a := range addresses {
			switch {
			case isOwn(a):
				l.hasSelf, counted = true, true
			case slices.Contains(l.addresses, a):
				counted = true
			default:
				l.addresses = append(l.addresses, a)
			}
		}
		if !counted {
			l.others++
		}
	}
	return l
}

// resolveJoinAddress resolves host:port. Without a port, this proxy's own port applies.
func (g *gossip) resolveJoinAddress(entry string) (all []netip.AddrPort, err error) {
	host, port := entry, uint64(g.bind.Port())
	if h, p, err := net.SplitHostPort(entry); err == nil {
		host = h
		if port, err = strconv.ParseUint(p, 10, 16); err != nil {
			return nil, err
		}
	}
	ips, err := net.DefaultResolver.LookupNetIP(context.Background(), "ip", host)
	for _, ip := range ips {
		all = append(all, netip.AddrPortFrom(ip.Unmap(), uint16(port)))
	}
	return all, err
}

// isOwnAddress reports whether a is this proxy's advertised address, or one on which it listens.
func (g *gossip) isOwnAddress(a netip.AddrPort) bool {
	if a == g.bind || a.String() == g.address() {
		return true
	}
	if a.Port() != g.bind.Port() || !g.bind.Addr().IsUnspecified() {
		return false
	}
	local, _ := net.InterfaceAddrs() // after an error, the proxy merely joins itself
	return a.Addr().IsLoopback() || slices.ContainsFunc(local, func(l net.Addr) bool {
		n, ok := l.(*net.IPNet)
		return ok && n.IP.Equal(a.Addr().AsSlice())
	})
}

// joinAddresses contacts the addresses that belong to no live member, all at once, so that an
// unreachable one does not delay the others. It returns an error if no other proxy is known
// afterwards.
func (g *gossip) joinAddresses(list joinList) error {
	joined := map[string]bool{}
	g.mu.Lock()
	probe := g.encodeProbe(udp, [protocolCount]bool{})
	known := map[string]bool{}
	for _, m := range g.mu.members {
		address := m.node.Address()
		known[address] = known[address] || m.health != Left
		joined[address] = joined[address] || m.gossipHealth == Alive
	}
	g.mu.Unlock()
	errs := make([]error, len(list.addresses))
	var attempts sync.WaitGroup
	for i, a := range list.addresses {
		address := a.String()
		if !known[address] { // joining needs TCP, so also announce this proxy over UDP
			_ = g.list.SendToAddress(memberlist.Address{Addr: address}, probe)
		}
		if !joined[address] {
			attempts.Go(func() { _, errs[i] = g.list.Join([]string{address}) })
		}
	}
	attempts.Wait()
	members, _ := g.snapshotMembers()
	for _, m := range members {
		if m.Health == Alive {
			return nil
		}
	}
	return errors.Join(append(errs, list.err)...)
}
