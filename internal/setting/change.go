// Package setting generates SQL for PostgreSQL's run-time settings: the commands that change a
// connection from one set of values to another (change.go), and the query for their current values
// (query.go). It also finds the settings that affect parsing (parser.go), and statements that
// depend on default values (defaults.go).
//
// Setting names are in lower case. All functions are pure.
package setting

import (
	"encoding/hex"
	"maps"
	"slices"
	"strings"
)

// Change holds the SQL commands that turn one set of settings into another.
type Change struct {
	Reset     string   // runs first, and removes the state that an earlier client left
	Encoding  string   // sets client_encoding in a separate query, because a query is decoded before it runs
	Commands  []string // the remaining SET and RESET commands
	Immediate bool     // all changes take effect at once, even in the transaction that makes them
}

// ChangesOnlyApplicationName reports whether c changes only application_name. Such a change needs no transaction,
// because the following statement may run even if the change fails.
func (c *Change) ChangesOnlyApplicationName() bool {
	return c.Reset == "" && c.Encoding == "" && len(c.Commands) == 1 && strings.HasPrefix(strings.TrimPrefix(c.Commands[0], "RE"), `SET "application_name"`)
}

// Queries returns the query strings that apply c inside an open transaction. The last one commits
// the transaction.
func (c *Change) Queries() []string {
	rest := strings.Join(append(c.Commands, "COMMIT"), "; ")
	if c.Encoding == "" {
		return []string{c.Reset + rest}
	}
	return []string{c.Reset + c.Encoding, rest}
}

// StandaloneQueries is like Queries for an idle connection. Each query is an implicit transaction, so an error leaves
// the connection idle. The isolation level overrides a default that a follower would reject.
func (c *Change) StandaloneQueries() (queries []string) {
	for _, sql := range []string{c.Reset + c.Encoding, strings.Join(c.Commands, "; ")} {
		if sql != "" {
			queries = append(queries, "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; "+sql)
		}
	}
	return queries
}

// Empty reports whether there is nothing to change.
func (c *Change) Empty() bool { return c.Reset == "" && c.Encoding == "" && len(c.Commands) == 0 }

// These commands reset a server session like DISCARD ALL, but keep its prepared statements, which
// clients share. The variant for followers is shorter, because a follower cannot have LISTEN,
// temporary objects or sequence values.
const (
	resetFollower = "SET SESSION AUTHORIZATION DEFAULT; RESET ROLE; RESET ALL; CLOSE ALL; SELECT pg_catalog.pg_advisory_unlock_all(), " + reseed + "; "
	// reseed gives random() an unpredictable seed, which DISCARD ALL does not. Any code can call setseed.
	reseed      = "pg_catalog.setseed(pg_catalog.float8div(pg_catalog.float8(pg_catalog.uuid_hash_extended(pg_catalog.gen_random_uuid(), '0')), '9223372036854775808'))"
	resetLeader = resetFollower + "UNLISTEN *; DISCARD TEMP; DISCARD SEQUENCES; "
)

// DiffAfterReset returns the Change that resets a server session from any state, and then applies the
// wanted settings.
func DiffAfterReset(want map[string]string, leader bool) Change {
	c := Diff(nil, want)
	c.Reset, c.Immediate = resetFollower, false
	if leader {
		c.Reset = resetLeader
	}
	return c
}

// ApplyAsRole makes c, which turns the current settings into the wanted ones, change them with the privileges of a role.
func (c *Change) ApplyAsRole(role string, current, want map[string]string) {
	withRole := func(settings map[string]string) map[string]string {
		all := map[string]string{}
		maps.Copy(all, settings)
		all["role"] = role
		return all
	}
	from, to := withRole(current), withRole(want)
	c.Commands, c.Immediate = slices.Concat(Diff(current, from).Commands, Diff(from, to).Commands, Diff(to, want).Commands), false
}

// ApplyAsLogin is like ApplyAsRole, with the privileges of the login even if the role does not change.
func (c *Change) ApplyAsLogin(current, want map[string]string) {
	from := maps.Clone(current)
	delete(from, "role")
	delete(from, "session_authorization")
	c.Commands, c.Immediate = slices.Concat(Diff(current, from).Commands, Diff(from, want).Commands), false
}

// MayNeedPrivilege reports whether the wanted settings have a new value that not every role may be able to set.
func MayNeedPrivilege(current, want map[string]string) bool {
	for name, value := range want {
		if before, had := current[name]; (!had || before != value) && !slices.Contains(ParserSettings, name) && name != "application_name" {
			return true
		}
	}
	return false
}

// DiscardPlans makes c drop the server's cached plans too.
func (c *Change) DiscardPlans() { c.Commands = append(c.Commands, "DISCARD PLANS") }

// GiveSamePlans reports whether sessions with these settings may share cached plans. Code can read any
// setting, but application_name is ignored, because it often differs for every client.
func GiveSamePlans(a, b map[string]string) bool {
	includes := func(all, part map[string]string) bool {
		for name, value := range part {
			if other, ok := all[name]; name != "application_name" && (!ok || other != value) {
				return false
			}
		}
		return true
	}
	return includes(a, b) && includes(b, a)
}

