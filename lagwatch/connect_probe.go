package lagwatch

import (
	"context"
	"errors"
	"maps"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/topology"
)

// The watcher periodically opens a test connection to each node, for three reasons:
//
//   - During a smart shutdown ("Shutting Down the Server" in the PostgreSQL manual) a server
//     refuses new connections but serves existing ones normally. Only a new connection detects the
//     shutdown, which cannot finish until the proxy closes its connections.
//   - It gives early warning of problems that would prevent the watcher from reconnecting, such as
//     exhausted connection slots, a changed password or a new firewall rule.
//   - It detects that the address leads to another server, even while the pools open no connections
//     (see identity.go).

// connectProbe tracks whether a node accepts new connections. The node's task and its probe
// goroutine share it.
type connectProbe struct {
	probeNow  chan struct{}              // requests an immediate probe; capacity 1
	connected atomic.Bool                // true while the node's health check connection is open
	rejection atomic.Pointer[loginError] // set when a probe finds that the server rejects all new connections
	// a test connection has logged in since the health check connection was opened
	loginSucceeded atomic.Bool
	unanswered     bool // the latest test connection failed without an error from the server; used only by the probe goroutine
}

// errSlotAvailable ends a monitor connection that occupies a WAL sender slot, once the server has
// ordinary connection slots again.
var errSlotAvailable = errors.New("server has free connection slots again")

// connectProbeInterval is the time between test connections to a node.
const connectProbeInterval = 5 * time.Second

// Doubt tells the watcher that the caller failed to connect to a node. The watcher then opens a
// test connection to the node immediately. Doubt does not block.
func (w *Watcher) Doubt(node int) {
	select {
	case (*w.nodes.Load())[node].probeNow <- struct{}{}:
	default: // a probe is already requested
	}
}

// runTestConnectionLoop opens a test connection to the node periodically and on request, until ctx ends.
// It probes only while the monitor connection is open.
func (n *nodeMonitor) runTestConnectionLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.probeNow:
		case <-time.After(topology.UntilTick(connectProbeInterval)):
		}
		if n.connected.Load() {
			n.testNewConnection(ctx)
			sleep(ctx, n.w.currentOptions().Interval) // rate-limits the test connections that failed dials can request
		}
	}
}

// testNewConnection opens and closes one test connection. If that fails, it publishes
// a warning or, if the server rejects all clients, makes the node's task disconnect.
func (n *nodeMonitor) testNewConnection(ctx context.Context) {
	verify := n.w.Verifier(n.id)
	l, err := dialAndQueryIdentity(ctx, n.address, n.w.currentOptions(), nil)
	if err == nil {
		l.close()
		n.loginSucceeded.Store(true)
		_ = verify(l.server) // on a mismatch, verify itself asks the node's monitor to investigate
	}
	err = wrapLoginError(err)
	r := asLoginError(err)
	wasUnanswered := n.unanswered
	n.unanswered = err != nil && r == nil
	why := ""
	switch {
	case n.unanswered && (!wasUnanswered || ctx.Err() != nil):
		return // the health checks will detect a server that has just failed
	case n.unanswered:
		why = "server answers on open connections, but new ones fail; check its firewall, load and postmaster: " + err.Error()
	case r != nil && r.isServerRejectingAllClients():
		n.rejection.Store(r) // makes the node's task close the monitor connection
		return
	case r != nil:
		why = r.Error()
	}
	n.publishViewChange(func(b *viewBuilder, v *topology.View) {
		if b.nodes[n.id].up {
			b.setWarning(v, n.id, why)
		}
	})
}

// loginError is the error with which a server refused a new connection.
type loginError struct{ *pgconn.PgError }

func (r *loginError) Error() string {
	if r.isServerRejectingAllClients() {
		return r.PgError.Error()
	}
	text := "server refuses new connections for the monitoring role: " + r.PgError.Error()
	if r.Code == sqlstate.InvalidPassword || r.Code == sqlstate.InvalidAuthorization {
		text += "; " + servers.LoginAdvice
	}
	return text
}

// isServerRejectingAllClients reports whether the server rejects all new connections, because it is starting,
// recovering or shutting down.
func (r *loginError) isServerRejectingAllClients() bool { return r.Code == sqlstate.CannotConnectNow }

// asLoginError returns the loginError in err's chain, or nil if there is none.
func asLoginError(err error) *loginError {
	r, _ := errors.AsType[*loginError](err)
	return r
}

// dialWithReplicationFallback is like dial, but if the server has no free connection slot it opens a
// replication connection instead. WAL senders have separate slots (max_wal_senders) and can run any
// query in the simple protocol. The last free WAL sender slot is left for standbys.
func dialWithReplicationFallback(ctx context.Context, address string, o *Options, extraParams map[string]string) (*monitorConn, error) {
	l, err := dial(ctx, address, o, extraParams)
	if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || pg.Code != sqlstate.TooManyConnections {
		return l, wrapLoginError(err)
	}
	replicationParams := map[string]string{"replication": "database"}
	maps.Copy(replicationParams, extraParams)
	s, failed := dial(ctx, address, o, replicationParams)
	if failed != nil {
		return nil, wrapLoginError(err)
	}
	const slotLeftQuery = "SELECT current_setting('max_wal_senders')::int > count(*) FROM pg_stat_replication"
	if row, failed := s.queryRow(slotLeftQuery); failed != nil || len(row) != 1 || row[0] != "t" {
		s.close()
		return nil, wrapLoginError(err)
	}
	s.fallbackCause = asLoginError(wrapLoginError(err))
	return s, nil
}

// wrapLoginError wraps a server's error during login in a loginError. It returns other errors
// unchanged, and also those that report termination by an administrator or a crash, since such a
// termination may have affected only this connection.
func wrapLoginError(err error) error {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code != sqlstate.AdminShutdown && pg.Code != sqlstate.CrashShutdown {
		return &loginError{pg}
	}
	return err
}
