package clientsettings

import (
	"maps"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
)

// NamesToQuery takes the space-separated names of settings that may have changed. It returns
// the settings that must be queried, because ParameterStatus messages do not provide their values
// reliably. hasVariables says that the session has set some of the proxy's variables.
func (s *State) NamesToQuery(c *backend.Conn, dirty string, hasVariables bool, customNames func() []string) []string {
	var names []string
	for name := range strings.FieldsSeq(dirty) {
		// pg_settings does not show which settings were reset, so query them by name
		if name == route.AllSettings || name == route.AnySetting {
			names = append(append(names, slices.Collect(maps.Keys(c.Set))...), slices.Collect(maps.Keys(s.Current.Values))...)
			if hasVariables {
				for _, own := range variable.Names {
					names = append(names, variable.Prefix+own)
				}
			}
		}
		if name == route.AnySetting { // pg_settings lists neither the role nor custom settings
			names = append(append(names, "role"), customNames()...)
		}
		if name != route.AllSettings {
			names = append(names, name)
		}
	}
	names = slices.DeleteFunc(names, func(name string) bool {
		value, reported := s.LastReported(name)
		// If the connection's default differs from the session's, the reported value does not show
		// whether the command was SET or RESET. If a reload has made the connection read-only, a SET causes no report.
		return reported && name != ReadOnly && setting.IsASCII(value) && !s.connDefaultDiffers(c, name)
	})
	// The report may come from a reload of the server's configuration, whose value must not follow the session to the next leader.
	if s.Reported[ReadOnly] == "on" && s.Current.Values[ReadOnly] != "on" {
		names = append(names, ReadOnly)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Queried is what a batch, and the query that followed it, have shown about the settings.
type Queried struct {
	Row           []byte                        // the result of setting.ValuesQuery, if it has run
	WasReset      func(name string) bool        // reports whether the batch is known to have reset a setting
	ApplyVariable func(name, value string) bool // applies one of the proxy's variables, and reports whether it is to be kept
}

// Store updates the recorded settings of the session and of its server connection.
// The values come from the proxy's settings query and from ParameterStatus messages. It reports
// whether those of the session have changed, in which case the caller must call UpdateDerived.
func (s *State) Store(c *backend.Conn, q Queried, rejected *Rejections) (changed bool) {
	reset := q.WasReset
	values, set := maps.Clone(s.Current.Values), maps.Clone(c.Set)
	if values == nil {
		values = make(map[string]string)
	}
	if set == nil {
		set = make(map[string]string)
	}
	for _, all := range []map[string]string{values, set} {
		maps.DeleteFunc(all, func(name, _ string) bool { return reset(name) })
	}
	needsResync := false
	queried := make(map[string]bool)
	resets := route.HasSetting(s.Dirty, route.AllSettings)
	for field := range strings.FieldsSeq(string(q.Row)) {
		name, value, isSet := setting.ParseValueField(field)
		queried[name] = true
		if reset(name) || resets && value == "" && s.Current.Brought[name] != "" { // RESET leaves a custom setting as an empty string
			isSet = false
		}
		// Another session defined this custom setting on the connection.
		if value == "" && c.Made[name] && !s.hasCustom(name) {
			isSet = false
		}
		switch own, ok := variable.CutPrefix(name); {
		case ok && !q.ApplyVariable(own, value): // the value must be reset before the connection's next use
			delete(values, name)
			set[name], needsResync = "", true
			continue
		case ok:
			isSet = len(value) > 0
		}
		if !isSet || name == "role" && value == "none" && c.StartsWithoutRole {
			delete(values, name)
			delete(set, name)
			continue
		}
		values[name], set[name] = value, value
		if told, reported := s.LastReported(name); reported && name == ReadOnly && told != value {
			s.deferReport(name)
			s.SetReported(name, value)
		}
	}
	for _, name := range s.reportedParamNames() {
		value, _ := s.LastReported(name)
		base, known := s.Current.Base(name)
		_, inSession := values[name]
		switch {
		// After RESET the connection's value may differ from the session's default.
		case (reset(name) || queried[name] && !inSession) && setting.IsSettable(name):
			if known && value != base {
				s.deferReport(name)
				s.SetReported(name, base)
				s.Syntax.ApplyParameter(setting.ReportedName(name), base)
			}
		case name == ReadOnly && values[name] == value: // a reload can change the default, so the value at login does not stand for it
		case known && value == base:
			delete(values, name)
			if _, ok := set[name]; ok {
				set[name] = value
			}
		case !queried[name] && setting.IsASCII(value):
			values[name], set[name] = value, value
		}
	}
	for name, value := range s.Current.Brought {
		if _, ok := values[name]; !ok {
			values[name] = value
		}
	}
	if changed = !maps.Equal(values, s.Current.Values); changed {
		next := *s.Current
		next.Values = values
		if role, ok := values["role"]; ok && setting.MayNeedPrivilege(s.Current.Values, values) {
			next.ChangedAs = role
		}
		next.AtParse = AtParse(&next)
		s.Current = &next
	}
	c.Settings, c.Set = s.Current, set
	RecordCustomOnConn(c)
	if needsResync || !s.settingsInSync(c, rejected) {
		c.Settings = nil
	}
	s.Dirty = ""
	return changed
}
