package setting

import (
	"encoding/hex"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/route"
)

// ValuesQuery returns a query for the values of the named settings. The values are in hexadecimal,
// because they may be in any encoding. If names[0] is route.AnySetting, the query also returns
// every setting that pg_settings lists as set in the session. It returns no row if the values
// have more than 1.5 MB, which is more than the proxy stores.
//
// If the second argument is false, a setting whose source in pg_settings is not "session" is
// returned without a value. This matters after a rolled-back SET: the setting has its default
// again, which the session may lack the privilege to set explicitly. The custom settings that may have been
// reset, which pg_settings does not list, are returned without a value if they are empty or have the connection's default.
func ValuesQuery(names []string, set bool, reset ...string) string {
	value := "COALESCE('=' OPERATOR(pg_catalog.||)" +
		" pg_catalog.encode(pg_catalog.convert_to(pg_catalog.current_setting(n, true), pg_catalog.getdatabaseencoding()), 'hex'), '')"
	if !set && slices.ContainsFunc(names, isInPgSettings) {
		value = "CASE WHEN n OPERATOR(pg_catalog.=) ANY (SELECT pg_catalog.lower(name) FROM pg_catalog.pg_settings" +
			" WHERE source OPERATOR(pg_catalog.<>) 'session') THEN '' ELSE " + value + " END"
	}
	if len(reset) > 0 {
		value = "CASE WHEN n OPERATOR(pg_catalog.<>) ALL (" + arraySQL(reset) + ") THEN " + value +
			" WHEN pg_catalog.current_setting(n, true) OPERATOR(pg_catalog.=) '' THEN ''" + // the usual default, which needs no scan of pg_settings
			" WHEN " + hasDefaultSQL + " THEN '' ELSE " + value + " END"
	}
	others := ""
	if names[0] == route.AnySetting {
		others, names = " UNION SELECT pg_catalog.lower(name) FROM pg_catalog.pg_settings WHERE source OPERATOR(pg_catalog.=) 'session'", names[1:]
	}
	return "SELECT r FROM (SELECT pg_catalog.concat(' ', pg_catalog.string_agg(n OPERATOR(pg_catalog.||) " + value + ", ' '))" +
		" FROM (SELECT n FROM pg_catalog.unnest(" + arraySQL(names) + ") AS s(n)" + others + ") AS s(n)" +
		") AS t(r) WHERE pg_catalog.octet_length(r) OPERATOR(pg_catalog.<) 3000000"
}

// AtDefaultQuery returns a query that lists those of the named settings that have the connection's default.
func AtDefaultQuery(names []string) string {
	return "SELECT pg_catalog.string_agg(n, ' ') FROM pg_catalog.unnest(" + arraySQL(names) + ") AS s(n) WHERE " + hasDefaultSQL
}

// hasDefaultSQL tests whether the setting n has the connection's default. A custom setting is not in pg_settings, and only
// a reset shows its default. So the left operand resets it for the transaction, and the right one restores its value.
const hasDefaultSQL = "COALESCE((SELECT source OPERATOR(pg_catalog.<>) 'session' FROM pg_catalog.pg_settings WHERE pg_catalog.lower(name) OPERATOR(pg_catalog.=) n)," +
	" (SELECT pg_catalog.set_config(n, NULL, true) OPERATOR(pg_catalog.=) pg_catalog.set_config(n, v, true)" +
	" FROM pg_catalog.current_setting(n, true) AS c(v)))"

// arraySQL returns an array of setting names, which need no quotes.
func arraySQL(names []string) string {
	return "'{" + strings.Join(names, ",") + "}'::pg_catalog.text[]"
}

// isInPgSettings reports whether pg_settings shows the source of a setting's value. It does not for
// the role settings and for custom settings.
func isInPgSettings(name string) bool {
	return name != "role" && name != "session_authorization" && !strings.Contains(name, ".")
}

// ParseValueField parses one space-separated field of the result of a query for setting values. hasValue is
// false if the setting has no value.
func ParseValueField(field string) (name, value string, hasValue bool) {
	name, coded, hasValue := strings.Cut(field, "=")
	// pg_settings has mixed-case names such as DateStyle. A stored name must not keep the whole result in memory.
	name = strings.Clone(strings.ToLower(name))
	text, err := hex.DecodeString(coded)
	if err != nil {
		return name, "", false
	}
	return name, string(text), hasValue
}

// ReportedName returns a setting's name in the letter case that servers use in ParameterStatus.
func ReportedName(name string) string {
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

// IsASCII reports whether text is plain ASCII, and so is the same in every encoding.
func IsASCII(text string) bool {
	return strings.IndexFunc(text, func(r rune) bool { return r > '~' }) < 0
}
