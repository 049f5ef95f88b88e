package setting

import (
	"slices"
	"unique"

	"github.com/lsnproxy/lsnproxy/route"
)

// ParserSettings lists the settings that affect how a statement is parsed and analyzed when it is
// prepared.
var ParserSettings = slices.Sorted(slices.Values(append([]string{"role", "search_path", "session_authorization"}, route.ConstantSettings...)))

// commonValues holds the values that the parser settings have on nearly every server
// (utils/misc/guc.c).
var commonValues = map[string]string{
	"array_nulls": "on", "datestyle": "ISO, MDY", "intervalstyle": "postgres", "search_path": `"$user", public`,
	"standard_conforming_strings": "on", "transform_null_equals": "off", "xmloption": "content",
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
