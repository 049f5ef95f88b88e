package setting

import (
	"bytes"
	"slices"
	"strings"
)

// DefaultsUse is how SQL text may depend on the defaults of settings.
type DefaultsUse uint8

// The uses, from the weakest.
const (
	IgnoresDefaults  DefaultsUse = iota
	RestoresDefaults             // it may reset a setting, and does nothing that depends on it afterwards
	ReadsDefaults                // it may show a default, or go on to use a setting that it has reset
)

// sessionCommands start statements that depend on no setting.
var sessionCommands = []string{"begin", "close", "commit", "deallocate", "discard", "end", "reset", "rollback", "set", "unlisten"}

// UseOfDefaults reports how sql may depend on the defaults of the settings that are keys of
// settings. It also reads strings and comments, because they may be code (DO, EXECUTE). So it can
// report a use where there is none.
func UseOfDefaults(sql []byte, settings map[string]string) DefaultsUse {
	use := IgnoresDefaults
	for statement := range bytes.SplitSeq(bytes.ToLower(sql), []byte(";")) {
		words := strings.FieldsFunc(string(statement), func(r rune) bool {
			return r != '_' && r != '.' && r != '*' && (r < 'a' || r > 'z') && (r < '0' || r > '9')
		})
		has := func(word string) bool { return slices.Contains(words, word) }
		named := slices.ContainsFunc(words, func(word string) bool {
			if word == "zone" { // SET TIME ZONE
				word = "timezone"
			}
			_, ok := settings[word]
			return ok
		})
		builtin := func(name string) bool { return has(name) || has("pg_catalog."+name) }
		switch {
		case len(words) == 0:
		case builtin("pg_settings") && (bytes.Contains(statement, []byte("reset_val")) || has("source") || has("*")),
			builtin("set_config") && named && has("null"),
			use == RestoresDefaults && !slices.Contains(sessionCommands, words[0]) && !builtin("pg_advisory_unlock_all"):
			return ReadsDefaults
		case (has("reset") || has("discard")) && (named || has("all")), has("set") && has("default") && named:
			use = RestoresDefaults
		}
	}
	return use
}

// AssignLocal is Assign until the end of the transaction.
func AssignLocal(name, value string) string {
	sql := Assign(name, value)
	if rest, ok := strings.CutPrefix(sql, "SET "); ok {
		return "SET LOCAL " + rest
	}
	before, after := sql[:strings.LastIndex(sql, ", false)")], sql[strings.LastIndex(sql, ")"):]
	return before + ", true" + after
}
