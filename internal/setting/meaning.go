package setting

import "unique"

// Understanding are the settings that decide what a statement means when it is
// prepared.
var Understanding = []string{
	"array_nulls", "backslash_quote", "datestyle", "intervalstyle", "lc_monetary", "role", "search_path",
	"session_authorization", "standard_conforming_strings", "timezone", "transform_null_equals", "xmloption",
}

// commonValues is what they are nearly everywhere (utils/misc/guc.c).
var commonValues = map[string]string{
	"array_nulls": "on", "datestyle": "ISO, MDY", "intervalstyle": "postgres", "search_path": `"$user", public`,
	"standard_conforming_strings": "on", "transform_null_equals": "off", "xmloption": "content",
}

// Meaning returns what the settings make of a statement, as far as that is not the usual: statements
// of the same text and Meaning are prepared alike. of tells the value of a setting, if it is known.
func Meaning(lookup func(name string) (value string, known bool)) string {
	b := make([]byte, 0, 256)
	for _, name := range Understanding {
		if value, known := lookup(name); known && value != commonValues[name] {
			b = append(b, name+"="+value+"\x00"...)
		}
	}
	return unique.Make(string(b)).Value() // each session keeps one, and most the same
}
