package config

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"

	"github.com/lsnproxy/lsnproxy/admin"
)

// ListSettings lists every key with its value, its default and when a change takes effect. Secret
// values are hidden.
func (c *Config) ListSettings(defaultHost string) []admin.Setting {
	all := flattenSettings(nil, "", reflect.ValueOf(*c))
	defaults := make(map[string]string)
	for _, s := range flattenSettings(nil, "", reflect.ValueOf(DefaultsFor(defaultHost))) {
		defaults[s.Key] = s.Value
	}
	for i := range all {
		s := &all[i]
		s.Default, s.Changes = defaults[s.Key], WhenApplied[listIndexPattern.ReplaceAllString(s.Key, "[]")]
		s.Value = hideSecrets(s.Key, s.Value)
	}
	return all
}

var (
	urlCredentials = regexp.MustCompile(`://[^/]*@`)
	urlQuery       = regexp.MustCompile(`(://.*?\?).+`)
	programPath    = regexp.MustCompile(`^[^\s=]*?(, |$)`)
)

// hideSecrets returns a key's value without the parts that may be secret. Any argument of a hook may be.
func hideSecrets(key, value string) string {
	const hidden = "(secret)"
	switch {
	case value == "":
		return ""
	case isSecretKey(key):
		return hidden
	case keyTypes[key] == reflect.TypeFor[Command]():
		if program := programPath.FindString(value); program != value {
			return program + hidden
		}
	}
	return urlQuery.ReplaceAllString(urlCredentials.ReplaceAllString(value, "://"+hidden+"@"), "${1}"+hidden)
}

// isSecretKey reports whether a key's value must not be shown.
func isSecretKey(key string) bool {
	return strings.HasSuffix(key, "password") || strings.HasSuffix(key, "key") || strings.HasSuffix(key, "token")
}

// flattenSettings appends one Setting for each value in v. key is the path of v.
func flattenSettings(all []admin.Setting, key string, v reflect.Value) []admin.Setting {
	_, prints := v.Interface().(fmt.Stringer)
	switch {
	case v.Kind() == reflect.Pointer && v.IsNil(): // an override that is not set
		return all
	case v.Kind() == reflect.Pointer:
		return flattenSettings(all, key, v.Elem())
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			name := v.Type().Field(i).Tag.Get("mapstructure")
			if key != "" {
				name = key + "." + name
			}
			all = flattenSettings(all, name, v.Field(i))
		}
		return all
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Struct:
		for i := range v.Len() {
			all = flattenSettings(all, fmt.Sprintf("%s[%d]", key, i), v.Index(i))
		}
		return all
	case v.Kind() == reflect.Slice && !prints:
		words := make([]string, v.Len())
		for i := range words {
			words[i] = fmt.Sprint(v.Index(i).Interface())
		}
		return append(all, admin.Setting{Key: key, Value: strings.Join(words, ", ")})
	}
	return append(all, admin.Setting{Key: key, Value: fmt.Sprint(v.Interface())})
}

// Summary returns the one-line description that "lsnproxy check" prints for a valid configuration.
func (c *Config) Summary() string {
	http := c.HTTP
	if http == "" {
		http = "none"
	}
	return fmt.Sprintf("ok: clients on %s, HTTP on %s, %s, %s",
		c.Listen, http, formatCount(len(c.Nodes), "server"), formatCount(len(c.Users), "configured user"))
}

// formatCount formats a number with its noun, as in "1 server" or "2 servers".
func formatCount(n int, what string) string {
	if n != 1 {
		what += "s"
	}
	return fmt.Sprintf("%d %s", n, what)
}
