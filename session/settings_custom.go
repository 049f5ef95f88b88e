package session

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
)

// A custom setting is missing until somebody sets it ("Customized Options" in the
// manual); from then on it is there until the end of the server's session, if only
// as an empty string: PostgreSQL cannot unmake it. A session that has made one takes it
// along. One that has not must not find it: whoever asks for one has shown that this
// counts, and from then on a connection on which it was made is closed rather than lent
// to a session that has not made it. Where nobody asks, nothing is closed.
//
// What a trigger sets at a login (PostgreSQL 17) is the session's own from the beginning. A
// custom setting of a trigger's cannot be asked for: so there a connection on which another
// session has made one is closed in any case.

// maxCustomNames bounds the names of custom settings that are remembered for a database, and those
// that other sessions may have made on a connection.
const maxCustomNames = 1000

// customSettingReads are the custom settings that statements in a database have read. When it is full it
// starts over: each statement records its names again before it borrows a connection.
type customSettingReads struct {
	mu             sync.RWMutex
	readWhileUnset map[string]bool // by name: whether a session has read it without having made it
}

// record notes that a setting is read.
func (r *customSettingReads) record(name string, unset bool) {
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

// customSettingNames returns the custom settings that are known to be used in the database. The server
// cannot list custom settings, so these are asked for by name after dynamic SQL.
func (d *database) customSettingNames() []string {
	d.customReads.mu.RLock()
	names := slices.Collect(maps.Keys(d.customReads.readWhileUnset))
	d.customReads.mu.RUnlock()
	if catalog := d.LastLoad().Catalog; catalog != nil {
		names = append(names, catalog.CustomSettings()...)
	}
	return slices.DeleteFunc(names, func(name string) bool { return strings.HasPrefix(name, variable.Prefix) })
}

// recordCustomReads takes note of the custom settings that a statement reads.
func (s *session) recordCustomReads(names string) {
	for name := range strings.FieldsSeq(names) {
		s.db.customReads.record(name, !s.hasCustomSetting(name))
	}
}

// hasCustomSetting reports whether the session has made a custom setting, or is about to.
func (s *clientSettings) hasCustomSetting(name string) bool {
	if _, ok := s.settings.Values[name]; ok {
		return true
	}
	return strings.Contains(" "+s.dirtySettings+" ", " "+name+" ")
}

// hasForeignCustomSetting reports whether the session would find a custom setting on a connection that it
// has not made, where that counts.
func (s *session) hasForeignCustomSetting(c *backend.Conn) bool {
	reads := &s.db.customReads
	reads.mu.RLock()
	defer reads.mu.RUnlock()
	closesAny := c.Triggered != nil || len(c.Made) > maxCustomNames // a trigger may have set it at the login, which nobody can tell
	if reads.readWhileUnset == nil && !closesAny {
		return false
	}
	for name := range c.Made {
		if (closesAny || reads.readWhileUnset[name]) && !s.hasCustomSetting(name) {
			return true
		}
	}
	return false
}

// recordCustomSettings takes note of the custom settings that a connection has.
func recordCustomSettings(c *backend.Conn) {
	for name := range c.Set {
		recordCustomSetting(c, name)
	}
}

// recordCustomSetting notes that a setting is set on a connection, which makes it if it is a custom one.
func recordCustomSetting(c *backend.Conn, name string) {
	if !strings.Contains(name, ".") || c.Made[name] {
		return
	}
	if c.Made == nil {
		c.Made = make(map[string]bool)
	}
	c.Made[name] = true
}

// recordLocalCustomSettings notes that the session has set custom settings for a transaction. What
// they are afterwards, empty strings unless they belong to a library, is asked once.
func (s *clientSettings) recordLocalCustomSettings(names string) {
	for name := range strings.FieldsSeq(names) {
		if !s.hasCustomSetting(name) {
			s.dirtySettings = route.Union(s.dirtySettings, name)
		}
	}
}
