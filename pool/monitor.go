package pool

import (
	"context"

	"github.com/lsnproxy/lsnproxy/backend"
)

// Monitor reports which server each node currently refers to. Its methods must not block.
type Monitor interface {
	// Verifier returns the function that checks the server's identity for one new connection to a
	// node (see backend.Login.Verify).
	Verifier(node int) func(backend.Identity) error
	// Watches reports whether the node currently refers to this server.
	Watches(node int, server backend.Identity) bool
}

// reachabilityMonitor is a Monitor that also knows when a node is unreachable.
type reachabilityMonitor interface {
	// WhileReachable returns a context that is cancelled when the node is unreachable.
	WhileReachable(ctx context.Context, node int) (context.Context, context.CancelFunc)
}

// SetMonitor makes the pool use a connection only if m confirms that it reaches the node's current
// server. It must be called before the pool opens a connection.
func (p *Pool) SetMonitor(m Monitor) {
	p.monitor = m
	p.roles, _ = m.(roleMonitor)
}

// dialAndVerifyServer calls backend.Dial and also returns the server's identity. It fails if the
// connection reaches a different server than the one that the Monitor sees at the node's address.
func (p *Pool) dialAndVerifyServer(ctx context.Context, node int, address string, login backend.Login) (c *backend.Conn, server backend.Identity, err error) {
	if p.monitor != nil {
		verify := p.monitor.Verifier(node)
		login.Verify = func(reached backend.Identity) error {
			server = reached
			return verify(reached)
		}
	}
	if m, ok := p.monitor.(reachabilityMonitor); ok {
		var cancel context.CancelFunc
		ctx, cancel = m.WhileReachable(ctx, node)
		defer cancel()
	}
	c, err = backend.Dial(ctx, node, address, login)
	if err == nil {
		p.registerBackend(c, server)
	}
	return c, server, err
}

// isConnToCurrentServer reports whether c's node still refers to the server that c is connected to, in the
// same role, and whether c is still in the group's database.
func (g *Group) isConnToCurrentServer(c *backend.Conn) bool {
	m := g.pool.monitor
	return m == nil || m.Watches(c.Node, c.Idle.(*idleWatcher).server) && g.HasCurrentRole(c) && g.InCurrentDatabase(c)
}
