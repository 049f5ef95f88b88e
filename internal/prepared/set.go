package prepared

import (
	"bytes"
	"iter"
	"maps"

	"github.com/lsnproxy/lsnproxy/backend"
)

// Set holds one session's statements under the client's names. Create one with NewSet; the zero value is empty, and cannot
// store named statements.
type Set struct {
	// Unnamed is the unnamed statement, or nil.
	Unnamed *Statement
	// UnnamedTooLong means that the unnamed statement is too long to store, so that only the session's connection has it.
	UnnamedTooLong bool

	bytes    int32
	excess   int32 // see CountIncoming
	registry *Registry
	named    map[string]*Statement
	parsedAt map[string]uint64 // logical time (backend.Tick) of the client's Parse of each name
}

// NewSet returns an empty set for a session of the registry's database.
func NewSet(r *Registry) Set { return Set{registry: r} }

// Registry returns the registry of the session's database.
func (s *Set) Registry() *Registry { return s.registry }

// Named returns the statement with a name, or nil.
func (s *Set) Named(name string) *Statement { return s.named[name] }

// Find is like Named, but the empty name gives the unnamed statement.
func (s *Set) Find(name []byte) *Statement {
	if len(name) == 0 {
		return s.Unnamed
	}
	return s.named[string(name)]
}

// All yields the named statements.
func (s *Set) All() iter.Seq2[string, *Statement] { return maps.All(s.named) }

// Len returns the number of named statements.
func (s *Set) Len() int { return len(s.named) }

// Bytes returns the size of the named statements.
func (s *Set) Bytes() int { return int(s.bytes) }

// Remember stores st under the client's name, and takes over the caller's reference to it.
func (s *Set) Remember(name string, st *Statement) {
	if name == "" {
		s.Unnamed, s.UnnamedTooLong = st, false
		return
	}
	if s.named == nil {
		s.named = make(map[string]*Statement)
	}
	s.Forget(name) // the name may still refer to an old statement that was deallocated with SQL
	s.named[name] = st
	s.count(name, st, 1)
}

// Forget removes the statement with a name, and releases it.
func (s *Set) Forget(name string) {
	if name == "" {
		s.Unnamed = nil
	} else if st := s.named[name]; st != nil {
		delete(s.named, name)
		delete(s.parsedAt, name)
		s.count(name, st, -1)
		s.registry.Release(st)
	}
}

// ForgetNamed removes all named statements. The unnamed one stays, as in DropAllPreparedStatements in commands/prepare.c.
func (s *Set) ForgetNamed() {
	for name := range s.named {
		s.Forget(name)
	}
	s.named, s.parsedAt = nil, nil
}

// entryOverhead is roughly what a stored statement needs besides its text.
const entryOverhead = 256

// count adds a named statement to the stored bytes, or with sign -1 subtracts it. The proxy's total gets the body from the
// registry instead, because sessions can share one.
func (s *Set) count(name string, st *Statement, sign int) {
	entry := len(name) + entryOverhead
	s.bytes += int32(sign * (entry + len(st.Body)))
	s.registry.storedBytes.Add(int64(sign * entry))
}

// ParsedAt returns the time of the client's Parse of a name. A copy on a connection that is older may have resolved the
// statement's object names differently, because PostgreSQL does not resolve them again when a new table shadows one.
func (s *Set) ParsedAt(name string) uint64 { return s.parsedAt[name] }

// SetParsedAt records that time.
func (s *Set) SetParsedAt(name string, at uint64) {
	if s.parsedAt == nil {
		s.parsedAt = make(map[string]uint64)
	}
	s.parsedAt[name] = at
}

// ExpireCopies makes the session prepare each of its statements again at the statement's next use. PostgreSQL itself parses
// statements again when the search path changes, including when a session's first temporary object adds the temporary schema
// to the path. The proxy cannot rely on that, because a shared connection may have the temporary schema already.
func (s *Set) ExpireCopies() {
	now := backend.Tick()
	for name := range s.named {
		s.SetParsedAt(name, now)
	}
}

// ParseUnnamed returns the statement for a Parse of the unnamed statement. Many clients parse the same text repeatedly, so the
// previous struct is used again with a new ID, unless pending messages or portals may still refer to it.
func (s *Set) ParseUnnamed(parseContext string, body []byte, ddlCount uint64, mayBeInUse bool) *Statement {
	st := s.Unnamed
	if st == nil || mayBeInUse || st.ParseContext != parseContext || !bytes.Equal(st.Body, body) {
		st = NewUnnamed(parseContext, body)
	} else {
		st.ID = nextID()
		st.HadConflict.Store(false)
		st.database.Store(0)
	}
	if st.ddlCount = ddlCount; st.Analyzed {
		st.Analyzed = false
		st.resultType.Store(nil)
		st.inferredTypes.Store(nil)
	}
	return st
}

// Context is what a session's statements are prepared under.
type Context struct {
	Key, PrivateKey string // the parse contexts for statements that may be shared, and that may not
	Settings        *backend.Settings
	DDLCount        uint64
}

// ChangeSearchPath replaces the statements by those of a new context, because PostgreSQL resolves their names again
// (RevalidateCachedQuery in utils/cache/plancache.c). They keep their types, as on a server. It calls pause now and then.
func (s *Set) ChangeSearchPath(c Context, pause func()) {
	const bytesPerPause = 256 << 10
	read := 0
	for name, st := range s.named {
		if read += len(st.Body); read > bytesPerPause {
			pause()
			read = 0
		}
		replacement := s.registry.acquireReplacement(st, &c)
		s.named[name] = replacement
		s.count(name, st, -1)
		s.count(name, replacement, 1)
		s.registry.Release(st)
	}
	s.ExpireCopies()
	if s.Unnamed != nil {
		s.Unnamed = NewUnnamed(s.Unnamed.ParseContext, s.Unnamed.portableBody())
	}
}

func (r *Registry) acquireReplacement(st *Statement, c *Context) *Statement {
	mark, body, result := "", st.portableBody(), st.resultType.Load()
	if st.IsProxyExplain() {
		mark = ExplainMark
	}
	replacement := r.Acquire(c.Key+mark, c.Settings, body, c.DDLCount)
	if result != nil && st.Analyzed && !storeOnce(&replacement.resultType, *result) {
		r.Release(replacement)
		replacement = r.AcquirePrivate(c.PrivateKey+mark, c.Settings, body, c.DDLCount)
		replacement.resultType.Store(result)
	}
	replacement.paramDescription.CompareAndSwap(nil, st.paramDescription.Load())
	return replacement
}

// NameCache interns recently bound statement names. Clients bind the same names repeatedly, so this
// avoids allocating a string for each Bind.
type NameCache [64]string

// Intern returns the name as a string.
func (n *NameCache) Intern(name []byte) string {
	if len(name) == 0 || len(name) > 64 { // do not keep long names in memory
		return string(name)
	}
	known := &n[int(name[len(name)-1])%len(n)] // hash on the last byte, because most statement names end in a number
	if *known != string(name) {
		*known = string(name)
	}
	return *known
}
