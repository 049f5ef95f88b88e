package pool

import (
	"fmt"
	"maps"
	"sync/atomic"
	"weak"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A connection stays in its database when that is renamed. The leader refuses to rename or drop a
// database that has connections, but a follower replays the rename regardless, and until then it
// resolves the name as before. So the leader decides which database a name means, and a follower's
// connection is used only while it is in that database.

// databaseIdentity is what the leader has reported about a database name. It is immutable.
type databaseIdentity struct {
	oid       uint32
	gone      bool             // the name no longer means oid, and no other database is known to have it
	changedAt topology.Instant // when oid or gone last changed; 0 if they never have
	seenAt    topology.Instant
}

// includes reports whether c is in the database that the name means.
func (d *databaseIdentity) includes(c *backend.Conn) bool {
	switch {
	case d == nil:
		return true
	case c.DatabaseOID == 0:
		return c.Dialed >= d.changedAt
	}
	return (c.DatabaseOID == d.oid) != d.gone
}

// databaseName is shared by the groups whose databases have one name on the servers.
type databaseName struct {
	atomic.Pointer[databaseIdentity]
}

// update records what the leader reported at an instant, unless a later report is known. An OID of 0
// means that no database has the name.
func (n *databaseName) update(oid uint32, at topology.Instant) {
	for {
		old := n.Load()
		if old == nil && oid == 0 || old != nil && old.seenAt > at {
			return
		}
		d := &databaseIdentity{oid: oid, gone: oid == 0, seenAt: at}
		if old != nil {
			if d.changedAt = old.changedAt; d.gone {
				d.oid = old.oid
			}
			if d.oid != old.oid || d.gone != old.gone {
				d.changedAt = at
			}
		}
		if n.CompareAndSwap(old, d) {
			return
		}
	}
}

// SetDatabases tells the pool the OIDs of the leader's databases, by name, as of an instant. The
// map must not be modified afterwards.
func (p *Pool) SetDatabases(oids map[string]uint32, at topology.Instant) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.mu.databaseNames, func(name string, pointer weak.Pointer[databaseName]) bool {
		n := pointer.Value()
		if n != nil {
			n.update(oids[name], at)
		}
		return n == nil
	})
	p.mu.databaseOIDs, p.mu.databaseOIDsAt = oids, at
}

// databaseNameLocked returns the shared state of a database name, and creates it if necessary.
func (p *Pool) databaseNameLocked(name string) *databaseName {
	if n := p.mu.databaseNames[name].Value(); n != nil {
		return n
	}
	n := new(databaseName)
	n.update(p.mu.databaseOIDs[name], p.mu.databaseOIDsAt)
	p.mu.databaseNames[name] = weak.Make(n)
	return n
}

// InCurrentDatabase reports whether c is still in the database that the group's name means.
func (g *Group) InCurrentDatabase(c *backend.Conn) bool {
	return c.Role != topology.RoleFollower || g.database.Load().includes(c)
}

// roleMonitor is a Monitor that also knows the nodes' roles.
type roleMonitor interface {
	Role(node int) topology.Role
}

// HasCurrentRole reports whether c's server has the same role as when c was opened, as far as is known.
func (g *Group) HasCurrentRole(c *backend.Conn) bool {
	m := g.pool.roles
	if m == nil || c.Role == topology.RoleUnknown {
		return true
	}
	role := m.Role(c.Node)
	return role == c.Role || role == topology.RoleUnknown
}

// checkNewConn returns an error if a new connection must not be used. A connection to the leader
// shows which database the name means now, before any session can write there.
func (g *Group) checkNewConn(c *backend.Conn) error {
	switch {
	case !g.HasCurrentRole(c):
		return fmt.Errorf("%w: the server's role has changed", backend.ErrWrongServer)
	case !g.InCurrentDatabase(c):
		return fmt.Errorf("%w: the follower has not yet replayed that database %q was renamed or dropped", backend.ErrWrongServer, g.key.serverDBName())
	case c.Role == topology.RoleLeader && c.DatabaseOID != 0:
		g.database.update(c.DatabaseOID, c.Opened)
	}
	return nil
}
