package lagwatch

import (
	"context"
	"errors"
	"maps"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A server that is told to stop in the smart way takes no new connections and waits for
// those that it has to end ("Shutting Down the Server" in the manual). On these it answers
// as ever, so that only a new one tells; and if nobody let go of them it would never stop.
// A new one also tells by day what would keep the watcher out if it lost its own: that no
// connection is left, or that the password was changed. And it shows whether the address still
// leads to the same server when the pools open no connections (identity.go).

// connectProbe is what is known of a node's taking new connections.
type connectProbe struct {
	probeNow       chan struct{}              // one slot: somebody was not let in
	connected      atomic.Bool                // the watcher has its connection
	rejection      atomic.Pointer[loginError] // nobody is let in, though the watcher has its connection
	loginSucceeded atomic.Bool                // the watcher is let in
}

// errSlotAvailable ends a link that took the place of a standby when there are other places again.
var errSlotAvailable = errors.New("the server has connections again")

// connectProbeInterval is how often a new connection is tried.
const connectProbeInterval = 5 * time.Second

// Doubt says that somebody could not open a connection to a node: it is looked into at once.
// It does not block.
func (w *Watcher) Doubt(node int) {
	select {
	case (*w.nodes.Load())[node].probeNow <- struct{}{}:
	default: // it has been told already
	}
}

// runConnectProbes tries new connections to the node, while the watcher has one, until ctx ends.
func (n *node) runConnectProbes(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.probeNow:
		case <-time.After(topology.UntilTick(connectProbeInterval)):
		}
		if n.connected.Load() {
			n.probeConnect(ctx)
			sleep(ctx, n.w.currentOptions().Interval) // however many are in doubt
		}
	}
}

func (n *node) probeConnect(ctx context.Context) {
	verify := n.w.Verifier(n.id)
	l, err := dialIdentified(ctx, n.address, n.w.currentOptions(), nil)
	if err == nil {
		l.close()
		n.loginSucceeded.Store(true)
		_ = verify(l.server) // the node's task investigates a mismatch
	}
	err = wrapLoginError(err)
	r := asLoginError(err)
	if err != nil && r == nil {
		return // whether it is there the samples tell
	}
	why := ""
	switch {
	case r != nil && r.rejectsAll():
		n.rejection.Store(r) // the task leaves, too
		return
	case r != nil:
		why = r.Error()
	}
	n.publish(func(b *viewBuilder, v *topology.View) {
		if b.nodes[n.id].up {
			b.setWarning(v, n.id, why)
		}
	})
}

// loginError is what a server says that does not take a new connection.
type loginError struct{ *pgconn.PgError }

func (r *loginError) Error() string {
	if r.rejectsAll() {
		return r.PgError.Error()
	}
	return "does not let the monitoring login in: " + r.PgError.Error()
}

// rejectsAll reports whether nobody is let in: the server starts, recovers or is shutting down.
func (r *loginError) rejectsAll() bool { return r.Code == sqlstate.CannotConnectNow }

func asLoginError(err error) *loginError {
	r, _ := errors.AsType[*loginError](err)
	return r
}

// dialWithFallback is dial, and where the server has no connection left takes the place of a standby:
// those have places of their own (max_wal_senders), and may ask whatever others ask, one
// statement at a time. The last one is left to them.
func dialWithFallback(ctx context.Context, address string, o *Options, extraParams map[string]string) (*monitorConn, error) {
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

// wrapLoginError makes a refusal of what a server says to somebody who logs in, unless it is that he
// was ended, by an administrator or a crash: that may have been meant for him alone.
func wrapLoginError(err error) error {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code != sqlstate.AdminShutdown && pg.Code != sqlstate.CrashShutdown {
		return &loginError{pg}
	}
	return err
}
