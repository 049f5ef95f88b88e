package setting

import (
	"encoding/hex"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/route"
)

// Question asks for the values of settings, in hexadecimal because a value may
// be in any encoding. route.AnySetting, which goes first, asks for all that the server lists as
// set. Unless they are known to have been set, one that the server lists otherwise has no
// value: a transaction that set it may have been rolled back, and what was never
// set here may be something that this session may not set.
func Question(names []string, set bool) string {
	value := "COALESCE('=' OPERATOR(pg_catalog.||)" +
		" pg_catalog.encode(pg_catalog.convert_to(pg_catalog.current_setting(n, true), pg_catalog.getdatabaseencoding()), 'hex'), '')"
	if !set && slices.ContainsFunc(names, isInPgSettings) {
		value = "CASE WHEN n OPERATOR(pg_catalog.=) ANY (SELECT pg_catalog.lower(name) FROM pg_catalog.pg_settings" +
			" WHERE source OPERATOR(pg_catalog.<>) 'session') THEN '' ELSE " + value + " END"
	}
	others := ""
	if names[0] == route.AnySetting {
		others, names = " UNION SELECT pg_catalog.lower(name) FROM pg_catalog.pg_settings WHERE source OPERATOR(pg_catalog.=) 'session'", names[1:]
	}
	return "SELECT pg_catalog.concat(' ', pg_catalog.string_agg(n OPERATOR(pg_catalog.||) " + value + ", ' '))" +
		" FROM (SELECT n FROM pg_catalog.unnest('{" + strings.Join(names, ",") + "}'::pg_catalog.text[]) AS s(n)" + others + ") AS s(n)"
}

// isInPgSettings reports whether pg_settings may tell where a setting has its value from:
// not for roles, nor for what sessions make for themselves.
func isInPgSettings(name string) bool {
	return name != "role" && name != "session_authorization" && !strings.Contains(name, ".")
}

// Answer reads one field of the answer to a Question. told is false if the setting has no value.
func Answer(field string) (name, value string, hasValue bool) {
	name, coded, hasValue := strings.Cut(field, "=")
	text, err := hex.DecodeString(coded)
	if err != nil {
		return strings.ToLower(name), "", false
	}
	return strings.ToLower(name), string(text), hasValue // pg_settings has DateStyle and the like
}

// Spelling returns the name as servers report it.
func Spelling(name string) string {
	switch name {
	case "datestyle":
		return "DateStyle"
	case "intervalstyle":
		return "IntervalStyle"
	case "timezone":
		return "TimeZone"
	}
	return name
}

// ASCII reports whether a value reads the same in every encoding.
func ASCII(text string) bool {
	return strings.IndexFunc(text, func(r rune) bool { return r > '~' }) < 0
}
