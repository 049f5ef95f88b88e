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

// door is what is known of a node's taking new connections.
type door struct {
	doubt  chan struct{}           // one slot: somebody was not let in
	inside atomic.Bool             // the watcher has its connection
	shut   atomic.Pointer[refusal] // nobody is let in, though the watcher has its connection
	open   atomic.Bool             // the watcher is let in
}

// errOpen ends a link that took the place of a standby when there are other places again.
var errOpen = errors.New("the server has connections again")

// doorEvery is how often a new connection is tried.
const doorEvery = 5 * time.Second

// Doubt says that somebody could not open a connection to a node: it is looked into at once.
// It does not block.
func (w *Watcher) Doubt(node int) {
	select {
	case (*w.nodes.Load())[node].doubt <- struct{}{}:
	default: // it has been told already
	}
}

// attend tries new connections to the node, while the watcher has one, until ctx ends.
func (n *node) attend(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.doubt:
		case <-time.After(topology.UntilTick(doorEvery)):
		}
		if n.inside.Load() {
			n.tryDoor(ctx)
			sleep(ctx, n.w.o().Interval) // however many are in doubt
		}
	}
}

func (n *node) tryDoor(ctx context.Context) {
	verify := n.w.Verifier(n.id)
	l, err := dialIdentified(ctx, n.address, n.w.o(), nil)
	if err == nil {
		l.close()
		n.open.Store(true)
		_ = verify(l.server) // the node's task investigates a mismatch
	}
	err = refusing(err)
	r := refusalOf(err)
	if err != nil && r == nil {
		return // whether it is there the samples tell
	}
	why := ""
	switch {
	case r != nil && r.toAll():
		n.shut.Store(r) // the task leaves, too
		return
	case r != nil:
		why = r.Error()
	}
	n.publish(func(g *ledger, v *topology.View) {
		if g.nodes[n.id].up {
			g.warned(v, n.id, why)
		}
	})
}

// refusal is what a server says that does not take a new connection.
type refusal struct{ *pgconn.PgError }

func (r *refusal) Error() string {
	if r.toAll() {
		return r.PgError.Error()
	}
	return "does not let the monitoring login in: " + r.PgError.Error()
}

// toAll reports whether nobody is let in: the server starts, recovers or is shutting down.
func (r *refusal) toAll() bool { return r.Code == sqlstate.CannotConnectNow }

func refusalOf(err error) *refusal {
	r, _ := errors.AsType[*refusal](err)
	return r
}

// reach is dial, and where the server has no connection left takes the place of a standby:
// those have places of their own (max_wal_senders), and may ask whatever others ask, one
// statement at a time. The last one is left to them.
func reach(ctx context.Context, address string, o *Options, more map[string]string) (*link, error) {
	l, err := dial(ctx, address, o, more)
	if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || pg.Code != sqlstate.TooManyConnections {
		return l, refusing(err)
	}
	as := map[string]string{"replication": "database"}
	maps.Copy(as, more)
	s, failed := dial(ctx, address, o, as)
	if failed != nil {
		return nil, refusing(err)
	}
	const left = "SELECT current_setting('max_wal_senders')::int > count(*) FROM pg_stat_replication"
	if row, failed := s.query(left); failed != nil || len(row) != 1 || row[0] != "t" {
		s.close()
		return nil, refusing(err)
	}
	s.instead = refusalOf(refusing(err))
	return s, nil
}

// refusing makes a refusal of what a server says to somebody who logs in, unless it is that he
// was ended, by an administrator or a crash: that may have been meant for him alone.
func refusing(err error) error {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code != sqlstate.AdminShutdown && pg.Code != sqlstate.CrashShutdown {
		return &refusal{pg}
	}
	return err
}
