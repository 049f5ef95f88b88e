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

// preparedStatements are a session's statements, as the client knows them.
type preparedStatements struct {
	statements     map[string]*statement // by name
	parsedAt       map[string]uint64     // the backend.Tick of each one's Parse (resolution.go)
	unnamed        *statement
	unnamedTooLong bool            // the unnamed statement was too long to be remembered: conn has it
	explainPortals map[string]bool // the portals that are an EXPLAIN (LSNPROXY)
}

// step is one message that a server answers, or that we answer in its place.
// A cycle's steps form the queue of answers due: the first is always the one
// the next message from the server belongs to.
type step struct {
	typ        byte
	action     stepAction
	off        int // where the client's message is in the buffer, while it is there
	size       int
	stmt       *statement // Parse, Bind, Describe and Close of a statement
	name       string     // what the client calls the statement
	targetType byte       // 'S' or 'P' for Describe and Close: statement or portal
	form       messageForm
	purpose    stepPurpose
	nameChange nameChange

	applied             bool // Parse whose statement the session now knows
	rejectedAsMalformed bool // the server may have rejected the message as unreadable, without any effect
	suspended           bool // Execute that has not come to the end of its portal
	setsUnnamed         bool // changes what the connection's unnamed slot holds, to slot
	unnamedID           uint64

	portal *portal // Bind, Execute and Close of one, in a transaction on a follower

	errorOverride []byte // the error that the client gets for a statement that must not or cannot be run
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

// stepBody returns the body of the client's message that a step is about, while it is in the buffer.
func (s *session) stepBody(st *step) []byte {
	return wire.Body(s.clientIn.Bytes()[st.off : st.off+st.size])
}

// stepAction says who learns of the answer to a step.
type stepAction uint8

const (
	actionForward stepAction = iota // the server's answer goes to the client
	actionConsume                   // we asked; the client does not hear of it
	actionRespond                   // the server is not asked: we answer
)

// statement is a prepared statement as the client knows it.
type statement struct {
	id      uint64
	name    string         // on the servers; empty for an unnamed one
	body    []byte         // of the Parse message after the name: text and parameter types
	textLen int            // of the text in it
	hint    *variable.Hint // in the text, for the proxy

	class            atomic.Pointer[cachedClass]
	resultType       atomic.Pointer[string] // its result type when it was first prepared (replan.go); nil: not known
	paramDescription atomic.Pointer[string] // the server's ParameterDescription, if there was no result
	accepted         atomic.Pointer[parseAcceptance]
	parseContext     string            // of the settings it was prepared under
	settings         *backend.Settings // these
	refs             int               // sessions that know it; under the database's lock
	hadConflict      atomic.Bool       // a follower has cancelled it for its replay's sake
	unnamed          bool
	ddlCount         uint64 // count of schema changes when it was first prepared
	shared           bool
}

func (st *statement) text() []byte { return st.body[:st.textLen] }

// parameterTypes returns the rest of the Parse message after the text.
func (st *statement) parameterTypes() []byte { return st.body[min(st.textLen+1, len(st.body)):] }

// cachedClass is a statement's class by one catalog.
type cachedClass struct {
	catalogID    uint64 // its ID: a pointer would keep an old catalog in memory
	class        route.Class
	isSimpleRead bool // it is a mere read, and says nothing to the proxy
}

// classFor returns the statement's class, worked out once per catalog.
func (st *statement) classFor(c *route.Catalog) *cachedClass {
	if k := st.class.Load(); k != nil && k.catalogID == c.ID() {
		return k
	}
	k := &cachedClass{catalogID: c.ID(), class: route.Classify(st.text(), true, c)}
	c.ApplyParameterTypes(&k.class, st.parameterTypes())
	k.isSimpleRead = route.Mere(st.text(), &k.class) && !st.isProxyExplain()
	st.class.Store(k)
	return k
}

// parseAcceptance says that a server has accepted a statement, from a session with these
// login data, and that no definition has changed since.
type parseAcceptance struct {
	fingerprint string
	generation  uint64
}

// isParseAccepted reports whether a server has accepted the statement from a session like this one. A Parse
// of it is answered without a server if no connection is free. The server then sees it
// with the first Bind. Clients count on that: pgbench prepares the statements of
// one connection while transactions of others, which it has to go on with
// itself, hold all server connections.
func (s *session) isParseAccepted(st *statement) bool {
	p := st.accepted.Load()
	return p != nil && p.fingerprint == s.connSpec.fingerprint && p.generation == s.db.Generation() && st.shared
}

// markParseAccepted notes that the server of this session has accepted the statement.
func (s *session) markParseAccepted(st *statement) {
	if st.shared && s.pins == route.PinNone && s.txnStatus == wire.Idle && !s.isParseAccepted(st) {
		st.accepted.Store(&parseAcceptance{fingerprint: s.connSpec.fingerprint, generation: s.db.Generation()})
	}
}

// nameCache are those of statements that were bound lately: clients bind the same ones again and
// again, and a name that is here is not made anew.
type nameCache [64]string

func (n *nameCache) intern(name []byte) string {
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

var lastStatementID atomic.Uint64

func init() { lastStatementID.Store(sentinelStatement.id) }

// statementRegistry is what the sessions of a database have prepared: sessions that
// prepare the same text share one entry, and so share what is prepared on the
// server connections.
type statementRegistry struct {
	mu     sync.Mutex
	byBody map[string]*statement
}

// acquire returns the entry for a Parse body, with one more reference. Two sessions
// share an entry only if preparing it twice would have come to the same: no
// definition has changed in between, their settings give it the same meaning, and nothing in the text is evaluated when
// it is prepared.
func (s *statementRegistry) acquire(parseContext string, settings *backend.Settings, body []byte, ddlCount uint64) *statement {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := s.byBody[parseContext+string(body)]
	if st == nil || st.ddlCount != ddlCount {
		st = newNamedStatement(parseContext, settings, body, ddlCount)
		if !hasParseTimeConstant(body) {
			s.shareLocked(st)
		}
	}
	st.refs++
	return st
}

func (s *statementRegistry) shareLocked(st *statement) {
	if s.byBody == nil {
		s.byBody = make(map[string]*statement)
	}
	st.shared = true
	s.byBody[st.parseContext+string(st.body)] = st
}

// release gives a reference back.
func (s *statementRegistry) release(st *statement) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if st.refs--; st.refs == 0 {
		s.unshareLocked(st)
	}
}

// unshare keeps later sessions from using this entry: what was prepared of it
// is out of date.
func (s *statementRegistry) unshare(st *statement) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unshareLocked(st)
}

