// Package setting writes settings as SQL: what leads from one set of them to another, and how a
// server is asked for their values. Names are in lower case.
package setting

import (
	"encoding/hex"
	"maps"
	"slices"
	"strings"
)

// Change is what leads from one set of settings to another.
type Change struct {
	Reset    string   // goes first: it removes whatever an earlier client has left
	Encoding string   // sets that, by itself: a query is read in the encoding that it finds
	Commands []string // the rest
	Light    bool     // all of it counts at once, in the transaction that sets it, too
}

// Renames reports whether there is nothing but a name for the application to be given: it needs
// no transaction, because what follows may run whatever becomes of it.
func (c *Change) Renames() bool {
	return c.Reset == "" && c.Encoding == "" && len(c.Commands) == 1 && strings.HasPrefix(strings.TrimPrefix(c.Commands[0], "RE"), `SET "application_name"`)
}

// Queries are what is sent inside a transaction that has begun: they end it.
func (c *Change) Queries() []string {
	rest := strings.Join(append(c.Commands, "COMMIT"), "; ")
	if c.Encoding == "" {
		return []string{c.Reset + rest}
	}
	return []string{c.Reset + c.Encoding, rest}
}

// Empty reports whether there is nothing to change.
func (c *Change) Empty() bool { return c.Reset == "" && c.Encoding == "" && len(c.Commands) == 0 }

// These are DISCARD ALL without its effect on prepared statements, which sessions share. A follower
// cannot hold LISTEN, temporary objects or values of sequences.
const (
	resetFollower = "SET SESSION AUTHORIZATION DEFAULT; RESET ROLE; RESET ALL; CLOSE ALL; SELECT pg_catalog.pg_advisory_unlock_all(); "
	resetLeader   = resetFollower + "UNLISTEN *; DISCARD TEMP; DISCARD SEQUENCES; "
)

// AfterReset returns what leads from any state of a server session to the wanted settings.
func AfterReset(want map[string]string, leader bool) Change {
	c := Between(nil, want)
	if c.Reset, c.Light = resetFollower, false; leader {
		c.Reset = resetLeader
	}
	return c
}

// Between returns what leads from what is set to what is wanted. Roles come first when
// they go and last when they come: the rest is set by who has logged in.
func Between(have, want map[string]string) Change {
	var drops, sets, roles []string
	encoding, light := "", true
	names := make(map[string]struct{}, len(have)+len(want))
	for name := range have {
		names[name] = struct{}{}
	}
	for name := range want {
		names[name] = struct{}{}
	}
	_, changesUser := names["session_authorization"]
	changesUser = changesUser && have["session_authorization"] != want["session_authorization"]
	for _, name := range slices.Sorted(maps.Keys(names)) {
		before, had := have[name]
		value, wanted := want[name]
		isRole := name == "role" || name == "session_authorization"
		if had == wanted && before == value && !(name == "role" && changesUser) || !Settable(name) {
			continue
		}
		light = light && takesEffectAtOnce(name)
		switch {
		case isRole:
			if had {
				drops = append([]string{"RESET " + name}, drops...) // in the reverse order: the role is the inner one
			}
			if wanted {
				roles = append([]string{Assign(name, value)}, roles...)
			}
		case !wanted:
			drops = append(drops, "RESET "+quotedName(name))
		case name == "client_encoding":
			encoding = Assign(name, value)
		case value == "" && strings.Contains(name, "."):
			sets = append(sets, assignEmpty(name))
		default:
			sets = append(sets, Assign(name, value))
		}
	}
	return Change{Encoding: encoding, Commands: slices.Concat(drops, sets, roles), Light: light}
}

// Assign gives a setting its value. Lists of names that SET would quote anew
// and text that depends on the encoding are given by set_config.
func Assign(name, value string) string {
	if strings.IndexFunc(value, func(r rune) bool { return r < ' ' || r > '~' }) >= 0 {
		return "SELECT pg_catalog.set_config('" + name + "', pg_catalog.convert_from(pg_catalog.decode('" +
			hex.EncodeToString([]byte(value)) + "', 'hex'), pg_catalog.getdatabaseencoding()), false) IS NULL" // the client's encoding may lack it
	}
	quoted := "'" + strings.ReplaceAll(value, "'", "''") + "'"
	if strings.Contains(value, `\`) {
		quoted = "E" + strings.ReplaceAll(quoted, `\`, `\\`)
	}
	switch name {
	case "search_path", "temp_tablespaces", "local_preload_libraries", "session_preload_libraries": // GUC_LIST_QUOTE in guc.h
		return "SELECT pg_catalog.set_config('" + name + "', " + quoted + ", false)"
	}
	return "SET " + quotedName(name) + " TO " + quoted
}

// assignEmpty makes a custom setting exist with an empty value. That is what RESET leaves of an
// extension's setting on a connection that has not loaded the library. Where the library is loaded,
// an empty string may be invalid, and the setting gets its default instead.
func assignEmpty(name string) string {
	return "SELECT CASE WHEN pg_catalog.set_config('" + name + "', NULL, false) OPERATOR(pg_catalog.<>) '' THEN" +
		" (SELECT pg_catalog.set_config('" + name + "', '', false) WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_settings" +
		" WHERE pg_catalog.lower(name) OPERATOR(pg_catalog.=) '" + name + "' AND vartype OPERATOR(pg_catalog.<>) 'string')) END IS NULL"
}

func quotedName(name string) string {
	return `"` + strings.ReplaceAll(name, ".", `"."`) + `"`
}

// Settable reports whether SET takes a parameter that servers report. One without a name is no server's.
func Settable(name string) bool {
	switch name {
	case "", "server_version", "server_encoding", "integer_datetimes", "in_hot_standby", "is_superuser":
		return false
	case "transaction_isolation", "transaction_read_only", "transaction_deferrable": // the transaction's; from PostgreSQL 16 on RESET refuses them
		return false
	}
	return true
}

// takesEffectAtOnce reports whether a setting counts at once, as timeouts and characteristics of
// transactions do not: only where each client has its own does it matter what a change costs.
func takesEffectAtOnce(name string) bool {
	switch name {
	case "application_name", "datestyle", "extra_float_digits", "intervalstyle", "search_path", "timezone":
		return true
	}
	return strings.Contains(name, ".")
}
