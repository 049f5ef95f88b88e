package election

import (
	"slices"
	"time"
)

// takeOver simulates a take-over, in which the old process becomes a guest until it exits.
// Sometimes the new process fails to start, and the old one resumes its member identity.
func (w *world) takeOver(p *proxy) {
	if p.core == nil || p.frozen || p.guest != nil {
		return
	}
	w.stat.replaced++
	g := &proxy{index: p.index, id: p.id, host: p, generation: p.generation, epoch: p.epoch, core: p.core.newOldProcessStateMachine()}
	p.core, p.guest = nil, g
	w.tick(g, g.generation)
	gap := time.Duration(w.ExpFloat64() * float64(simHeartbeat))
	if w.IntN(8) == 0 {
		gap = time.Duration(w.ExpFloat64() * float64(simLease))
	}
	comes := w.IntN(4) > 0
	w.after(gap, func() {
		if !comes && w.abortTakeOver(p) {
			return
		}
		if w.start(p); p.core != nil {
			p.core.sharing.hasGuest, g.hostGeneration = true, p.generation
		}
	})
	w.after(time.Duration(w.ExpFloat64()*float64(2*simLease)), func() { w.exitGuest(g) })
}

// exitGuest makes a guest release its lease and exit, as it does when its last client has left.
func (w *world) exitGuest(g *proxy) {
	switch {
	case g.core == nil:
	case g.frozen:
		w.after(simLease, func() { w.exitGuest(g) })
	default:
		w.step(g, func() { g.core.releaseLease() })
		g.host.endGuest(g)
	}
}

// abortTakeOver makes the guest of a stopped proxy resume its member identity. It reports whether
// there was a guest that could.
func (w *world) abortTakeOver(p *proxy) bool {
	g := p.guest
	if p.core != nil || g == nil || g.frozen {
		return false
	}
	w.stat.returned++
	p.generation++
	p.frozen, p.epoch, p.term = false, g.epoch, 0
	p.core = g.core.newResumedStateMachine(w.settings(), cloneStored(p.disk))
	p.endGuest(g)
	w.startTimers(p)
	return true
}

// endGuest terminates the guest process g.
func (p *proxy) endGuest(g *proxy) {
	g.core = nil
	if p.guest == g {
		p.guest = nil
	}
}

// sendLocal sends a message between a guest and its host. The message is lost if either process
// ends.
func (w *world) sendLocal(from *proxy, m outgoingMessage) {
	p, back := from, m.toGuest
	if !back {
		p = from.host
	}
	if p.guest == nil || p.guest.isOrphaned() {
		return
	}
	g, born := p.guest, p.generation
	w.after(time.Duration(w.ExpFloat64()*float64(time.Millisecond)), func() {
		switch {
		case p.guest != g || p.generation != born:
		case back:
			w.step(g, func() { g.core.handleMessage(m.body) })
		default:
			w.step(p, func() { p.core.relayFromOldProcess(m) })
		}
	})
}

// isOrphaned reports whether p is a guest whose host process has died.
func (p *proxy) isOrphaned() bool { return p.host != nil && p.hostGeneration != p.host.generation }

// writers returns all processes that may hold a lease: the proxies and their guests.
func (w *world) writers() []*proxy {
	all := slices.Clone(w.proxies)
	for _, p := range w.proxies {
		if p.guest != nil {
			all = append(all, p.guest)
		}
	}
	return all
}
