package clientsettings

import (
	"maps"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/route"
)

// NoneAtParse is the result of AtParse for most sessions.
var NoneAtParse = new(backend.Settings)

// AtParse returns the value for settings.AtParse: the settings that affect parsing, except
// search_path. A statement that kept all settings would keep up to MaxBytes, which no limit counts.
func AtParse(settings *backend.Settings) *backend.Settings {
	values := make(map[string]string)
	for _, name := range setting.ParserSettings {
		if value, ok := settings.Values[name]; ok && name != "search_path" {
			values[name] = strings.Clone(value) // the value may be a part of a longer string
		}
	}
	if len(values) == 0 {
		return NoneAtParse
	}
	return &backend.Settings{Values: values}
}

// reportedParserSettings are the settings that affect constants and that a server reports with each
// ReadyForQuery. The proxy knows their values inside a transaction too, and those of SET LOCAL.
var reportedParserSettings = [...]string{"client_encoding", "datestyle", "intervalstyle", StandardStrings, "timezone"}

// CurrentAtParse returns s.Current.AtParse, with the changes that the open transaction is known to have made.
func (s *State) CurrentAtParse() *backend.Settings {
	current := s.Current.AtParse
	if len(s.Reported) == 0 {
		return current
	}
	for _, name := range reportedParserSettings {
		if value, reported := s.LastReported(name); reported && value != s.Current.Of(name) {
			values := map[string]string{}
			maps.Copy(values, current.Values)
			values[name] = value
			current = &backend.Settings{Values: values}
		}
	}
	return current
}

// ParseSetting returns the value of a setting for a statement that keeps the given settings from its Parse.
func (s *State) ParseSetting(atParse *backend.Settings, name string) setting.Assignment {
	value, known := atParse.Values[name]
	if !known {
		value, known = s.Current.Base(name)
	}
	return setting.Assignment{Name: name, Value: value, HasValue: known}
}

// HasChangedSince reports whether the session is known to have changed one of the named settings since
// the first Parse of stmt.
func (s *State) HasChangedSince(stmt *prepared.Statement, names ...string) bool {
	current := s.CurrentAtParse()
	return stmt.Settings != nil && stmt.Settings != current && slices.ContainsFunc(names, func(name string) bool {
		return s.ParseSetting(stmt.Settings, name) != s.ParseSetting(current, name)
	})
}

// HasOtherConstants reports whether the session is known to have other values of
// route.ConstantSettings than stmt was first prepared with, and whether that may matter.
func (s *State) HasOtherConstants(stmt *prepared.Statement) bool {
	return stmt.HasConstants && s.HasChangedSince(stmt, route.ConstantSettings...)
}

// HasOtherRole reports whether the session is known to have changed its role since a server analyzed stmt.
func (s *State) HasOtherRole(stmt *prepared.Statement) bool {
	return stmt.Analyzed && s.HasChangedSince(stmt, "session_authorization", "role")
}

// RecordAtParse stores the result of ParseSettingsQuery in stmt, which is private to the session.
func (s *State) RecordAtParse(stmt *prepared.Statement, row string) {
	settings, path, values := stmt.Settings, stmt.LocalPath, map[string]string{}
	maps.Copy(values, settings.Values)
	for field := range strings.FieldsSeq(row) {
		name, value, _ := setting.ParseValueField(field)
		switch {
		case name == "search_path":
			path = new(strings.Clone(value[:min(len(value), MaxComparedPath+1)]))
		case name == "role" || name == "session_authorization":
		case value != s.ParseSetting(stmt.Settings, name).Value:
			values[name] = value
		}
	}
	if !maps.Equal(values, stmt.Settings.Values) {
		settings = &backend.Settings{Values: values}
	}
	stmt.SetParseSettings(settings, path)
}

// MaxComparedPath is the longest search_path that is kept for a statement, or put into a query for it.
const MaxComparedPath = 1 << 10

// MaySet reports whether statements of this class name a setting that they change.
func MaySet(class *route.Class, name string) bool {
	return class.Name == name || route.HasSetting(class.Sets, name)
}

// MaySetConstants reports whether statements of this class may change one of route.ConstantSettings,
// even if only for their transaction.
func MaySetConstants(class *route.Class) bool {
	return class.Constants || class.SetsComputedName || MaySet(class, route.AnySetting)
}
