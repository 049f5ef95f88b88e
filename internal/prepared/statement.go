package prepared

import (
	"bytes"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Statement is a prepared statement. Sessions on different event loops may share a named one, so what changes in it is atomic.
// The exported fields must not be modified.
type Statement struct {
	ID      uint64
	Name    string // on the servers; empty for an unnamed statement
	Body    []byte // the part of the Parse message after the name: SQL text and parameter types
	Unnamed bool
	ASCII   bool // the text has only ASCII characters

	ParseContext string            // identifies the settings that affect parsing
	Settings     *backend.Settings // the session's Settings.AtParse at the first Parse; nil for an unnamed statement
	LocalPath    *string           // search_path at the first Parse, if a transaction may have had its own
	Analyzed     bool              // route.IsAnalyzedAtParse; for an unnamed statement, set with its types
	HasConstants bool              // the statement is named, and route.ConstantSettings may affect it

	HadConflict atomic.Bool // a follower has cancelled the statement for a recovery conflict

	textLen  int
	ddlCount uint64 // number of schema changes seen in the database when the statement was first parsed
	accepted atomic.Pointer[acceptance]
	classes
	types

	shared atomic.Bool // the statement is in the registry; changes only under Registry.mu
	refs   int         // number of references from sessions; guarded by Registry.mu
	stored *storedBody // owns the body of a named statement
}

// Prefix begins the proxy's statement names on the servers. Clients are unlikely to use it by accident.
const Prefix = "lsnproxy:"

// NameOf returns the name of a statement on the servers.
func NameOf(id uint64) string { return Prefix + strconv.FormatUint(id, 10) }

// MissingName is a statement name that exists on no connection, because IDs begin at 1.
const MissingName = Prefix + "0"

var (
	// Marker is an empty statement, so preparing it cannot fail. If it disappears from a connection, DEALLOCATE ALL has run there.
	Marker = &Statement{ID: markerID, Name: NameOf(markerID), Body: []byte{0, 0, 0}}
	// Scratch provides the name for statements that are parsed but never executed.
	Scratch = &Statement{Name: Prefix + "taken"}
)

const markerID = 1

var createdIDs atomic.Uint64

func nextID() uint64 { return markerID + createdIDs.Add(1) }

// NewUnnamed creates an unnamed statement, which is never shared.
func NewUnnamed(parseContext string, body []byte) *Statement {
	st := newStatement(parseContext, bytes.Clone(body))
	st.Unnamed = true
	return st
}

func newNamed(parseContext string, settings *backend.Settings, body *storedBody, ddlCount uint64) *Statement {
	st := newStatement(parseContext, body.bytes)
	st.Name, st.Settings, st.stored, st.ddlCount = NameOf(st.ID), settings, body, ddlCount
	st.Analyzed = route.IsAnalyzedAtParse(st.SQL())
	st.HasConstants = settings != nil && DependsOnConstantSettings(st.SQL())
	return st
}

func newStatement(parseContext string, body []byte) *Statement {
	text, _, _ := wire.CString(body)
	st := &Statement{ID: nextID(), Body: body, textLen: len(text), ASCII: sqltext.IsASCII(text), ParseContext: parseContext}
	st.hint = variable.ParseHint(text)
	return st
}

// SQL returns the statement's text.
func (st *Statement) SQL() []byte { return st.Body[:st.textLen] }

// parameterTypes returns the encoded list of parameter types from the statement's Parse message.
func (st *Statement) parameterTypes() []byte { return st.Body[min(st.textLen+1, len(st.Body)):] }

// ExplainMark ends the parse context of an EXPLAIN (LSNPROXY), so that it is not shared with the ordinary EXPLAIN that it is
// rewritten to.
const ExplainMark = "\x00explain"

// IsProxyExplain reports whether the statement has that mark.
func (st *Statement) IsProxyExplain() bool { return strings.HasSuffix(st.ParseContext, ExplainMark) }

// IsShared reports whether other sessions can get the statement from the registry.
func (st *Statement) IsShared() bool { return st.shared.Load() }

// SetParseSettings replaces the settings of a private statement by those that its server has reported.
func (st *Statement) SetParseSettings(settings *backend.Settings, searchPath *string) {
	st.Settings, st.LocalPath = settings, searchPath
}

// acceptance records that a server has parsed a statement without error.
type acceptance struct {
	login      string
	generation uint64
}

// IsAccepted reports whether a server has parsed the shared statement without error, for a login with that fingerprint and
// in that generation of the catalog.
func (st *Statement) IsAccepted(login string, generation uint64) bool {
	p := st.accepted.Load()
	return p != nil && *p == acceptance{login, generation} && st.IsShared()
}

// RecordAccepted makes IsAccepted true, if the statement is shared under the given parse context.
func (st *Statement) RecordAccepted(parseContext, login string, generation uint64) {
	if st.IsShared() && strings.TrimSuffix(st.ParseContext, ExplainMark) == parseContext && !st.IsAccepted(login, generation) {
		st.accepted.Store(&acceptance{login, generation})
	}
}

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

// DependsOnConstantSettings reports whether route.ConstantSettings may affect the meaning of a prepared
// statement: it may have a string constant or NULL (transform_null_equals). Unless the server analyzes the
// statement at its Parse, only the meaning of a backslash is decided then.
func DependsOnConstantSettings(text []byte) bool {
	if !route.IsAnalyzedAtParse(text) {
		return hasStringConstant(text) && bytes.IndexByte(text, '\\') >= 0
	}
	return hasStringConstant(text) || bytes.Contains(bytes.ToLower(text), []byte("null"))
}

// hasStringConstant reports whether the text may contain a string constant, in single or dollar quotes.
func hasStringConstant(text []byte) bool {
	for i, c := range text {
		if c == '\'' || c == '$' && i+1 < len(text) && (text[i+1] < '0' || text[i+1] > '9') {
			return true
		}
	}
	return false
}
