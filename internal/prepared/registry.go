package prepared

import (
	"bytes"
	"hash/maphash"
	"sync"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/backend"
)

// Registry holds the named statements of all sessions of a database. Sessions that prepare
// the same text share one entry, and therefore its prepared copies on server connections. It is
// safe for concurrent use.
type Registry struct {
	mu          sync.Mutex
	byBody      map[statementKey]*Statement
	bodies      map[uint64]*storedBody // by hash
	storedBytes *atomic.Int64          // the total of the whole proxy
}

// NewRegistry returns a registry that counts the size of its statements, and of the Sets that use it, in storedBytes.
func NewRegistry(storedBytes *atomic.Int64) *Registry { return &Registry{storedBytes: storedBytes} }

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

var hashSeed = maphash.MakeSeed()

// Acquire returns the prepared statement for the body of a Parse message, creating it if necessary,
// and increments its reference count. Sessions share a statement only if preparing it again would
// give the same result: no DDL has run in between, the settings that affect parsing are equal, and
// the text has no constant that is evaluated at parse time.
func (r *Registry) Acquire(parseContext string, settings *backend.Settings, body []byte, ddlCount uint64) *Statement {
	bodyHash := maphash.Bytes(hashSeed, body)
	r.mu.Lock()
	defer r.mu.Unlock()
	st := r.byBody[statementKey{parseContext, bodyHash}]
	if st == nil || st.ddlCount != ddlCount || !bytes.Equal(st.Body, body) {
		st = newNamed(parseContext, settings, r.storeBodyLocked(body, bodyHash), ddlCount)
		if !hasParseTimeConstant(body) {
			r.registerLocked(st)
		}
	}
	st.refs++
	return st
}

// AcquirePrivate is like Acquire, but creates a statement that no other session will get.
func (r *Registry) AcquirePrivate(parseContext string, settings *backend.Settings, body []byte, ddlCount uint64) *Statement {
	bodyHash := maphash.Bytes(hashSeed, body)
	r.mu.Lock()
	defer r.mu.Unlock()
	st := newNamed(parseContext, settings, r.storeBodyLocked(body, bodyHash), ddlCount)
	st.refs = 1
	return st
}

func (r *Registry) storeBodyLocked(body []byte, hash uint64) *storedBody {
	stored := r.bodies[hash]
	if stored == nil || !bytes.Equal(stored.bytes, body) {
		if r.bodies == nil {
			r.bodies = make(map[uint64]*storedBody)
		}
		stored = &storedBody{bytes: bytes.Clone(body), hash: hash}
		r.bodies[hash] = stored
		r.storedBytes.Add(int64(len(body)))
	}
	stored.statements++
	return stored
}

func (r *Registry) releaseBodyLocked(stored *storedBody) {
	if stored.statements--; stored.statements > 0 {
		return
	}
	r.storedBytes.Add(-int64(len(stored.bytes)))
	if r.bodies[stored.hash] == stored {
		delete(r.bodies, stored.hash)
	}
}

func (r *Registry) registerLocked(st *Statement) {
	if r.byBody == nil {
		r.byBody = make(map[statementKey]*Statement)
	}
	st.shared.Store(true)
	r.byBody[statementKey{st.ParseContext, st.stored.hash}] = st
}

// Release decrements the statement's reference count, and removes the statement from the registry
// at zero.
func (r *Registry) Release(st *Statement) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if st.refs--; st.refs == 0 {
		r.releaseBodyLocked(st.stored)
		r.unregisterLocked(st)
	}
}

// Unregister removes the statement from the registry, so that a later Parse of the same text creates a
// new one. Sessions that have the statement keep it.
func (r *Registry) Unregister(st *Statement) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unregisterLocked(st)
}

func (r *Registry) unregisterLocked(st *Statement) {
	if !st.shared.Load() { // for example, an unnamed statement
		return
	}
	if key := (statementKey{st.ParseContext, st.stored.hash}); r.byBody[key] == st {
		delete(r.byBody, key)
	}
	st.shared.Store(false)
}
