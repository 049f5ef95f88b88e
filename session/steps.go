package session

import (
	"bytes"
	"sync"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// prepared are a session's statements, as the client knows them.
type prepared struct {
	statements map[string]*statement // by name
	parsedAt   map[string]uint64     // the backend.Tick of each one's Parse (resolution.go)
	unnamed    *statement
	longName   bool            // the unnamed statement was too long to be remembered: conn has it
	explained  map[string]bool // the portals that are an EXPLAIN (LSNPROXY)
}

// step is one message that a server answers, or that we answer in its place.
// A cycle's steps form the queue of answers due: the first is always the one
// the next message from the server belongs to.
type step struct {
	typ        byte
	act        act
	off        int // where the client's message is in the buffer, while it is there
	size       int
	stmt       *statement // Parse, Bind, Describe and Close of a statement
	name       string     // what the client calls the statement
	wants      byte       // 'S' or 'P' for Describe and Close: statement or portal
	form       messageForm
	purpose    stepPurpose
	nameChange nameChange

	done      bool // Parse whose statement the session now knows
	unfit     bool // the server may have rejected the message as unreadable, without any effect
	suspended bool // Execute that has not come to the end of its portal
	fills     bool // changes what the connection's unnamed slot holds, to slot
	slot      uint64

	portal *portal // Bind, Execute and Close of one, in a transaction on a follower

	refused []byte // the error that the client gets for a statement that must not or cannot be run
}

// messageForm says why a client message needs special handling, if it does.
type messageForm uint8

const (
	formNormal          messageForm = iota
	formMalformed                   // forwarded unchanged, so that the server reports the error
	formLongParse                   // a Parse too long to store: only this connection knows the statement
	formDuplicateName               // a Parse of a name in use: the server must report the error
	formMaybeUnreadable             // a Query or FunctionCall that the server may be unable to decode
)

// stepPurpose identifies the steps whose responses the proxy treats specially.
type stepPurpose uint8

const (
	purposeNone               stepPurpose = iota
	purposeExplain                        // the client's EXPLAIN (LSNPROXY), whose rows the proxy replaces
	purposeSyncSettings                   // applies the session's settings; if it fails, the batch does not run
	purposeEndSyncSettings                // the last such step, when they run in the transaction of the client's statement
	purposeSetApplicationName             // only sets application_name; the batch runs even if it fails
	purposeReadSettings                   // queries the current values of settings
	purposeInternalQuery                  // part of the proxy's own query; its errors are hidden from the client
)

// syncsSettings reports whether the step applies the session's settings to the connection.
func (st *step) syncsSettings() bool {
	return st.purpose == purposeSyncSettings || st.purpose == purposeEndSyncSettings || st.purpose == purposeSetApplicationName
}

// nameChange records how a step changed the connection's set of client-named statements, so that
// the change can be reverted if the server skips the step.
type nameChange uint8

const (
	namesUnchanged nameChange = iota
	namesExposed              // the connection switched from shared names to the client's own names
	nameAdded                 // a Parse added the step's name
	nameRemoved               // a Close removed the step's name
)

// bodyOf returns the body of the client's message that a step is about, while it is in the buffer.
func (s *session) bodyOf(st *step) []byte {
	return wire.Body(s.in.Bytes()[st.off : st.off+st.size])
}

// act says who learns of the answer to a step.
type act uint8

const (
	relay   act = iota // the server's answer goes to the client
	swallow            // we asked; the client does not hear of it
	answer             // the server is not asked: we answer
)

// statement is a prepared statement as the client knows it.
type statement struct {
	id   uint64
	name string         // on the servers; empty for an unnamed one
	body []byte         // of the Parse message after the name: text and parameter types
	end  int            // of the text in it
	hint *variable.Hint // in the text, for the proxy

	class      atomic.Pointer[classified]
	result     atomic.Pointer[string] // its result type when it was first prepared (replan.go); nil: not known
	params     atomic.Pointer[string] // the server's ParameterDescription, if there was no result
	proof      atomic.Pointer[proof]
	meaning    string            // of the settings it was prepared under
	settings   *backend.Settings // these
	refs       int               // sessions that know it; under the database's lock
	conflicted atomic.Bool       // a follower has cancelled it for its replay's sake
	unnamed    bool
	schema     uint64 // count of schema changes when it was first prepared
	shared     bool
}

func (st *statement) text() []byte { return st.body[:st.end] }

// parameterTypes returns the rest of the Parse message after the text.
func (st *statement) parameterTypes() []byte { return st.body[min(st.end+1, len(st.body)):] }

// classified is a statement's class by one catalog.
type classified struct {
	catalog uint64 // its ID: a pointer would keep an old catalog in memory
	class   route.Class
	mere    bool // it is a mere read, and says nothing to the proxy
}

// classifiedBy returns the statement's class, worked out once per catalog.
func (st *statement) classifiedBy(c *route.Catalog) *classified {
	if k := st.class.Load(); k != nil && k.catalog == c.ID() {
		return k
	}
	k := &classified{catalog: c.ID(), class: route.Classify(st.text(), true, c)}
	c.ApplyParameterTypes(&k.class, st.parameterTypes())
	k.mere = route.Mere(st.text(), &k.class) && !st.explains()
	st.class.Store(k)
	return k
}

// proof says that a server has accepted a statement, from a session with these
// login data, and that no definition has changed since.
type proof struct {
	fingerprint string
	schema      uint64
}

// proved reports whether a server has accepted the statement from a session like this one. A Parse
// of it is answered without a server if no connection is free. The server then sees it
// with the first Bind. Clients count on that: pgbench prepares the statements of
// one connection while transactions of others, which it has to go on with
// itself, hold all server connections.
func (s *session) proved(st *statement) bool {
	p := st.proof.Load()
	return p != nil && p.fingerprint == s.access.fingerprint && p.schema == s.db.Generation() && st.shared
}

// prove notes that the server of this session has accepted the statement.
func (s *session) prove(st *statement) {
	if st.shared && s.pinned == route.PinNone && s.status == wire.Idle && !s.proved(st) {
		st.proof.Store(&proof{fingerprint: s.access.fingerprint, schema: s.db.Generation()})
	}
}

// names are those of statements that were bound lately: clients bind the same ones again and
// again, and a name that is here is not made anew.
type names [64]string

func (n *names) of(name []byte) string {
	if len(name) == 0 || len(name) > 64 { // or the longest that came would stay
		return string(name)
	}
	known := &n[int(name[len(name)-1])%len(n)] // most names end in a number
	if *known != string(name) {
		*known = string(name)
	}
	return *known
}

// statementPrefix begins the names of statements on the servers. No client
// statement is named so by accident.
const statementPrefix = "lsnproxy:"

var lastStatement atomic.Uint64

func init() { lastStatement.Store(witness.id) }

// statements is what the sessions of a database have prepared: sessions that
// prepare the same text share one entry, and so share what is prepared on the
// server connections.
type statements struct {
	mu     sync.Mutex
	byBody map[string]*statement
}

// take returns the entry for a Parse body, with one more reference. Two sessions
// share an entry only if preparing it twice would have come to the same: no
// definition has changed in between, their settings give it the same meaning, and nothing in the text is evaluated when
// it is prepared.
func (s *statements) take(meaning string, settings *backend.Settings, body []byte, schema uint64) *statement {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := s.byBody[meaning+string(body)]
	if st == nil || st.schema != schema {
		st = newNamed(meaning, settings, body, schema)
		if !evaluatedEarly(body) {
			s.shareLocked(st)
		}
	}
	st.refs++
	return st
}

func (s *statements) shareLocked(st *statement) {
	if s.byBody == nil {
		s.byBody = make(map[string]*statement)
	}
	st.shared = true
	s.byBody[st.meaning+string(st.body)] = st
}

// drop gives a reference back.
func (s *statements) drop(st *statement) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if st.refs--; st.refs == 0 {
		s.unshareLocked(st)
	}
}

