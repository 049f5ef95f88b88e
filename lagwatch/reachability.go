package lagwatch

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A health check that times out does not show whether the server is gone or only slow, and work on
// a slow server must continue. So after each such timeout the watcher pings the server, which takes
// one round trip and no login. The node is unreachable (topology.Node.Unreachable) while a ping is
// overdue, or while its host refuses connections.

const (
	// pingGracePeriod is how long a ping may take before the node counts as unreachable.
	pingGracePeriod = 500 * time.Millisecond
	// pingTimeout is how long a late response to a ping is still awaited.
	pingTimeout = time.Minute
)

// errUnreachable is the cause of a context that Watcher.WhileReachable has cancelled.
var errUnreachable = errors.New("server is not responding")

// WhileReachable returns a context that is cancelled when the node is unreachable, so that a
// connection attempt or a query need not wait for its own timeout. The caller must call the
// returned function.
func (w *Watcher) WhileReachable(ctx context.Context, node int) (context.Context, context.CancelFunc) {
	return w.contextUntil(ctx, errUnreachable, func(v *topology.View) bool { return v.Nodes[node].Unreachable != 0 })
}

// contextUntil returns a context that is cancelled with the given cause when a View satisfies done.
func (w *Watcher) contextUntil(ctx context.Context, cause error, done func(*topology.View) bool) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	wait := w.Await(Need{Node: -1}, done, func() { cancel(cause) })
	return ctx, func() {
		wait.Cancel()
		cancel(nil)
	}
}

// requestPing makes the node's ping goroutine send a ping. It does not block.
func (n *nodeMonitor) requestPing() {
	select {
	case n.pingNow <- struct{}{}:
	default: // a ping is already requested
	}
}

// runPingLoop pings the node on request, until ctx ends.
func (n *nodeMonitor) runPingLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.pingNow:
			n.pingSilentNode(ctx)
		}
	}
}

// pingSilentNode pings the node and publishes whether it is reachable. It gives up when a health
// check gets a response.
func (n *nodeMonitor) pingSilentNode(ctx context.Context) {
	ctx, stop := n.w.contextUntil(ctx, nil, func(v *topology.View) bool { return v.Nodes[n.id].Silent == 0 })
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	timeout := n.w.currentOptions().Timeout
	result := make(chan error, 1)
	go func() { result <- servers.Ping(ctx, n.address, timeout) }() // the result is received below
	select {
	case err := <-result:
		n.publishReachability(err == nil)
	case <-time.After(min(pingGracePeriod, timeout)):
		n.publishReachability(false)
		n.publishReachability(<-result == nil)
	}
}

// publishReachability publishes the result of a ping, unless a health check has got a response since.
func (n *nodeMonitor) publishReachability(reachable bool) {
	n.publishViewChange(func(_ *viewBuilder, v *topology.View) {
		switch node := &v.Nodes[n.id]; {
		case node.Silent == 0:
		case reachable:
			node.Unreachable = 0
		default:
			node.Unreachable = cmp.Or(node.Unreachable, topology.Now())
		}
	})
}
