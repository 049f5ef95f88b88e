package session

import (
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/bounded"
	"github.com/lsnproxy/lsnproxy/internal/checkout"
	"github.com/lsnproxy/lsnproxy/internal/connsetup"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A BEGIN without an isolation level uses default_transaction_isolation, which the leader's configuration, the database or the
// role may set. Servers do not report this setting, and a follower has its own configuration. So the proxy queries the leader
// before a transaction reads anywhere else. Sessions with the same login share the result.

const (
	// isolationTTL is how long a default isolation level is cached. A server applies a reloaded configuration with a similar delay.
	isolationTTL = 100 * time.Millisecond
	// isolationRetry is how long sessions that need not wait for the leader leave it to an unanswered query.
	isolationRetry = 5 * time.Second
)

// isolationCache caches the default isolation level per database and login. It is safe for concurrent use.
type isolationCache struct {
	mu     sync.Mutex
	levels bounded.Cache[isolationKey, isolationEntry]
}

type isolationKey struct{ database, fingerprint string }

type isolationEntry struct {
	level      string // as SHOW prints it
	queriedAt  topology.Instant
	generation uint64           // the database's catalog generation at that time
	askedAt    topology.Instant // when a query began that has had no answer, or 0
}

// lookUp returns the last known level, and whether it is current. If the caller should query the leader, it notes that. A caller
// that is impatient does not wait for a leader that is slow to answer another session.
func (c *isolationCache) lookUp(key isolationKey, generation uint64, now topology.Instant, impatient bool) (level string, current, query bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.levels.Get(key)
	switch unanswered := now.Since(e.askedAt); {
	case e.level != "" && e.generation == generation && now.Since(e.queriedAt) < isolationTTL:
		return e.level, true, false
	case e.askedAt == 0 || unanswered >= isolationRetry:
		e.askedAt = now
		c.putLocked(key, e)
	case impatient && unanswered > isolationTTL:
		return e.level, false, false
	}
	return e.level, false, true
}

func (c *isolationCache) store(key isolationKey, e isolationEntry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.putLocked(key, e)
}

func (c *isolationCache) putLocked(key isolationKey, e isolationEntry) {
	c.levels.Put(key, e, len(key.database)+len(key.fingerprint)+entryOverhead)
}

const defaultIsolationSetting = "default_transaction_isolation"

// defaultIsolation returns the session's default isolation level, and whether that is current. If the leader does not tell, it
// is the last one known, or "". The session must hold no connection.
func (s *session) defaultIsolation(readOnly bool) (level string, current bool) {
	if level, set := s.settings.Current.Values[defaultIsolationSetting]; set {
		return level, true
	}
	key, poolFull := isolationKey{s.source.Spec.Login.Database, s.source.Spec.Fingerprint}, s.source.MustWaitForLeader(s.settings.Current)
	e := isolationEntry{queriedAt: topology.Now(), generation: s.db.Generation()}
	level, current, query := s.srv.isolationLevels.lookUp(key, e.generation, e.queriedAt, readOnly || poolFull)
	if !query {
		return level, current
	}
	if e.level = s.queryDefaultIsolation(); e.level == "" {
		return level, false
	}
	s.srv.isolationLevels.store(key, e)
	return e.level, true
}

// queryDefaultIsolation returns default_transaction_isolation from a leader connection that has the session's settings, or "".
// It does not wait for other clients.
func (s *session) queryDefaultIsolation() (level string) {
	leader := s.srv.board.View().Leader
	if leader == topology.NoLeader {
		return ""
	}
	conn, group, err := s.checkout.AcquireApart(leader, checkout.Options{GiveUp: s.checkout.GiveUpSoon()}, true)
	if err != nil {
		return ""
	}
	s.setServerConn(conn, group, s.checkout.RecordEpoch(leader))
	err = s.relay.RunSilentQueries(func() error {
		if err := connsetup.SyncSettings(&s.relay, &request.Batch{}); err != nil {
			return err
		}
		level, err = s.relay.QueryValue("SHOW " + defaultIsolationSetting)
		return err
	})
	if err != nil || !txn.IsIsolationLevel(level) {
		s.discardConn()
		return ""
	}
	s.releaseConn()
	return level
}

// isReadCommitted reports whether the client's deferred transaction is known to run at READ COMMITTED.
func (s *session) isReadCommitted() bool {
	record := s.txn.Record()
	if _, known := record.SnapshotPerStatement(); !known {
		if level, current := s.defaultIsolation(record.Modes().ReadOnly); current && txn.IsPerStatement(level) {
			record.SetIsolation(level)
		}
	}
	perStatement, _ := record.SnapshotPerStatement()
	return perStatement
}

// pinTxnIsolation gives a READ ONLY transaction that is about to begin on a follower the leader's default isolation level, unless
// its BEGIN or the session names one. It returns false if that level needs the leader.
func (s *session) pinTxnIsolation() bool {
	record := s.txn.Record()
	if _, set := s.settings.Current.Values[defaultIsolationSetting]; set || record.Modes().Isolation != "" || s.readOnly || s.policy.Current.Advise || s.policy.Current.Guarantees().Leader {
		return true
	}
	level, _ := s.defaultIsolation(true)
	record.PinIsolation(level)
	return level != "serializable"
}

// serveReadOnlyBegin runs a BEGIN READ ONLY that is not deferred.
func (s *session) serveReadOnlyBegin(b *request.Batch) error {
	if !s.req.HasBind {
		return s.serveRead(b)
	}
	control, valid := route.ParseControl([]byte(s.req.FirstText()))
	s.txn.ExpectOnFollower(control.Isolation, s.policy.Current)
	defer func() {
		if !s.txn.IsOpen() {
			s.txn.End()
		}
	}()
	if valid && s.req.UnexecutedPortals == 0 && !s.pinTxnIsolation() {
		return s.serveWrite(b)
	}
	begin := request.FollowerBatch{Batch: txn.Batch{Entry: s.req.TxnEntry(&b.Class)}}
	s.req.LinkMessagesToPortals(b)
	if err := s.serveRead(b); err != nil {
		return err
	}
	if err := s.recordFollowerBatch(&begin); err != nil || s.txn.ServerStatus() != wire.InTx || s.held.OnLeader {
		return err
	}
	sql := s.txn.Record().PinIsolationSQL()
	if sql == "" {
		return nil
	}
	return s.queryAfterResponse(func() error {
		_, err := s.relay.QueryValue(sql)
		return err
	})
}

// entryOverhead is roughly what an entry of the cache needs besides its text.
const entryOverhead = 256
