package session

import (
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// A BEGIN without an isolation level gets default_transaction_isolation, which the leader's
// configuration, the database or the role may set. Servers do not report it, so the proxy asks the
// leader before it runs a transaction's reads outside a block. Sessions with the same login share the answer.

// isolationTTL is how long an answer is used. A server applies a reloaded configuration with a
// similar delay.
const isolationTTL = 100 * time.Millisecond

// maxIsolationDefaults bounds the cache. It is emptied when it is full.
const maxIsolationDefaults = 10_000

// isolationCache caches the answers. Any goroutine may use it.
type isolationCache struct {
	mu      sync.Mutex
	entries map[isolationKey]isolationEntry
}

type isolationKey struct{ database, fingerprint string }

type isolationEntry struct {
	readCommitted bool
	queriedAt     topology.Instant
	generation    uint64 // of the database's definitions
}

func (d *isolationCache) load(key isolationKey) (isolationEntry, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	cached, ok := d.entries[key]
	return cached, ok
}

func (d *isolationCache) store(key isolationKey, cached isolationEntry) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.entries == nil || len(d.entries) >= maxIsolationDefaults {
		d.entries = make(map[isolationKey]isolationEntry)
	}
	d.entries[key] = cached
}

// takesSnapshotPerStatement reports it of an isolation level, as SHOW prints it.
func takesSnapshotPerStatement(level string) bool {
	return level == "read committed" || level == "read uncommitted"
}

// isReadCommitted reports whether the optimistic transaction is known to run at READ COMMITTED.
func (s *session) isReadCommitted() bool {
	tr := &s.transcript
	if tr.isolation == isolationUnknown && s.defaultIsReadCommitted() {
		tr.isolation = isolationPerStatement
	}
	return tr.isolation == isolationPerStatement
}

// defaultIsReadCommitted reports false if the default is another level or cannot be found out.
func (s *session) defaultIsReadCommitted() bool {
	if level, set := s.settings.Values["default_transaction_isolation"]; set {
		return takesSnapshotPerStatement(level)
	}
	key := isolationKey{s.connSpec.login.Database, s.connSpec.fingerprint}
	now := isolationEntry{queriedAt: topology.Now(), generation: s.db.Generation()}
	last, known := s.srv.defaultIsolation.load(key)
	known = known && last.generation == now.generation
	// Reads do not queue for the leader's pool to repeat the question.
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

// queryDefaultIsolation asks a connection to the leader that has the session's settings.
func (s *session) queryDefaultIsolation() (level string, err error) {
	leader := s.srv.board.View().Leader
	if leader == topology.NoLeader {
		return "", errLeaderChanged
	}
	conn, group, err := s.acquireConn(leader, true)
	if err != nil {
		return "", err
	}
	s.holdConn(conn, group, false)
	status := s.txnStatus
	s.txnStatus, s.onLeader = idleStatus, s.bindLeaderEpoch(leader)
	defer func() { s.txnStatus = status }()
	err = s.queryQuietly(func() error {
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
