package election

import (
	"encoding/json"
	"math/rand/v2"
	"testing"
	"time"
)

// World and Proxy export the simulation to the external tests, which run the failover plan on it.
type (
	World = world
	Proxy = proxy
)

// RaceEnabled reports whether the race detector is on, which slows the simulation about tenfold.
const RaceEnabled = raceEnabled

// NewWorld returns a simulation that calls plan at every heartbeat of every proxy.
func NewWorld(t testing.TB, seed uint64, plan func(*World, *Proxy)) *World {
	w := newWorld(t, seed)
	w.plan = func(*world, *proxy) {}
	w.onTick = plan
	return w
}

func (w *world) Run(steps int)                    { w.run(steps) }
func (w *world) Heal()                            { w.heal() }
func (w *world) Calm() bool                       { return w.healed }
func (w *world) Broken() []string                 { return w.violations }
func (w *world) Fail(format string, args ...any)  { w.fail(format, args...) }
func (w *world) Steps() int                       { return w.steps }
func (w *world) Now() time.Duration               { return w.now }
func (w *world) After(d time.Duration, do func()) { w.after(d, do) }
func (w *world) Clock(p *proxy) time.Duration     { return w.clock(p) }
func (w *world) Proxies() []*proxy                { return w.proxies }
func (w *world) Random() *rand.Rand               { return w.Rand }

// Writers returns all processes that may write: the proxies and their guests.
func (w *world) Writers() []*proxy { return w.writers() }

// Live returns the epoch and the leader of the proxy's write lease, or zero values if it has no
// valid lease.
func (w *world) Live(p *proxy) (epoch uint64, leader string) { return w.validLease(p) }

// Latest returns the newest decree that any proxy has applied.
func (w *world) Latest() (d Decree) {
	for epoch, o := range w.decrees {
		if epoch >= d.Epoch {
			d = o
		}
	}
	return d
}

func (p *proxy) ID() string   { return p.id }
func (p *proxy) Process() int { return p.generation }
func (p *proxy) Up() bool     { return p.core != nil && !p.frozen }

// Guest returns the old process of a take-over, or nil if there is none or it is frozen.
func (p *proxy) Guest() *proxy {
	if p.guest == nil || p.guest.frozen {
		return nil
	}
	return p.guest
}

func (p *proxy) Coordinates() bool      { return p.core.isCoordinator() }
func (p *proxy) Decree() Decree         { return p.core.client.decree }
func (p *proxy) Voters() int            { return len(p.core.state.Voters) }
func (p *proxy) Fenced(e uint64) bool   { return p.core.haveWritesStoppedBefore(e) }
func (p *proxy) Busy() bool             { return len(p.core.waiting) > 0 }
func (p *proxy) Decide(from, to Decree) { p.core.submitCommand(command{Decide: &decision{from, to}}) }

func (p *proxy) Report(body json.RawMessage) { p.core.setStatusReport(body) }

// Reports returns the other voters' reports and their ages.
func (p *proxy) Reports() (bodies []json.RawMessage, ages []time.Duration) {
	c := p.core
	for _, o := range sortedPeers(c.members) {
		h := c.coordinator.holders[holderID{o.id, o.incarnation}]
		if _, votes := c.state.Voters[o.number]; h != nil && votes && len(h.report) > 0 {
			bodies, ages = append(bodies, h.report), append(ages, c.now-h.reportedAt)
		}
	}
	return bodies, ages
}
