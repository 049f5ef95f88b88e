package election

import (
	"cmp"
	"encoding/json"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"
)

// linkProbe is the body of a link probe; see link.go. It also describes its sender, so that the
// proxies find each other when memberlist cannot: memberlist needs TCP to join, and UDP to spread
// changes.
type linkProbe struct {
	ID       string              `json:"id"`
	Address  netip.AddrPort      `json:"address"`
	Meta     meta                `json:"meta"`
	Via      protocol            `json:"via"`
	Receives [protocolCount]bool `json:"receives"` // over which protocols the sender receives the recipient's probes
}

// encodeProbe returns a probe to send over the given protocol. The caller must hold mu.
func (g *gossip) encodeProbe(via protocol, receives [protocolCount]bool) []byte {
	address, _ := netip.ParseAddrPort(g.mu.address) // memberlist formatted it
	return append([]byte{frameProbe}, mustMarshalJSON(linkProbe{g.id, address, g.mu.meta, via, receives})...)
}

// probeLoop sends link probes, and notices when a member's probes stop.
func (g *gossip) probeLoop() {
	every := time.NewTicker(g.times.interval[udp])
	defer every.Stop()
	for {
		select {
		case <-every.C:
			g.sendProbes(time.Now())
		case <-g.stop:
			return
		}
	}
}

func (g *gossip) sendProbes(now time.Time) {
	type datagram struct {
		to   memberlist.Node
		body []byte
	}
	var datagrams []datagram
	changed := false
	g.mu.Lock()
	for _, m := range g.mu.members {
		changed = g.refreshMember(m, now) || changed
		receives := m.link.receives(g.times, now)
		// The tolerance keeps the ticker's jitter from delaying a probe by a whole tick.
		due := m.health != Left && now.Sub(m.lastTCPProbe) > g.times.interval[tcp]-g.times.interval[udp]/2
		if due {
			m.lastTCPProbe = now
			g.queueTCPMessage(m, g.encodeProbe(tcp, receives))
		}
		if due || m.health == Alive { // a failed member is probed less often
			datagrams = append(datagrams, datagram{m.node, g.encodeProbe(udp, receives)})
		}
	}
	g.mu.Unlock()
	for _, d := range datagrams {
		_ = g.list.SendBestEffort(&d.to, d.body)
	}
	if changed {
		g.changed()
	}
}

// handleProbe handles an untrusted link probe.
func (g *gossip) handleProbe(body []byte, now time.Time) {
	var p linkProbe
	if json.Unmarshal(body, &p) != nil || p.ID == g.id || p.Via >= protocolCount || !p.Address.IsValid() || !p.Meta.isValid() || p.Meta.Leaving {
		return
	}
	g.mu.Lock()
	changed := g.applyProbe(p, now)
	g.mu.Unlock()
	if changed {
		g.changed()
	}
}

// applyProbe updates the sender's entry in the member list, and reports whether anything that State
// shows has changed. The caller must hold mu.
func (g *gossip) applyProbe(p linkProbe, now time.Time) (changed bool) {
	m := g.getOrCreateMember(p.ID)
	if m == nil {
		return false
	}
	node := memberlist.Node{Name: p.ID, Addr: net.IP(p.Address.Addr().AsSlice()), Port: p.Address.Port()}
	moved := node.Address() != m.node.Address()
	restarted := p.Meta.Incarnation != m.meta.Incarnation
	switch {
	case moved && m.health == Alive: // two proxies have the same ID, which memberlist reports
		return false
	case m.meta.Leaving && !restarted: // the probe was delayed
		return false
	case moved:
		m.node = node
	}
	if m.gossipHealth != Alive {
		m.gossipHealth = Failed
	}
	if restarted || !m.link.inContact(g.times, now) {
		m.link, m.lastTCPProbe = link{}, time.Time{} // probe both protocols at the next tick
	}
	changed = moved || m.meta != p.Meta
	m.meta = p.Meta
	m.link.recordProbe(g.times, now, p.Via, p.Receives)
	return g.refreshMember(m, now) || changed
}

// refreshMember computes a member's health and link faults, logs changes of the faults, and reports
// whether either has changed. The caller must hold mu.
func (g *gossip) refreshMember(m *member, now time.Time) (changed bool) {
	health := m.gossipHealth
	if health == Failed && m.link.inContact(g.times, now) {
		health = Alive
	}
	if health != m.health {
		m.health, m.since, changed = health, now, true
	}
	for p := range protocolCount {
		var f LinkFault
		inbound, outbound := m.link.blockedDirections(g.times, now, p)
		if inbound {
			f.Inbound = g.mu.address
		}
		if outbound {
			f.Outbound = m.node.Address()
		}
		if inbound || outbound {
			f.Peer, f.Protocol = m.node.Name, p.String()
		}
		switch was := m.faults[p]; {
		case f == was:
			continue
		case inbound && was.Inbound == "", outbound && was.Outbound == "":
			g.log.Warn("traffic between proxies is blocked", "peer", f.Peer, "protocol", f.Protocol, "why", f.String())
		case f.Peer == "" && m.link.delivers(g.times, now, p):
			g.log.Info("traffic between proxies is no longer blocked", "peer", m.node.Name, "protocol", p.String())
		}
		m.faults[p], changed = f, true
	}
	return changed
}

// listLinkFaults returns the current link faults, sorted by peer and protocol.
func (g *gossip) listLinkFaults() (all []LinkFault) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, m := range g.mu.members {
		for _, f := range m.faults {
			if f.Peer != "" {
				all = append(all, f)
			}
		}
	}
	slices.SortFunc(all, func(a, b LinkFault) int {
		return cmp.Or(cmp.Compare(a.Peer, b.Peer), cmp.Compare(a.Protocol, b.Protocol))
	})
	return all
}
