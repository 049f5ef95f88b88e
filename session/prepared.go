package session

import (
	"bytes"
	"strings"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/querystats"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// preparedStatements holds a session's prepared statements under the client's names.
type preparedStatements struct {
	statements     map[string]*statement // keyed by the client's name
	parsedAt       map[string]uint64     // logical time (backend.Tick) of the client's Parse of each statement, keyed by name
	unnamed        *statement
	portalPurposes map[string]portalPurpose // the portals whose rows the proxy replaces, by name
	statementBytes int32                    // size of the named statements; see countStatement
	excessBytes    int32                    // see updateExcessBytes
}

// step is one protocol message that awaits a response, from the server or from the proxy. The steps
// of a request form a queue: the server's next message always belongs to the first pending step.
type step struct {
	typ        byte
	action     stepAction
	off        int // offset of the message in the client's input buffer, valid until the batch is consumed; see also purposeCheckResultType
	size       int
	stmt       *statement // the statement that a Parse, Bind, Describe or Close refers to
	name       string     // the client's name for the statement; see also purposeShowVariable
	targetType byte       // 'S' or 'P' for Describe and Close: statement or portal
	form       messageForm
	purpose    stepPurpose
	nameChange nameChange
	result     resultKind // where the result of an internal query is stored

	applied             bool // the effect of this Parse or Close is already recorded in the session's statement list
	responseDiscarded   bool // the client has not received the response of the attempt that set applied, nor of a later one
	rejectedAsMalformed bool // the server may have rejected the message as unreadable, without any effect
	followsSet          bool // the Parse may run under settings that the proxy does not know, and must ask for
	suspended           bool // the Execute ended with PortalSuspended
	setsUnnamed         bool // the message replaces or drops the connection's unnamed statement; unnamedID is the new statement's ID
	unnamedID           uint64

	query *querystats.Entry // statistics entry for the statement that a Query or Bind runs
	// the portal of a Bind, Execute or Close; set while the transaction is being recorded for
	// replay on another server
	portal *txn.Portal

	errorOverride []byte // ErrorResponse to send to the client in place of the server's
}

// messageForm says why a client message needs special handling, if it does.
type messageForm uint8

const (
	formNormal          messageForm = iota
	formMalformed                   // forwarded unchanged, so that the server reports the error
	formLongParse                   // a Parse too long for the proxy to store, so the statement exists on one connection only
	formDuplicateName               // a Parse of a statement name that is already in use; the server must report the error
	formMaybeUnreadable             // a Query or FunctionCall that the server may be unable to decode
	formBlocked                     // a Query or Bind of a statement that an administrator has blocked
)

// stepPurpose marks a protocol message whose response needs special handling by the proxy, and says
// which kind.
type stepPurpose uint8

const (
	purposeNone         stepPurpose = iota
	purposeExplain                  // the client's EXPLAIN (LSNPROXY), whose rows the proxy replaces
	purposeShowVariable             // the client's SHOW of the proxy variable in step.name, likewise
	purposeSyncSettings             // applies the session's settings; if it fails, the batch does not run
	// the last message that applies settings, if they are applied in the same transaction as the
	// client's statement
	purposeEndSyncSettings
	purposeSetApplicationName // only sets application_name; the batch runs even if it fails
	purposeReadSettings       // queries the current values of settings
	purposeInternalQuery      // part of the proxy's own query; its errors are hidden from the client
	// compares a statement's result type with the recorded one. Until then, the output for the server
	// stops when cycle.sentBytes reaches step.off.
	purposeCheckResultType
)

// syncsSettings reports whether the message is one that the proxy sends to apply the session's
// settings to the connection.
func (st *step) syncsSettings() bool {
	return st.purpose == purposeSyncSettings || st.purpose == purposeEndSyncSettings || st.purpose == purposeSetApplicationName
}

// nameChange records how a message changed the proxy's list of statements that are prepared on a
// connection under the client's own names. It is used to revert the change if the server skips the
// message.
type nameChange uint8

const (
	namesUnchanged nameChange = iota
	namesExposed              // the connection switched from the proxy's shared statement names to the client's own names
	nameAdded                 // a Parse added the statement name to the connection
	nameRemoved               // a Close removed the statement name from the connection
)

// stepBody returns the body of the client message that st describes. The message must still be in
// the client's input buffer.
func (s *session) stepBody(st *step) []byte {
	return wire.Body(s.clientIn.Bytes()[st.off : st.off+st.size])
}

// stepAction says how the proxy handles the response to a protocol message.
type stepAction uint8

const (
	actionForward stepAction = iota // forward the server's response to the client
	actionConsume                   // internal message: the proxy consumes the response
	actionRespond                   // not sent to the server: the proxy responds itself
)

// statement is a prepared statement. Sessions on different event loops may share a named statement,
// so its caches are atomic, and refs changes only under statementRegistry.mu.
type statement struct {
	id      uint64
	name    string         // name on the servers; empty for an unnamed statement
	body    []byte         // the part of the Parse message after the name: SQL text and parameter types
	textLen int            // length of the SQL text at the start of body
	hint    *variable.Hint // routing hint in the text, or nil

	class            atomic.Pointer[cachedClass]
	otherClass       [2]atomic.Pointer[cachedOtherClass] // one for each value of standard_conforming_strings
	resultType       atomic.Pointer[string]              // result type at the first Parse; nil if unknown
	inferredTypes    atomic.Pointer[string]              // parameter types at the first Parse, encoded as in a Parse message; nil if unknown
	paramDescription atomic.Pointer[string]              // the server's ParameterDescription; stored only if there are no result rows
	database         atomic.Uint32                       // OID of the database that those types belong to; 0 if unknown
	accepted         atomic.Pointer[parseAcceptance]
	parseContext     string            // identifies the settings that affect parsing
	settings         *backend.Settings // the session's settings.AtParse at the first Parse
	localPath        *string           // search_path at the first Parse, if a transaction may have had its own
	refs             int               // number of references from sessions; guarded by statementRegistry.mu
	hadConflict      atomic.Bool       // a follower has cancelled the statement for a recovery conflict
	unnamed          bool
	analyzed         bool        // route.IsAnalyzedAtParse; for an unnamed statement, set with its types
	hasConstants     bool        // the statement is named, and route.ConstantSettings may affect it
	ascii            bool        // the text has only ASCII characters
	ddlCount         uint64      // number of schema changes seen in the database when the statement was first parsed
	shared           atomic.Bool // the statement is in the registry; changes only under statementRegistry.mu
	stored           *storedBody // owns the body of a named statement

	unusualFingerprint atomic.Pointer[route.Fingerprint] // the statement's fingerprint if it was parsed under non-default syntax settings; otherwise nil
}

// SQL implements txn.Statement.
func (st *statement) SQL() []byte { return st.body[:st.textLen] }

// parameterTypes returns the encoded list of parameter types from the statement's Parse message.
func (st *statement) parameterTypes() []byte { return st.body[min(st.textLen+1, len(st.body)):] }

// cachedClass caches the routing classification of a statement for one version of the catalog.
type cachedClass struct {
	catalogID    uint64 // identifies the catalog; a pointer would keep an outdated catalog in memory
	class        route.Class
	fingerprint  route.Fingerprint
	isSimpleRead bool // the statement only reads, and is not an EXPLAIN (LSNPROXY)
}

// classifyWithCatalog returns the statement's class according to catalog c. The result is cached until the
// catalog changes.
func (st *statement) classifyWithCatalog(c *route.Catalog) *cachedClass {
	if k := st.class.Load(); k != nil && k.catalogID == c.ID() {
		return k
	}
	k := &cachedClass{catalogID: c.ID()}
	k.class, k.fingerprint = identify(st.SQL(), true, c)
	c.ApplyParameterTypes(&k.class, st.parameterTypes())
	k.isSimpleRead = route.Mere(st.SQL(), &k.class) && !st.isProxyExplain()
	st.class.Store(k)
	return k
}

// parseAcceptance records that a server parsed a statement without error. The record is valid only
// for sessions with the same user and startup parameters, and only until the catalog changes.
type parseAcceptance struct {
	fingerprint string
	generation  uint64
}

// hasServerAcceptedParse reports whether a server has parsed the statement without error for the same user
// and startup parameters, with no DDL since. If so, and no connection is free, the proxy responds
// to the Parse itself and sends the statement to a server at the first Bind. pgbench needs this: it
// blocks on a Parse while its other clients' open transactions hold all server connections.
func (s *session) hasServerAcceptedParse(st *statement) bool {
	p := st.accepted.Load()
	return p != nil && p.fingerprint == s.connSpec.fingerprint && p.generation == s.db.Generation() && st.shared.Load()
}

// recordServerAcceptedParse records that a server parsed a shared prepared statement without error. It does
// nothing if the session is pinned. A statement that depends on its transaction's settings or DDL is
// private to the session (statementSharingKey), and is not recorded either.
func (s *session) recordServerAcceptedParse(st *statement) {
	if st.shared.Load() && s.pins == route.PinNone && strings.TrimSuffix(st.parseContext, explainMark) == s.parseContext && !s.hasServerAcceptedParse(st) {
		st.accepted.Store(&parseAcceptance{fingerprint: s.connSpec.fingerprint, generation: s.db.Generation()})
	}
}

// nameCache interns recently bound statement names. Clients bind the same names repeatedly, so this
// avoids allocating a string for each Bind.
type nameCache [64]string

func (n *nameCache) intern(name []byte) string {
	if len(name) == 0 || len(name) > 64 { // do not keep long names in memory
		return string(name)
	}
	known := &n[int(name[len(name)-1])%len(n)] // hash on the last byte, because most statement names end in a number
	if *known != string(name) {
		*known = string(name)
	}
	return *known
}

// statementPrefix is the prefix of the proxy's statement names on the servers. Clients are unlikely
// to use it by accident.
const statementPrefix = "lsnproxy:"

var lastStatementID atomic.Uint64

func init() { lastStatementID.Store(sentinelStatement.id) }

// hasParseTimeConstant reports whether the text may contain a constant whose value depends on when
// it is parsed: a special date or time such as 'now' or 'today' ("Date/Time Input" in the manual),
// or an object name that is converted to an OID ('t'::regclass).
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

// newUnnamedStatement creates an unnamed statement. Unnamed statements are never shared.
func newUnnamedStatement(parseContext string, body []byte) *statement {
	st := newStatement(parseContext, bytes.Clone(body))
	st.unnamed = true
	return st
}

func newNamedStatement(parseContext string, settings *backend.Settings, body *storedBody, ddlCount uint64) *statement {
	st := newStatement(parseContext, body.bytes)
	st.name, st.settings, st.stored, st.ddlCount = statementName(st.id), settings, body, ddlCount
	st.analyzed = route.IsAnalyzedAtParse(st.SQL())
	st.hasConstants = settings != nil && dependsOnConstantSettings(st.SQL())
	return st
}

func newStatement(parseContext string, body []byte) *statement {
	text, _, _ := wire.CString(body)
	return &statement{id: lastStatementID.Add(1), body: body, textLen: len(text), ascii: isASCII(text), hint: variable.ParseHint(text), parseContext: parseContext}
}

// reuseOrCreateUnnamedStatement returns the statement for a Parse of the unnamed statement. Many clients
// parse the same text repeatedly. In that case the previous struct is reused with a new ID.
func (s *session) reuseOrCreateUnnamedStatement(parseContext string, body []byte) *statement {
	st := s.unnamed
	if st == nil || s.txn.IsOpen() || len(s.cycle.steps) > 0 || st.parseContext != parseContext || !bytes.Equal(st.body, body) {
		st = newUnnamedStatement(parseContext, body) // pending messages or portals may still refer to the old statement
	} else {
		st.id = lastStatementID.Add(1)
		st.hadConflict.Store(false)
		st.database.Store(0)
	}
	if st.ddlCount = s.db.ChangeCount(); st.analyzed {
		st.analyzed = false
		st.resultType.Store(nil)
		st.inferredTypes.Store(nil)
	}
	return st
}

// rememberStatement stores st under the client's name. The session takes over the caller's
// reference to st.
func (s *session) rememberStatement(name string, st *statement) {
	if name == "" {
		s.unnamed, s.unnamedTooLong = st, false
		return
	}
	if s.statements == nil {
		s.statements = make(map[string]*statement)
	}
	s.forgetStatement(name) // the name may still refer to an old statement that was deallocated with SQL
	s.statements[name] = st
	s.countStatement(name, st, 1)
}

// forgetStatement removes the statement with this name from the session and releases it.
func (s *session) forgetStatement(name string) {
	if name == "" {
		s.unnamed = nil
		return
	}
	if st := s.statements[name]; st != nil {
		delete(s.statements, name)
		delete(s.parsedAt, name)
		s.countStatement(name, st, -1)
		s.db.statements.release(st)
	}
}

// forgetNamedStatements removes all of the session's named statements. The unnamed statement stays,
// as in DropAllPreparedStatements in commands/prepare.c.
func (s *session) forgetNamedStatements() {
	for name, st := range s.statements {
		s.countStatement(name, st, -1)
		s.db.statements.release(st)
	}
	s.statements, s.parsedAt = nil, nil
}
