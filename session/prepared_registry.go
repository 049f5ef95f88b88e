package session

import (
	"bytes"
	"hash/maphash"
	"sync"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/backend"
)

// statementRegistry holds the named statements of all sessions of a database. Sessions that prepare
// the same text share one entry, and therefore its prepared copies on server connections. It is
// safe for concurrent use.
type statementRegistry struct {
	mu          sync.Mutex
	byBody      map[statementKey]*statement
	bodies      map[uint64]*storedBody // by hash
	storedBytes *atomic.Int64          // Server.storedBytes, which counts each storedBody
}

// storedBody is the one copy of a Parse message's body. Statements that differ only in their settings
// share it, because a change of search_path replaces all statements of a session.
type storedBody struct {
	bytes      []byte
	hash       uint64
	statements int // how many statements with references have it
}

// statementKey identifies the statements that may be equal. It has a hash instead of a second copy of
// the body.
type statementKey struct {
	parseContext string
	bodyHash     uint64
}

var statementHashSeed = maphash.MakeSeed()

// acquire returns the prepared statement for the body of a Parse message, creating it if necessary,
// and increments its reference count. Sessions share a statement only if preparing it again would
// give the same result: no DDL has run in between, the settings that affect parsing are equal, and
// the text has no constant that is evaluated at parse time.
func (s *statementRegistry) acquire(parseContext string, settings *backend.Settings, body []byte, ddlCount uint64) *statement {
	bodyHash := maphash.Bytes(statementHashSeed, body)
	s.mu.Lock()
	defer s.mu.Unlock()
	st := s.byBody[statementKey{parseContext, bodyHash}]
	if st == nil || st.ddlCount != ddlCount || !bytes.Equal(st.body, body) {
		st = newNamedStatement(parseContext, settings, s.storeBodyLocked(body, bodyHash), ddlCount)
		if !hasParseTimeConstant(body) {
			s.registerLocked(st)
		}
	}
	st.refs++
	return st
}

// acquirePrivate is like acquire, but creates a statement that no other session will get.
func (s *statementRegistry) acquirePrivate(parseContext string, settings *backend.Settings, body []byte, ddlCount uint64) *statement {
	bodyHash := maphash.Bytes(statementHashSeed, body)
	s.mu.Lock()
	defer s.mu.Unlock()
	st := newNamedStatement(parseContext, settings, s.storeBodyLocked(body, bodyHash), ddlCount)
	st.refs = 1
	return st
}

func (s *statementRegistry) storeBodyLocked(body []byte, hash uint64) *storedBody {
	stored := s.bodies[hash]
	if stored == nil || !bytes.Equal(stored.bytes, body) {
		if s.bodies == nil {
			s.bodies = make(map[uint64]*storedBody)
		}
		stored = &storedBody{bytes: bytes.Clone(body), hash: hash}
		s.bodies[hash] = stored
		s.storedBytes.Add(int64(len(body)))
	}
	stored.statements++
	return stored
}

func (s *statementRegistry) releaseBodyLocked(stored *storedBody) {
	if stored.statements--; stored.statements > 0 {
		return
	}
	s.storedBytes.Add(-int64(len(stored.bytes)))
	if s.bodies[stored.hash] == stored {
		delete(s.bodies, stored.hash)
	}
}

func (s *statementRegistry) registerLocked(st *statement) {
	if s.byBody == nil {
		s.byBody = make(map[statementKey]*statement)
	}
	st.shared.Store(true)
	s.byBody[statementKey{st.parseContext, st.stored.hash}] = st
}

// release decrements the statement's reference count, and removes the statement from the registry
// at zero.
func (s *statementRegistry) release(st *statement) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if st.refs--; st.refs == 0 {
		s.releaseBodyLocked(st.stored)
		s.unregisterLocked(st)
	}
}

// unregister removes the statement from the registry, so that a later Parse of the same text creates a
// new one. Sessions that have the statement keep it.
func (s *statementRegistry) unregister(st *statement) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unregisterLocked(st)
}

func (s *statementRegistry) unregisterLocked(st *statement) {
	if !st.shared.Load() { // for example, an unnamed statement
		return
	}
	if key := (statementKey{st.parseContext, st.stored.hash}); s.byBody[key] == st {
		delete(s.byBody, key)
	}
	st.shared.Store(false)
}
