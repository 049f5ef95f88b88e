package pool

import (
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/topology"
)

// matchesDatabase reports whether the group is one of a database; "" is all of them.
func (g *Group) matchesDatabase(database string) bool {
	return database == "" || g.key.Database == database
}

// Drain closes the idle connections to a database on all nodes, and those that come back,
// until Refill; "" is all databases. It returns how many are left, closing ones included.
// Who asks for one gets it nevertheless.
func (p *Pool) Drain(database string) (left int) {
	for _, g := range p.Groups() {
		if g.matchesDatabase(database) {
			g.disableIdleFor(forever)
			left += g.stat().Open
		}
	}
	return left
}

// forever is longer than anybody waits.
const forever = 10 * 365 * 24 * time.Hour

// Refill ends Drain.
func (p *Pool) Refill(database string) {
	for _, g := range p.Groups() {
		if g.matchesDatabase(database) {
			g.mu.Lock()
			g.mu.noIdleUntil = time.Time{}
			g.mu.Unlock()
		}
	}
}

// Renew closes the connections to a database that are open now: idle ones at once, others
// when they come back. New ones take their place. "" is all databases.
func (p *Pool) Renew(database string) {
	now := topology.Now()
	for _, g := range p.Groups() {
		if g.matchesDatabase(database) {
			g.renewedAt.Store(int64(now))
			g.closeIdleConns()
		}
	}
}

// Outdated reports whether a connection is one that Renew was about.
func (g *Group) Outdated(c *backend.Conn) bool { return int64(c.Dialed) < g.renewedAt.Load() }

// closeIdleConns closes the idle connections.
func (g *Group) closeIdleConns() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for i := len(g.mu.idle) - 1; i >= 0; i-- {
		g.closeOnLoop(g.removeIdleLocked(i))
	}
}
