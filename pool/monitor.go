package pool

import (
	"context"

	"github.com/lsnproxy/lsnproxy/backend"
)

// Monitor knows which server each node stands for at the moment. Its methods must not block.
type Monitor interface {
	// Verifier returns backend.Login.Verify for one new connection to a node.
	Verifier(node int) func(backend.Identity) error
	// Watches reports whether a node stands for this server.
	Watches(node int, server backend.Identity) bool
}

// SetMonitor makes the pool open and lend only connections to the servers that m watches. It must be called
// before the pool opens a connection.
func (p *Pool) SetMonitor(m Monitor) { p.monitor = m }

// dialVerified is backend.Dial, and fails if the connection reaches another server than the watched one.
func (p *Pool) dialVerified(ctx context.Context, node int, address string, login backend.Login) (c *backend.Conn, server backend.Identity, err error) {
	if p.monitor != nil {
		verify := p.monitor.Verifier(node)
		login.Verify = func(reached backend.Identity) error {
			server = reached
			return verify(reached)
		}
	}
	c, err = backend.Dial(ctx, node, address, login)
	return c, server, err
}

// reachesWatchedServer reports whether c's node still stands for the server that c is connected to.
func (g *Group) reachesWatchedServer(c *backend.Conn) bool {
	m := g.pool.monitor
	return m == nil || m.Watches(c.Node, c.Idle.(*idleWatcher).server)
}
