package setting

import (
	"bytes"
	"regexp"
	"slices"
	"strings"
)

// DefaultsUse says how SQL text may depend on the default values of settings.
type DefaultsUse uint8

// The kinds of dependence on defaults, from weakest to strongest.
const (
	IgnoresDefaults  DefaultsUse = iota
	RestoresDefaults             // the text may reset a setting, but does not use it afterwards
	ReadsDefaults                // the text may show a default, or use a setting after resetting it
)

// sessionCommands lists the first words of statements that depend on no setting.
var sessionCommands = []string{"begin", "close", "commit", "deallocate", "discard", "end", "reset", "rollback", "set", "unlisten"}

// ClassifyDefaultsUse reports how sql may depend on the default values of the settings named in the map.
// It also searches string literals and comments, because they may contain code (DO, EXECUTE). So it
// can return false positives.
func ClassifyDefaultsUse(sql []byte, settings map[string]string) DefaultsUse {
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

// RestoreSQL returns the SQL that gives a setting a value in an open transaction, until its end if local is set. With
// avoidSnapshot it prefers SET to a query for search_path too, although SHOW may then format the list differently.
func RestoreSQL(name, value string, local, avoidSnapshot bool) string {
	sql := SetSQL(name, value)
	if avoidSnapshot && name == "search_path" {
		if list, ok := quoteNameList(value); ok {
			sql = "SET search_path TO " + list
		}
	}
	if !local {
		return sql
	}
	if rest, ok := strings.CutPrefix(sql, "SET "); ok {
		return "SET LOCAL " + rest
	}
	before, after := sql[:strings.LastIndex(sql, ", false)")], sql[strings.LastIndex(sql, ")"):]
	return before + ", true" + after
}

// listElement matches an ASCII name in a list such as search_path, unless it has an escaped quote.
var listElement = regexp.MustCompile(`^ *(?:([!#-~]+)|"([ !#-~]+)") *$`)

// quoteNameList turns a list of names (SplitIdentifierString in utils/adt/varlena.c) into the arguments of SET.
// It reports false for a list that it cannot read.
func quoteNameList(value string) (string, bool) {
	var names []string
	for element := range strings.SplitSeq(value, ",") {
		match := listElement.FindStringSubmatch(element)
		if match == nil {
			return "", false
		}
		names = append(names, `"`+strings.ToLower(match[1])+match[2]+`"`)
	}
	return strings.Join(names, ", "), true
}
