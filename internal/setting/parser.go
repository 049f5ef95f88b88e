package setting

import (
	"slices"
	"strings"
	"unique"

	"github.com/lsnproxy/lsnproxy/route"
)

// ParserSettings lists the settings that affect how a statement is parsed and analyzed when it is
// prepared.
var ParserSettings = slices.Sorted(slices.Values(append([]string{"client_encoding", "role", "search_path", "session_authorization"}, route.ConstantSettings...)))

// commonValues holds the values that the parser settings have on nearly every server
// (utils/misc/guc.c).
var commonValues = map[string]string{
	"array_nulls": "on", "backslash_quote": "safe_encoding", "client_encoding": "UTF8", "datestyle": "ISO, MDY", "intervalstyle": "postgres", "search_path": `"$user", public`,
	"standard_conforming_strings": "on", "timezone_abbreviations": "Default", "transform_null_equals": "off", "xmloption": "content",
}

// ParserSettingsKey returns a key for the settings that affect parsing, leaving out those with their common
// values. Statements with the same text and key are prepared identically. lookup returns the value
// of a setting, if it is known.
func ParserSettingsKey(lookup func(name string) (value string, known bool)) string {
	b := make([]byte, 0, 256)
	for _, name := range ParserSettings {
		if value, known := lookup(name); known && value != commonValues[name] {
			b = append(b, name+"="+value+"\x00"...)
		}
	}
	return unique.Make(string(b)).Value() // interned: each session keeps a key, and most keys are equal
}

// Assignment gives a setting a value, or its default if HasValue is false.
type Assignment struct {
	Name, Value string
	HasValue    bool
}

// SwapQuery returns a query that changes settings for a moment, without a savepoint or a round trip. Its
// first len(to) rows make the assignments, and its remaining rows restore the previous values. So the
// caller can prepare a statement between two fetches. The query does nothing unless the settings in
// onlyIf have the given values.
//
// A change of session_authorization resets the role, so the role must follow it in to.
func SwapQuery(to, onlyIf []Assignment) string {
	var names, values, previous []string
	for _, a := range to {
		current, value := "pg_catalog.current_setting('"+a.Name+"')", "NULL"
		if a.HasValue {
			value = textSQL(a.Value)
		}
		names, values, previous = append(names, "'"+a.Name+"'"), append(values, value), append(previous, current)
	}
	conditions := []string{"true"}
	for _, a := range onlyIf {
		conditions = append(conditions, "pg_catalog.current_setting('"+a.Name+"') OPERATOR(pg_catalog.=) "+textSQL(a.Value))
	}
	return "SELECT CASE WHEN pg_catalog.current_setting(n) OPERATOR(pg_catalog.=) v THEN true ELSE pg_catalog.set_config(n, v, true) IS NULL END" +
		" FROM ROWS FROM (pg_catalog.unnest(ARRAY[" + strings.Join(slices.Concat(names, names), ", ") + "]), pg_catalog.unnest(ARRAY[" +
		strings.Join(slices.Concat(values, previous), ", ") + "])) AS s(n, v) WHERE " + strings.Join(conditions, " AND ")
}