// Diff returns the Change that turns a connection's current settings into the wanted ones. Roles
// are reset first and set last, so that the other settings are changed with the privileges of the
// login role.
func Diff(current, want map[string]string) Change {
	var drops, sets, roles []string
	encoding, light := "", true
	names := make(map[string]struct{}, len(current)+len(want))
	for name := range current {
		names[name] = struct{}{}
	}
	for name := range want {
		names[name] = struct{}{}
	}
	_, changesUser := names["session_authorization"]
	changesUser = changesUser && current["session_authorization"] != want["session_authorization"]
	for _, name := range slices.Sorted(maps.Keys(names)) {
		before, had := current[name]
		value, wanted := want[name]
		isRole := name == "role" || name == "session_authorization"
		if had == wanted && before == value && !(name == "role" && changesUser) || !IsSettable(name) {
			continue
		}
		light = light && takesEffectAtOnce(name)
		switch {
		case isRole:
			if had {
				drops = append([]string{"RESET " + name}, drops...) // prepend, to reverse the sorted order of the two role settings
			}
			if wanted {
				roles = append([]string{SetSQL(name, value)}, roles...)
			}
		case !wanted:
			drops = append(drops, "RESET "+quotedName(name))
		case name == "client_encoding":
			encoding = SetSQL(name, value)
		case value == "" && strings.Contains(name, "."):
			sets = append(sets, setEmptyValueSQL(name))
		default:
			sets = append(sets, SetSQL(name, value))
		}
	}
	return Change{Encoding: encoding, Commands: slices.Concat(drops, sets, roles), Immediate: light}
}

// SetSQL returns the SQL that gives a setting a value for the session. It uses set_config for lists
// of names, which SET would quote again, and for text that depends on the encoding.
func SetSQL(name, value string) string {
	quoted := textSQL(value)
	if !isPrintableASCII(value) {
		// IS NULL keeps the value out of the result, since the client's encoding may not be able to
		// represent it
		return "SELECT pg_catalog.set_config('" + name + "', " + quoted + ", false) IS NULL"
	}
	switch name {
	case "search_path", "temp_tablespaces", "local_preload_libraries", "session_preload_libraries": // settings that hold a list of quoted names (GUC_LIST_QUOTE in guc.h)
		return "SELECT pg_catalog.set_config('" + name + "', " + quoted + ", false)"
	}
	return "SET " + quotedName(name) + " TO " + quoted
}

// textSQL returns an expression for a text in the database's encoding. It means the same under any
// client encoding and string syntax.
func textSQL(value string) string {
	if !isPrintableASCII(value) {
		return "pg_catalog.convert_from(pg_catalog.decode('" + hex.EncodeToString([]byte(value)) + "', 'hex'), pg_catalog.getdatabaseencoding())"
	}
	quoted := "'" + strings.ReplaceAll(value, "'", "''") + "'"
	if strings.Contains(value, `\`) {
		quoted = "E" + strings.ReplaceAll(quoted, `\`, `\\`)
	}
	return quoted
}

func isPrintableASCII(text string) bool {
	return strings.IndexFunc(text, func(r rune) bool { return r < ' ' || r > '~' }) < 0
}

// setEmptyValueSQL returns the SQL that makes a custom setting exist with an empty value. An extension's
// setting is in that state after RESET on a connection that has not loaded the extension's library.
// Where the library is loaded, an empty string may be invalid, and the setting gets its default
// instead.
func setEmptyValueSQL(name string) string {
	return "SELECT CASE WHEN pg_catalog.set_config('" + name + "', NULL, false) OPERATOR(pg_catalog.<>) '' THEN" +
		" (SELECT pg_catalog.set_config('" + name + "', '', false) WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_settings" +
		" WHERE pg_catalog.lower(name) OPERATOR(pg_catalog.=) '" + name + "' AND vartype OPERATOR(pg_catalog.<>) 'string')) END IS NULL"
}

func quotedName(name string) string {
	return `"` + strings.ReplaceAll(name, ".", `"."`) + `"`
}

// IsSettable reports whether a parameter that servers report can be changed with SET for a session.
// It is false for the empty name.
func IsSettable(name string) bool {
	switch name {
	case "", "server_version", "server_encoding", "integer_datetimes", "in_hot_standby", "is_superuser":
		return false
	case "transaction_isolation", "transaction_read_only", "transaction_deferrable": // these apply to one transaction; since PostgreSQL 16, RESET refuses them
		return false
	}
	return true
}

// takesEffectAtOnce reports whether a change of the setting applies to the current transaction.
// Timeouts and transaction characteristics, for example, do not. The function knows only settings
// that often differ between clients, because the cost of a change matters only for those.
func takesEffectAtOnce(name string) bool {
	switch name {
	case "application_name", "datestyle", "extra_float_digits", "intervalstyle", "search_path", "timezone":
		return true
	}
	return strings.Contains(name, ".")
}

// SetLocalQuery returns a query that gives settings values until the transaction ends. Its argument is the result of
// ValuesQuery. The role comes last, because the others may need the privileges of the previous one. A setting that has its
// value is left alone, because the role may lack the privilege to set it.
func SetLocalQuery(row string) string {
	var calls, role []string
	for field := range strings.FieldsSeq(row) {
		name, value, isSet := ParseValueField(field)
		text := textSQL(value)
		call := "CASE WHEN pg_catalog.current_setting('" + name + "', true) OPERATOR(pg_catalog.=) " + text +
			" THEN false ELSE pg_catalog.set_config('" + name + "', " + text + ", true) IS NULL END"
		if name == "role" {
			role = append(role, call)
		} else if isSet {
			calls = append(calls, call)
		}
	}
	return "SELECT " + strings.Join(append(calls, role...), ", ")
}

// MaxNameLen is the maximum length of a PostgreSQL identifier in bytes (NAMEDATALEN - 1 in
// pg_config_manual.h).
const MaxNameLen = 63