// unshare keeps later sessions from using this entry: what was prepared of it
// is out of date.
func (s *statements) unshare(st *statement) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unshareLocked(st)
}

func (s *statements) unshareLocked(st *statement) {
	if key := st.meaning + string(st.body); s.byBody[key] == st {
		delete(s.byBody, key)
	}
	st.shared = false
}

// evaluatedEarly reports whether a text may hold a constant whose value depends
// on when it is prepared: the special dates and times ("Date/Time Input" in the
// manual: 'now', 'today' ...), or the name of an object that stands for its
// number ('t'::regclass).
func evaluatedEarly(body []byte) bool {
	text, _, _ := wire.CString(body)
	if bytes.IndexByte(text, '\'') < 0 {
		return false
	}
	folded := bytes.ToLower(text)
	for _, word := range [...]string{"now", "today", "tomorrow", "yesterday", "reg", "\\", "u&"} {
		if bytes.Contains(folded, []byte(word)) {
			return true
		}
	}
	return false
}

// newUnnamed makes the entry of an unnamed statement, which is not shared.
func newUnnamed(meaning string, body []byte) *statement {
	st := newStatement(meaning, body)
	st.unnamed = true
	return st
}

func newNamed(meaning string, settings *backend.Settings, body []byte, schema uint64) *statement {
	st := newStatement(meaning, body)
	st.name, st.settings, st.schema = statementName(st.id), settings, schema
	return st
}

func newStatement(meaning string, body []byte) *statement {
	text, _, _ := wire.CString(body)
	return &statement{id: lastStatement.Add(1), body: append([]byte(nil), body...), end: len(text), hint: variable.HintOf(text), meaning: meaning}
}

// unnamedOf returns the entry for a Parse of the unnamed statement. Many clients send one text
// again and again, each time to be prepared anew: that is the last entry under another number.
func (s *session) unnamedOf(meaning string, body []byte) *statement {
	st := s.unnamed
	if st == nil || s.status != wire.Idle || len(s.cycle.steps) > 0 || st.meaning != meaning || !bytes.Equal(st.body, body) {
		return newUnnamed(meaning, body) // others may still look at that one
	}
	st.id = lastStatement.Add(1)
	st.conflicted.Store(false)
	return st
}

// learn makes name stand for st, which the session has a reference of.
func (s *session) learn(name string, st *statement) {
	if name == "" {
		s.unnamed, s.longName = st, false
		return
	}
	if s.statements == nil {
		s.statements = make(map[string]*statement)
	}
	s.forget(name) // what SQL has deallocated
	s.statements[name] = st
}

// forget makes name stand for nothing.
func (s *session) forget(name string) {
	if name == "" {
		s.unnamed = nil
		return
	}
	if st := s.statements[name]; st != nil {
		delete(s.statements, name)
		delete(s.parsedAt, name)
		s.db.statements.drop(st)
	}
}

// forgetStatements drops all of the session's statements that have names: nothing but
// another, or a Query, ends the one that has none (DropAllPreparedStatements in
// commands/prepare.c).
func (s *session) forgetStatements() {
	for _, st := range s.statements {
		s.db.statements.drop(st)
	}
	s.statements, s.parsedAt = nil, nil
}
