package session

import (
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/topology"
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
