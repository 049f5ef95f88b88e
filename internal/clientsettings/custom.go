package clientsettings

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
)

// A custom setting does not exist until it is set ("Customized Options" in the PostgreSQL manual).
// From then on it exists until the server session ends, at least as an empty string, because
// PostgreSQL cannot undefine it. A session that has defined a custom setting applies it to each
// connection, and other sessions must not see it. So once any session has read a custom setting
// without defining it, a connection that has the setting is closed rather than given to a session
// that lacks it. Until such a read happens, no connection is closed.
//
// Settings made by a login trigger (PostgreSQL 17) belong to the session from the start. A
// trigger's custom settings cannot be listed, so with login triggers a connection on which another
// session has defined a custom setting is always closed.

// maxCustomNames limits two sets of custom setting names: those remembered for a database, and
// those that other sessions may have defined on one connection.
const maxCustomNames = 1000

// CustomReads is the set of custom settings that statements in a database have read. It is
// safe for concurrent use. When it is full it is cleared, which is safe because each statement
// records its names again before it acquires a connection.
type CustomReads struct {
	mu sync.RWMutex
	// readWhileUnset maps a setting's name to whether any session has read the setting without
	// defining it.
	readWhileUnset map[string]bool
}

// record notes that a session has read the named custom setting. The argument unset is true if that
// session has not defined the setting.
func (r *CustomReads) record(name string, unset bool) {
	r.mu.RLock()
	before, known := r.readWhileUnset[name]
	r.mu.RUnlock()
	if known && (before || !unset) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.readWhileUnset == nil || len(r.readWhileUnset) >= maxCustomNames {
		r.readWhileUnset = make(map[string]bool)
	}
	r.readWhileUnset[strings.Clone(name)] = r.readWhileUnset[name] || unset
}

// Names returns the custom settings that are known to be used in the database. The
// server cannot list custom settings, so these are queried by name after dynamic SQL.
func (r *CustomReads) Names(catalog *route.Catalog) []string {
	r.mu.RLock()
	names := slices.Collect(maps.Keys(r.readWhileUnset))
	r.mu.RUnlock()
	if catalog != nil {
		names = append(names, catalog.CustomSettings()...)
	}
	return slices.DeleteFunc(names, func(name string) bool { return strings.HasPrefix(name, variable.Prefix) })
}

// RecordCustomReads records the custom settings that a statement reads.
func (s *State) RecordCustomReads(reads *CustomReads, names string) {
	for name := range strings.FieldsSeq(names) {
		reads.record(name, !s.hasCustom(name))
	}
}

// hasCustom reports whether the session has defined a custom setting, or may have done so
// since its settings were last queried.
func (s *State) hasCustom(name string) bool {
	if _, ok := s.Current.Values[name]; ok {
		return true
	}
	return route.HasSetting(s.Dirty, name)
}

// MustNotSee reports whether c has a custom setting that the session has not defined
// and must not see.
func (s *State) MustNotSee(c *backend.Conn, reads *CustomReads) bool {
	reads.mu.RLock()
	defer reads.mu.RUnlock()
	// a login trigger may have set any custom setting, and the server cannot list those
	closesAny := c.Triggered != nil || len(c.Made) > maxCustomNames
	if reads.readWhileUnset == nil && !closesAny {
		return false
	}
	for name := range c.Made {
		if (closesAny || reads.readWhileUnset[name]) && !s.hasCustom(name) {
			return true
		}
	}
	return false
}

// RecordCustomOnConn marks every custom setting that currently has a value on the connection as
// defined there. The definition outlasts a later RESET.
func RecordCustomOnConn(c *backend.Conn) {
	for name := range c.Set {
		RecordDefined(c, name)
	}
}

// RecordUnqueried marks the custom settings that the session may have defined since its settings were last
// queried. A transaction that moves leaves its connection before that query.
func (s *State) RecordUnqueried(c *backend.Conn) {
	for name := range strings.FieldsSeq(s.Dirty) {
		RecordDefined(c, name)
	}
}

// RecordDefined records in c.Made that the named setting is now defined on the connection, if
// it is a custom setting. Setting a custom setting is what defines it.
func RecordDefined(c *backend.Conn, name string) {
	if !strings.Contains(name, ".") || c.Made[name] {
		return
	}
	if c.Made == nil {
		c.Made = make(map[string]bool)
	}
	c.Made[strings.Clone(name)] = true // the name may be a part of a long list
}

// RecordLocalCustom schedules a query for the custom settings that the session has defined
// for the first time with SET LOCAL. Their values are queried once, after the transaction; they are
// empty strings unless a library defines the setting.
func (s *State) RecordLocalCustom(names string) {
	for name := range strings.FieldsSeq(names) {
		if !s.hasCustom(name) {
			s.Dirty = route.Union(s.Dirty, name)
		}
	}
}
