package clientsettings

import (
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"
	"unique"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
)

// State holds the settings that a session applies to each connection that it uses.
type State struct {
	Current             *backend.Settings // as of the last time that the session was idle
	Syntax              sqltext.Syntax
	DefaultSerializable bool // default_transaction_isolation is serializable, which followers do not support
	InTxn               TxnState
	Timeouts            Timeouts
	Reported            map[string]string // last reported values that differ from the session's defaults, by lower-case name
	Dirty               string            // space-separated names of settings to query once the session is idle
	ParseContext        string            // encoded values of the settings that affect how statements are parsed
	SearchPath          string            // the value of search_path

	deferred *deferredReports // nil if there are none
}

// Restore returns the state of a session that another process has handed over.
func Restore(current *backend.Settings, reported map[string]string) State {
	s := State{Current: current, Reported: reported, Syntax: sqltext.DefaultSyntax}
	for _, name := range []string{StandardStrings, "client_encoding"} {
		if value, known := s.LastReported(name); known {
			s.Syntax.ApplyParameter(name, value)
		}
	}
	return s
}

// A session whose settings exceed these limits keeps the connection that has them.
const (
	MaxBytes    = 1 << 20   // for the settings of one session
	MaxDirtyLen = 128 << 10 // for the names of the settings that one transaction changes

	entryOverhead = 256 // roughly what a stored setting needs besides its text
)

// TxnState says what became of changes that outlast a transaction, since the session was last idle.
type TxnState uint8

const (
	Unchanged TxnState = iota
	Changed
	Committed // as by COMMIT AND CHAIN, so that only the held connection has their values
)

// WouldExceedLimit reports whether a statement changes a setting that the proxy may not store.
// That pins the session, so the statement must run on the leader.
func (s *State) WouldExceedLimit(class *route.Class) bool {
	added := len(class.Sets)
	for name := range strings.FieldsSeq(class.Made()) {
		if !s.hasCustom(name) {
			added += len(name) + 1
		}
	}
	return added > 0 && (len(s.Dirty)+added+2 > MaxDirtyLen || class.Reset == route.ResetNone && TooLarge(s.Current))
}

// TooLarge reports whether a session has as many settings as the proxy stores.
func TooLarge(settings *backend.Settings) bool {
	size := 0
	for name, value := range settings.Values {
		size += len(name) + len(value) + entryOverhead
	}
	return size > MaxBytes
}

// UpdateDerived caches the values that are derived from the settings and needed for every statement. Its arguments are the
// fingerprint of the session's login, and ParserKey of its settings.
func (s *State) UpdateDerived(login, parseContext string) {
	s.DefaultSerializable = s.Current.Values["default_transaction_isolation"] == "serializable"
	s.SearchPath, s.Timeouts = s.Current.Of("search_path"), parseTimeouts(s.Current)
	if len(parseContext) > entryOverhead { // every statement keeps its context, and search_path can be very long
		parseContext = fmt.Sprintf("%x", sha256.Sum256([]byte(parseContext)))
	}
	// The login role determines what "$user" means, and client_encoding determines how the names of
	// result columns are sent.
	s.ParseContext = unique.Make(login + "\x00" + s.Current.Of("client_encoding") + "\x00" + parseContext).Value()
}

// ParserKey returns a key of the settings that affect how a statement is parsed.
func ParserKey(settings *backend.Settings) string {
	return setting.ParserSettingsKey(func(name string) (string, bool) {
		if value, ok := settings.Values[name]; ok || name == "session_authorization" {
			return value, ok
		}
		return settings.Base(name) // the default may differ between sessions that logged in at different times
	})
}

// HasAll reports whether the session has set all of the named settings. If so, they have the
// same values on every node.
func (s *State) HasAll(names string) bool {
	for name := range strings.FieldsSeq(names) {
		if _, ok := s.Current.Values[name]; !ok {
			return false
		}
	}
	return true
}

// HasVariable reports whether an earlier request may have given the proxy variable a value on the server.
func (s *State) HasVariable(name string) bool {
	_, carried := s.Current.Values[variable.Prefix+name]
	return carried || route.HasSetting(s.Dirty, variable.Prefix+name)
}

// ReadOnly is the setting that makes a session read-only.
const ReadOnly = "default_transaction_read_only"

// PrivateKey returns a parse context (the key under which prepared statements are shared)
// that no other session has.
func (s *State) PrivateKey(pid uint32) string {
	return s.ParseContext + "\x00" + strconv.Itoa(int(pid))
}
