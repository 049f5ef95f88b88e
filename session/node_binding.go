package session

import (
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A follower's connection belongs to one database, and to a server that refuses writes. The pool
// drops its idle connections when either changes. This file does the same for held connections.

// watchDatabases passes the leader's list of databases to the pool, and discards the catalog of a name
// that has come to mean another database.
func (s *Server) watchDatabases() {
	var last atomic.Pointer[map[string]uint32]
	s.watcher.OnDatabases(func(oids map[string]uint32, at topology.Instant) {
		s.pool.SetDatabases(oids, at)
		if before := last.Swap(&oids); before != nil {
			for name, oid := range *before {
				if oids[name] != oid {
					s.catalogs.InvalidateDatabase(name)
				}
			}
			for name, oid := range oids {
				if (*before)[name] != oid {
					s.catalogs.RecordDatabaseExists(name)
				}
			}
		}
	})
}

// checkFollowerConn returns a ConnLostError if the batch must not run on the held follower connection.
func (s *session) checkFollowerConn() error {
	if !s.held.Group.InCurrentDatabase(s.held.Conn) {
		return &relay.ConnLostError{Cause: relay.ErrDatabaseRenamed}
	}
	// A transaction that began on a standby stays read-only, so only a new one can write. Before its
	// Sync has arrived, a batch may still begin one.
	class := &s.req.Class
	mayBeginWrite := s.req.AwaitingSync || !sqltext.IsRead(class.Kind) && (class.Multi || class.Kind == route.Write && !s.txn.IsOnServer())
	if mayBeginWrite && !s.held.IsPromoted() {
		if err := s.refreshStandbyStatus(); err != nil {
			return err
		}
	}
	if s.held.IsPromoted() && (s.readOnly || mayBeginWrite || !s.txn.IsOnServer()) {
		return &relay.ConnLostError{Cause: relay.ErrFollowerPromoted}
	}
	return nil
}

// refreshStandbyStatus makes the server report whether it was promoted, which it does before each
// ReadyForQuery. A health check may show that much later. A Sync does not affect an open transaction.
func (s *session) refreshStandbyStatus() error {
	run := s.relay.Internally
	if s.out.Pending != nil { // they are sent together with the batch
		run = s.relay.Silently
	}
	return run(func() error {
		s.out.EnsureBuffer()
		return s.relay.SyncAndAwait()
	})
}
