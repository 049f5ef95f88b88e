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

// isolationDefaults caches the answers. Any goroutine may use it.
type isolationDefaults struct {
	mu      sync.Mutex
	answers map[isolationKey]isolationAnswer
}

type isolationKey struct{ database, fingerprint string }

type isolationAnswer struct {
	readCommitted bool
	asked         topology.Instant
	generation    uint64 // of the database's definitions
}

func (d *isolationDefaults) load(key isolationKey) (isolationAnswer, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	answer, ok := d.answers[key]
	return answer, ok
}

func (d *isolationDefaults) store(key isolationKey, answer isolationAnswer) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.answers == nil || len(d.answers) >= maxIsolationDefaults {
		d.answers = make(map[isolationKey]isolationAnswer)
	}
	d.answers[key] = answer
}

// takesSnapshotPerStatement reports it of an isolation level, as SHOW prints it.
func takesSnapshotPerStatement(level string) bool {
	return level == "read committed" || level == "read uncommitted"
}

// isReadCommitted reports whether the optimistic transaction is known to run at READ COMMITTED.
func (s *session) isReadCommitted() bool {
	o := &s.transcript
	if o.isolation == isolationUnknown && s.defaultIsReadCommitted() {
		o.isolation = isolationPerStatement
	}
	return o.isolation == isolationPerStatement
}

// defaultIsReadCommitted reports false if the default is another level or cannot be found out.
func (s *session) defaultIsReadCommitted() bool {
	if level, set := s.settings.Values["default_transaction_isolation"]; set {
		return takesSnapshotPerStatement(level)
	}
	key := isolationKey{s.access.login.Database, s.access.fingerprint}
	now := isolationAnswer{asked: topology.Now(), generation: s.db.Generation()}
	last, known := s.srv.isolation.load(key)
	known = known && last.generation == now.generation
	// Reads do not queue for the leader's pool to repeat the question.
	if known && now.asked.Since(last.asked) < isolationTTL || s.mustWaitForConnection() {
		return known && last.readCommitted
	}
	level, err := s.askDefaultIsolation()
	if err != nil {
		return false
	}
	now.readCommitted = takesSnapshotPerStatement(level)
	s.srv.isolation.store(key, now)
	return now.readCommitted
}

// askDefaultIsolation asks a connection to the leader that has the session's settings.
func (s *session) askDefaultIsolation() (level string, err error) {
	leader := s.srv.board.View().Leader
	if leader == topology.NoLeader {
		return "", errDeposed
	}
	conn, group, err := s.borrow(leader, true)
	if err != nil {
		return "", err
	}
	s.hold(conn, group, false)
	status := s.status
	s.status, s.onLeader = idleStatus, s.authorize(leader)
	defer func() { s.status = status }()
	err = s.askQuietly(func() error {
		if err := s.align(&batch{}); err != nil {
			return err
		}
		level, err = s.askValue("SHOW default_transaction_isolation")
		return err
	})
	if err != nil || level == "" {
		s.destroy()
		return "", errDeposed
	}
	s.release()
	return level, nil
}
