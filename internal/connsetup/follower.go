package connsetup

import (
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
)

// CheckFollowerConn returns a ConnLostError if the batch must not run on the held follower connection.
func CheckFollowerConn(r *relay.Relay) error {
	if !r.Held.Group.InCurrentDatabase(r.Held.Conn) {
		return &relay.ConnLostError{Cause: relay.ErrDatabaseRenamed}
	}
	// A transaction that began on a standby stays read-only, so only a new one can write. Before its
	// Sync has arrived, a batch may still begin one.
	class := &r.Request.Class
	mayBeginWrite := r.Request.AwaitingSync || !sqltext.IsRead(class.Kind) && (class.Multi || class.Kind == route.Write && !r.Txn.IsOnServer())
	if mayBeginWrite && !r.Held.IsPromoted() {
		if err := refreshStandbyStatus(r); err != nil {
			return err
		}
	}
	if r.Held.IsPromoted() && (r.Session.IsReadOnly() || mayBeginWrite || !r.Txn.IsOnServer()) {
		return &relay.ConnLostError{Cause: relay.ErrFollowerPromoted}
	}
	return nil
}

// refreshStandbyStatus makes the server report whether it was promoted, which it does before each
// ReadyForQuery. A health check may show that much later. A Sync does not affect an open transaction.
func refreshStandbyStatus(r *relay.Relay) error {
	run := r.RunQueries
	if r.Queue.Pending != nil { // they are sent together with the batch
		run = r.RunSilentQueries
	}
	return run(func() error {
		r.Queue.EnsureBuffer()
		return r.SyncAndAwait()
	})
}
