package session

import (
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// A BEGIN without an isolation level uses default_transaction_isolation, which the leader's
// configuration, the database or the role may set. Servers do not report this setting, so the proxy
// queries the leader before it runs a transaction's reads outside a transaction block. Sessions
// with the same login share the result.

// isolationTTL is how long a default isolation level is cached. A server applies a reloaded
// configuration with a similar delay.
const isolationTTL = 100 * time.Millisecond

// isolationCache caches the default isolation level per database and login. It is safe for
// concurrent use.
type isolationCache struct {
	mu     sync.Mutex
	levels boundedCache[isolationKey, isolationEntry]
}

type isolationKey struct{ database, fingerprint string }

type isolationEntry struct {
	readCommitted bool
	queriedAt     topology.Instant
	generation    uint64 // the database's catalog generation at the time of the query
}

func (d *isolationCache) load(key isolationKey) (isolationEntry, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	cached, ok := d.levels.entries[key]
	return cached, ok
}

func (d *isolationCache) store(key isolationKey, cached isolationEntry) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.levels.put(key, cached, len(key.database)+len(key.fingerprint)+entryOverhead)
}

// takesSnapshotPerStatement reports whether an isolation level, as SHOW prints it, takes a new
// snapshot for each statement.
func takesSnapshotPerStatement(level string) bool {
	return level == "read committed" || level == "read uncommitted"
}

// isReadCommitted reports whether the client's transaction, which has not begun on a server yet, is
// known to run at READ COMMITTED.
func (s *session) isReadCommitted() bool {
	tr := &s.recordedTxn
	if tr.isolation == isolationUnknown && s.defaultIsReadCommitted() {
		tr.isolation = isolationPerStatement
	}
	return tr.isolation == isolationPerStatement
}

// defaultIsReadCommitted reports whether the session's default isolation level is READ COMMITTED or
// READ UNCOMMITTED. It reports false if the level cannot be determined.
func (s *session) defaultIsReadCommitted() bool {
	if level, set := s.settings.Values["default_transaction_isolation"]; set {
		return takesSnapshotPerStatement(level)
	}
	key := isolationKey{s.connSpec.login.Database, s.connSpec.fingerprint}
	now := isolationEntry{queriedAt: topology.Now(), generation: s.db.Generation()}
	last, known := s.srv.defaultIsolation.load(key)
	known = known && last.generation == now.generation
	// Use the cached value if it is fresh, or if refreshing it would mean waiting for a leader
	// connection.
	if known && now.queriedAt.Since(last.queriedAt) < isolationTTL || s.mustWaitForLeaderConn() {
		return known && last.readCommitted
	}
	level, err := s.queryDefaultIsolation()
	if err != nil {
		return false
	}
	now.readCommitted = takesSnapshotPerStatement(level)
	s.srv.defaultIsolation.store(key, now)
	return now.readCommitted
}

// queryDefaultIsolation returns default_transaction_isolation from a leader connection that has the
// session's settings.
func (s *session) queryDefaultIsolation() (level string, err error) {
	leader := s.srv.board.View().Leader
	if leader == topology.NoLeader {
		return "", errLeaderChanged
	}
	conn, group, err := s.acquireConn(leader, true)
	if err != nil {
		return "", err
	}
	s.setServerConn(conn, group, false)
	status := s.txnStatus
	s.txnStatus, s.onLeader = idleStatus, s.recordLeaderEpoch(leader)
	defer func() { s.txnStatus = status }()
	err = s.runInternalQueries(func() error {
		if err := s.syncSettings(&batch{}); err != nil {
			return err
		}
		level, err = s.queryValue("SHOW default_transaction_isolation")
		return err
	})
	if err != nil || level == "" {
		s.discardConn()
		return "", errLeaderChanged
	}
	s.releaseConn()
	return level, nil
}