func (s *statementRegistry) unshareLocked(st *statement) {
	if key := st.parseContext + string(st.body); s.byBody[key] == st {
		delete(s.byBody, key)
	}
	st.shared = false
}

// hasParseTimeConstant reports whether a text may hold a constant whose value depends
// on when it is prepared: the special dates and times ("Date/Time Input" in the
// manual: 'now', 'today' ...), or the name of an object that stands for its
// number ('t'::regclass).
func hasParseTimeConstant(body []byte) bool {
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

// newUnnamedStatement makes the entry of an unnamed statement, which is not shared.
func newUnnamedStatement(parseContext string, body []byte) *statement {
	st := newStatement(parseContext, body)
	st.unnamed = true
	return st
}

func newNamedStatement(parseContext string, settings *backend.Settings, body []byte, ddlCount uint64) *statement {
	st := newStatement(parseContext, body)
	st.name, st.settings, st.ddlCount = statementName(st.id), settings, ddlCount
	return st
}

func newStatement(parseContext string, body []byte) *statement {
	text, _, _ := wire.CString(body)
	return &statement{id: lastStatementID.Add(1), body: append([]byte(nil), body...), textLen: len(text), hint: variable.ParseHint(text), parseContext: parseContext}
}

// unnamedStatementFor returns the entry for a Parse of the unnamed statement. Many clients send one text
// again and again, each time to be prepared anew: that is the last entry under another number.
func (s *session) unnamedStatementFor(parseContext string, body []byte) *statement {
	st := s.unnamed
	if st == nil || s.txnStatus != wire.Idle || len(s.cycle.steps) > 0 || st.parseContext != parseContext || !bytes.Equal(st.body, body) {
		return newUnnamedStatement(parseContext, body) // others may still look at that one
	}
	st.id = lastStatementID.Add(1)
	st.hadConflict.Store(false)
	return st
}

// rememberStatement makes name stand for st, which the session has a reference of.
func (s *session) rememberStatement(name string, st *statement) {
	if name == "" {
		s.unnamed, s.unnamedTooLong = st, false
		return
	}
	if s.statements == nil {
		s.statements = make(map[string]*statement)
	}
	s.forgetStatement(name) // what SQL has deallocated
	s.statements[name] = st
}

// forgetStatement makes name stand for nothing.
func (s *session) forgetStatement(name string) {
	if name == "" {
		s.unnamed = nil
		return
	}
	if st := s.statements[name]; st != nil {
		delete(s.statements, name)
		delete(s.parsedAt, name)
		s.db.statements.release(st)
	}
}

// forgetNamedStatements drops all of the session's statements that have names: nothing but
// another, or a Query, ends the one that has none (DropAllPreparedStatements in
// commands/prepare.c).
func (s *session) forgetNamedStatements() {
	for _, st := range s.statements {
		s.db.statements.release(st)
	}
	s.statements, s.parsedAt = nil, nil
}
