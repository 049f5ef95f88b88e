package pool

import (
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/topology"
)

// matchesDatabase reports whether the group belongs to database. An empty name matches every group.
func (g *Group) matchesDatabase(database string) bool {
	return database == "" || g.key.Database == database
}

// Drain closes the idle connections to a database on all nodes, and keeps closing released
// connections until Pool.Refill is called. An empty name means all databases. It returns the number
// of connections that are still open or closing. Sessions can still acquire connections.
func (p *Pool) Drain(database string) (left int) {
	for _, g := range p.Groups() {
		if g.matchesDatabase(database) {
			g.disallowIdleConnsFor(forever)
			left += g.stat().Open
		}
	}
	return left
}

// forever is a duration that never expires in practice.
const forever = 10 * 365 * 24 * time.Hour

// Refill ends the effect of Drain, so that released connections are kept idle again.
func (p *Pool) Refill(database string) {
	for _, g := range p.Groups() {
		if g.matchesDatabase(database) {
			g.mu.Lock()
			g.mu.noIdleUntil = time.Time{}
			g.mu.Unlock()
		}
	}
}

// Renew replaces all current connections to a database. Idle connections are closed immediately,
// and the others when they are released. An empty name means all databases.
func (p *Pool) Renew(database string) {
	now := topology.Now()
	for _, g := range p.Groups() {
		if g.matchesDatabase(database) {
			g.renewedAt.Store(int64(now))
			g.closeIdleConns()
		}
	}
}

// Outdated reports whether c was opened before Pool.Renew was last called to replace the
// connections to its database.
func (g *Group) Outdated(c *backend.Conn) bool { return int64(c.Dialed) < g.renewedAt.Load() }

// closeIdleConns closes all idle connections of the group.
func (g *Group) closeIdleConns() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for i := len(g.mu.idle) - 1; i >= 0; i-- {
		g.closeConnOnItsLoop(g.removeIdleConnLocked(i))
	}
}
