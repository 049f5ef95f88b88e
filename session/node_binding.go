package session

import (
	"errors"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A follower's connection belongs to one database, and to a server that refuses writes. The pool
// drops its idle connections when either changes. This file does the same for held connections.

// Causes of a connection loss.
var (
	errFollowerPromoted = errors.New("the follower that served this session was promoted")
	errDatabaseRenamed  = errors.New("the database was renamed or dropped")
)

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

// checkFollowerConn returns a connLostError if the batch must not run on the held follower connection.
func (s *session) checkFollowerConn() error {
	if !s.held.Group.InCurrentDatabase(s.held.Conn) {
		return &connLostError{cause: errDatabaseRenamed}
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
		return &connLostError{cause: errFollowerPromoted}
	}
	return nil
}

// refreshStandbyStatus makes the server report whether it was promoted, which it does before each
// ReadyForQuery. A health check may show that much later. A Sync does not affect an open transaction.
func (s *session) refreshStandbyStatus() error {
	run := s.queryBeforeBatch
	if s.pendingSettings != nil { // they are sent together with the batch
		run = s.runInternalQueries
	}
	return run(func() error {
		s.ensureServerWriteBuffer()
		return s.sendSyncAndWait()
	})
}

// needsReadOnlyGuard reports whether a read-only session is about to send a batch that may begin a
// transaction and write. DISCARD ALL must be the first statement of its transaction.
func (s *session) needsReadOnlyGuard() bool {
	c := &s.req.Cycle
	return s.readOnly && !s.txn.IsOnServer() && !c.SentToServer && c.Class.Reset != route.ResetDiscardAll &&
		(c.AwaitingSync || !sqltext.IsRead(c.Class.Kind) && (c.Class.Multi || c.Class.Kind == route.Write && !c.Class.SetsOnly))
}

// queueReadOnlyGuard makes the transaction read-only in which the next message of a read-only session
// runs, in case its follower is promoted while the message is on its way. No Sync follows the guard,
// so both share a transaction. It takes no snapshot, so the client can still choose the isolation level.
func (s *session) queueReadOnlyGuard(next byte) {
	if next == wire.Query && !s.req.Class.Multi && s.held.ServerKeepsImplicitTxn() {
		return // the guard's transaction would stay open, even if its Execute were suspended
	}
	s.req.Command("SET transaction_read_only = on")
}
