// Package convert implements "lsnproxy convert", which translates a PgBouncer configuration into
// an lsnproxy configuration that admits the same clients as the same server roles.
//
// The conversion works from an allow-list. Each step removes the settings that it converts from
// conversion.remaining. A setting that is left at the end must be listed in config.PgBouncerNotes
// as having no effect on access; otherwise the conversion is refused. Differences that do not
// affect access become notes. The package opens no network connection.
//
// Run in convert.go calls the steps in order, and convert_output.go writes the YAML. The other
// files hold the steps, grouped by topic.
package convert
