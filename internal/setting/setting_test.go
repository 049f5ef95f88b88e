package setting

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/route"
)

func TestDiff(t *testing.T) {
	type values = map[string]string
	for _, c := range []struct {
		name       string
		have, want values
		change     Change
	}{
		{"nothing to do", values{"geqo": "off"}, values{"geqo": "off"}, Change{Immediate: true}},
		{"one reset, one set", values{"geqo": "off"}, values{"timezone": "UTC"}, Change{Commands: []string{`RESET "geqo"`, `SET "timezone" TO 'UTC'`}}},
		{"the encoding by itself", nil, values{"client_encoding": "LATIN1"}, Change{Encoding: `SET "client_encoding" TO 'LATIN1'`}},
		{"a custom setting", nil, values{"app.user": "7"}, Change{Commands: []string{`SET "app"."user" TO '7'`}, Immediate: true}},
		{
			"both role settings change",
			values{"role": "a", "session_authorization": "b"},
			values{"role": "c", "session_authorization": "d"},
			Change{Commands: []string{"RESET session_authorization", "RESET role", `SET "session_authorization" TO 'd'`, `SET "role" TO 'c'`}},
		},
		{
			"a new session user resets the role",
			values{"role": "a"},
			values{"role": "a", "session_authorization": "d"},
			Change{Commands: []string{"RESET role", `SET "session_authorization" TO 'd'`, `SET "role" TO 'a'`}},
		},
		{"parameters that cannot be set", values{"server_version": "15"}, values{"transaction_isolation": "serializable"}, Change{Immediate: true}},
		{"lists as they are", nil, values{"search_path": `"$user", public`}, Change{Commands: []string{`SELECT pg_catalog.set_config('search_path', '"$user", public', false)`}, Immediate: true}},
		{"quotes", nil, values{"application_name": `it's a \`}, Change{Commands: []string{`SET "application_name" TO E'it''s a \\'`}, Immediate: true}},
	} {
		got := Diff(c.have, c.want)
		if len(got.Commands) == 0 {
			got.Commands = nil
		}
		if !reflect.DeepEqual(got, c.change) {
			t.Errorf("%s: %+v, want %+v", c.name, got, c.change)
		}
		if got.Empty() != (c.change.Encoding == "" && c.change.Commands == nil) {
			t.Errorf("%s: empty: %v", c.name, got.Empty())
		}
	}
}

// TestDiffReachesWantedSettings applies the commands for two random sets of settings to a model of
// a server, and checks the result.
func TestDiffReachesWantedSettings(t *testing.T) {
	names := rapid.SampledFrom([]string{"app.user", "client_encoding", "geqo", "role", "search_path", "session_authorization", "timezone"})
	sets := rapid.MapOf(names, rapid.SampledFrom([]string{"a", "b", "it's", `\`}))
	rapid.Check(t, func(t *rapid.T) {
		have, want := sets.Draw(t, "have"), sets.Draw(t, "want")
		change := Diff(have, want)
		now := maps.Clone(have)
		for _, sql := range append([]string{change.Encoding}, change.Commands...) {
			name, value, sets := parseAssignment(sql)
			if name == "session_authorization" { // in PostgreSQL this also resets the role
				delete(now, "role")
			}
			if delete(now, name); sets {
				now[name] = value
			}
		}
		if !maps.Equal(now, want) {
			t.Fatalf("%q lead to %v", change.Commands, now)
		}
	})
}

// parseAssignment returns the setting that a generated command changes, and its new value unless
// the command is RESET.
func parseAssignment(sql string) (name, value string, sets bool) {
	if name, ok := strings.CutPrefix(sql, "RESET "); ok {
		return strings.ReplaceAll(name, `"`, ""), "", false
	}
	if list, ok := strings.CutPrefix(sql, "SELECT pg_catalog.set_config("); ok {
		name, value, _ = strings.Cut(strings.TrimSuffix(list, ", false)"), ", ")
		name = strings.Trim(name, "'")
	} else {
		name, value, _ = strings.Cut(strings.TrimPrefix(sql, "SET "), " TO ")
		name = strings.ReplaceAll(name, `"`, "")
	}
	text, escapes := strings.CutPrefix(value, "E")
	if text = strings.ReplaceAll(text[min(1, len(text)):max(len(text)-1, 0)], "''", "'"); escapes {
		text = strings.ReplaceAll(text, `\\`, `\`)
	}
	return name, text, name != ""
}

func TestParseValueField(t *testing.T) {
	for _, c := range []struct {
		field, name, value string
		hasValue           bool
	}{
		{"DateStyle=49534f", "datestyle", "ISO", true},
		{"app.user=", "app.user", "", true},
		{"geqo", "geqo", "", false},
		{"geqo=4", "geqo", "", false},
	} {
		if name, value, hasValue := ParseValueField(c.field); name != c.name || value != c.value || hasValue != c.hasValue {
			t.Errorf("%q: %q, %q, %v", c.field, name, value, hasValue)
		}
	}
}

// The query checks each value's source in pg_settings, so that values from elsewhere are not
// mistaken for the session's.
func TestValuesQuery(t *testing.T) {
	for _, c := range []struct {
		names             []string
		set, others, from bool
	}{
		{[]string{"geqo"}, true, false, false},
		{[]string{"geqo"}, false, false, true},
		{[]string{"role", "app.user"}, false, false, false},
		{[]string{route.AnySetting, "role"}, true, true, false},
	} {
		sql := ValuesQuery(slices.Clone(c.names), c.set)
		if strings.Contains(sql, "UNION") != c.others || strings.Contains(sql, "<>) 'session'") != c.from || strings.Contains(sql, "'{"+route.AnySetting) {
			t.Errorf("%v, set %v: %s", c.names, c.set, sql)
		}
	}
}

func TestParserSettingsKey(t *testing.T) {
	of := func(values map[string]string) func(string) (string, bool) {
		return func(name string) (string, bool) { value, ok := values[name]; return value, ok }
	}
	if m := ParserSettingsKey(of(map[string]string{"array_nulls": "on", "geqo": "off"})); m != "" {
		t.Errorf("common values give the key %q", m)
	}
	if a, b := ParserSettingsKey(of(map[string]string{"role": "a"})), ParserSettingsKey(of(map[string]string{"role": "b"})); a == b {
		t.Errorf("both roles give the key %q", a)
	}
}
