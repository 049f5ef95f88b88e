package config

import (
	"fmt"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
)

// envPrefix is the prefix of the environment variables that set keys: LSNPROXY_POOL_SIZE sets
// pool.size.
const envPrefix = "LSNPROXY_"

// keysWithoutEnvVar lists the keys that cannot be set from the environment. Commands such as
// "lsnproxy status" already use the corresponding variables for the proxy's address and token.
var keysWithoutEnvVar = []string{"http", "http_token"}

// envVarName returns the environment variable that sets a key, or "" if there is none.
func envVarName(key string) string {
	if t := keyTypes[key]; t == nil || !isSettable(t) || strings.Contains(key, "[]") || slices.Contains(keysWithoutEnvVar, key) {
		return ""
	}
	return envPrefix + strings.ToUpper(strings.ReplaceAll(key, ".", "_"))
}

// isSettable reports whether a key of type t can be set from one string. That includes lists of
// strings, which are split at commas.
func isSettable(t reflect.Type) bool {
	return t.Kind() != reflect.Struct && (t.Kind() != reflect.Slice || t.Elem().Kind() == reflect.String)
}

// overridesFromEnv returns the settings in the environment as KEY=VALUE. Empty variables are
// ignored, because Compose passes unset variables as empty.
func overridesFromEnv() (all []string) {
	for key := range keyTypes {
		if name := envVarName(key); name != "" {
			if value := os.Getenv(name); value != "" {
				all = append(all, key+"="+value)
			}
		}
	}
	slices.Sort(all)
	return all
}

// misspelledEnvWarnings warns about variables that differ by one character from one that sets a
// key. Other variables with the prefix are ignored: Kubernetes sets LSNPROXY_SERVICE_HOST and more
// for a service named lsnproxy.
func misspelledEnvWarnings() (all []string) {
	for _, entry := range os.Environ() {
		name, _, _ := strings.Cut(entry, "=")
		if !strings.HasPrefix(name, envPrefix) {
			continue
		}
		nearest, least := "", 2
		for key := range keyTypes {
			if right := envVarName(key); right != "" && editDistance(name, right) < least {
				nearest, least = right, editDistance(name, right)
			}
		}
		if least == 1 {
			all = append(all, fmt.Sprintf("the environment variable %s matches no key; did you mean %s?", name, nearest))
		}
	}
	slices.Sort(all)
	return all
}

var placeholderPattern = regexp.MustCompile(`\$\{[A-Za-z_][A-Za-z0-9_]*\}`)

// placeholderWarnings warns about values such as ${PGPASSWORD}, which the proxy does not expand.
// The warnings omit the value, which may be a real password. Hook commands are skipped, because
// they may use shell variables.
func placeholderWarnings(v reflect.Value, path string) (all []string) {
	switch {
	case v.Type() == reflect.TypeFor[Command]():
	case v.Kind() == reflect.String && placeholderPattern.MatchString(v.String()):
		say := path + ": environment variables in values are not expanded"
		if name := envVarName(path); name != "" {
			say += "; " + name + " in the environment sets this key"
		}
		return []string{say}
	case v.Kind() == reflect.Slice:
		for i := range v.Len() {
			all = append(all, placeholderWarnings(v.Index(i), fmt.Sprintf("%s[%d]", path, i))...)
		}
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			name := v.Type().Field(i).Tag.Get("mapstructure")
			all = append(all, placeholderWarnings(v.Field(i), strings.TrimPrefix(path+"."+name, "."))...)
		}
	}
	return all
}

// ClearLibpqEnv removes libpq's variables ("Environment Variables" in its manual) from the
// environment. pgx reads them, and they must not affect where or as whom the proxy connects. Of the
// removed variables, it returns those that only set session behavior, as name=value.
func ClearLibpqEnv() (behaviour []string) {
	for _, e := range os.Environ() {
		name, _, _ := strings.Cut(e, "=")
		if !strings.HasPrefix(name, "PG") || strings.HasPrefix(name, "PG_") {
			continue
		}
		switch name {
		case "PGOPTIONS", "PGAPPNAME", "PGCONNECT_TIMEOUT", "PGCLIENTENCODING", "PGTZ", "PGDATESTYLE", "PGGEQO":
			behaviour = append(behaviour, e)
		}
		_ = os.Unsetenv(name) // fails for an empty name only
	}
	return behaviour
}
